//! The host names under which the status page is served. In a DNS rebinding attack, a web page makes its own domain
//! resolve to this machine and then reads the status page through the visitor's browser. Such a request has the
//! attacker's domain in its `Host` header, so only names that an outsider cannot control are accepted.

use std::net::Ipv4Addr;

/// Domains that are reserved for private use and cannot be registered.
const PRIVATE_DOMAINS: [&str; 4] = [".localhost", ".local", ".internal", ".home.arpa"];

/// The fully qualified names of this machine and the configured names, in lowercase.
pub(super) struct HostNames(Vec<String>);

impl HostNames {
    /// Reads the machine's names from local files. It does not ask DNS.
    pub(super) fn of_this_machine(configured: &[String]) -> Self {
        let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
        let system = rustix::system::uname();
        Self::new(&system.nodename().to_string_lossy(), &read("/etc/hosts"), &read("/etc/resolv.conf"), configured)
    }

    fn new(own: &str, hosts: &str, resolver: &str, configured: &[String]) -> Self {
        let own = normalized(own);
        let short = own.split('.').next().unwrap_or_default();
        let mut names: Vec<String> = configured.iter().map(|name| normalized(name)).collect();
        for line in lines(hosts).filter(|line| line.iter().any(|name| *name == own || name == short)) {
            names.extend(line);
        }
        for line in lines(resolver) {
            if let [keyword, domains @ ..] = &line[..]
                && matches!(keyword.as_str(), "search" | "domain")
            {
                names.extend(domains.iter().map(|domain| format!("{short}.{domain}")));
            }
        }
        names.push(own);
        Self(names)
    }

    /// Returns whether the value of a `Host` header names this machine.
    pub(super) fn accept(&self, host: &str) -> bool {
        let name = host.split(':').next().unwrap_or_default();
        // A name without a dot is resolved within the local network.
        if host.starts_with('[') || !name.contains('.') || name.parse::<Ipv4Addr>().is_ok() {
            return true;
        }
        let name = normalized(name);
        self.0.contains(&name) || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
    }
}

fn normalized(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the words of each line, without comments.
fn lines(file: &str) -> impl Iterator<Item = Vec<String>> {
    file.lines().map(|line| line.split('#').next().unwrap_or_default().split_whitespace().map(normalized).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_outsiders_cannot_control_are_accepted() {
        let hosts = "127.0.0.1 localhost ads.example.net # s1\n127.0.1.1 s1.lab.example.org s1\n";
        let resolver = "nameserver 192.0.2.53\nsearch example.org example.com.\n";
        let names = HostNames::new("S1", hosts, resolver, &["Status.example.org".to_owned()]);
        let addresses = ["192.0.2.7:9001", "[::ffff:192.0.2.7]:9001", "localhost", "other:9001", "s1.local"];
        let qualified = ["s1.lab.example.org:9001", "S1.example.org.", "s1.example.com", "status.example.org:443"];
        for host in addresses.into_iter().chain(qualified) {
            assert!(names.accept(host), "{host}");
        }
        for host in
            ["example.net:9001", "s1.example.net", "ads.example.net", "192.0.2.7.example.net", "a.notlocal", "ai."]
        {
            assert!(!names.accept(host), "{host}");
        }
        assert!(HostNames::new("s1.example.net", "", "", &[]).accept("s1.example.net:9001"));
    }
}
