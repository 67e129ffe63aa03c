//! Finds the servers of a machine. `cairnctl cluster create` and `join` name the servers of the machine NAME `NAME-meta`
//! and `NAME-chunk`. Other servers belong to it if they have the same IP address. Loopback addresses do not count,
//! because the servers of a local cluster stand for separate machines.

use std::net::IpAddr;

use cairn_proto::protocol::admin::{ClusterStatus, NodeState};

/// The servers of a cluster.
pub struct Machines<'s>(Vec<Server<'s>>);

struct Server<'s> {
    name: &'s str,
    machine: Option<&'s str>,
    address: IpAddr,
    is_down: bool,
}

impl<'s> Server<'s> {
    fn new(name: &'s str, ending: &str, address: IpAddr, state: NodeState) -> Self {
        let machine = name.strip_suffix(ending).filter(|machine| !machine.is_empty());
        Self { name, machine, address, is_down: state == NodeState::Down }
    }

    /// A running server may have taken over the address of one that is down.
    fn is_beside(&self, other: &Self) -> bool {
        let shares_address = self.address == other.address && !self.address.is_loopback();
        (self.machine.is_some() && self.machine == other.machine) || (shares_address && self.is_down == other.is_down)
    }
}

impl<'s> Machines<'s> {
    /// Lists the servers in a status.
    pub fn of(status: &'s ClusterStatus) -> Self {
        let metadata =
            status.metadata.iter().map(|it| Server::new(&it.member.name, "-meta", it.member.address.ip(), it.state));
        let chunk = status.chunk.iter().map(|it| Server::new(&it.name, "-chunk", it.address.ip(), it.state));
        Self(metadata.chain(chunk).collect())
    }

    /// Returns the servers that a name stands for: the server with this name, or else all servers of the machine with
    /// this name or IP address.
    pub fn servers(&self, name: &str) -> Vec<String> {
        if self.0.iter().any(|server| server.name == name) {
            return vec![name.to_owned()];
        }
        let address = name.parse::<IpAddr>().ok();
        let is_on_it =
            |server: &Server<'_>| self.0.iter().any(|own| own.machine == Some(name) && own.is_beside(server));
        self.names(|server| Some(server.address) == address || is_on_it(server))
    }

    /// Applies [`Self::servers`] to several names, and lists each server once. The error is a name that stands for none.
    pub fn resolve<'n>(&self, names: &'n [String]) -> Result<Vec<String>, &'n String> {
        let mut all = Vec::new();
        for name in names {
            for server in Some(self.servers(name)).filter(|servers| !servers.is_empty()).ok_or(name)? {
                if !all.contains(&server) {
                    all.push(server);
                }
            }
        }
        Ok(all)
    }

    /// Returns the other running servers on the machines of the given servers.
    pub fn neighbors(&self, servers: &[String]) -> Vec<String> {
        let is_given = |server: &Server<'_>| servers.iter().any(|name| name == server.name);
        let given = Vec::from_iter(self.0.iter().filter(|server| is_given(server)));
        self.names(|server| !server.is_down && !is_given(server) && given.iter().any(|own| own.is_beside(server)))
    }

    fn names(&self, is_meant: impl Fn(&Server<'_>) -> bool) -> Vec<String> {
        self.0.iter().filter(|server| is_meant(server)).map(|server| server.name.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machines() -> Machines<'static> {
        let server = |(name, ending, address, state): (&'static str, &str, &str, NodeState)| {
            Server::new(name, ending, address.parse().unwrap(), state)
        };
        let all = [
            ("h1-meta", "-meta", "192.0.2.1", NodeState::Up),
            ("h1-chunk", "-chunk", "198.51.100.1", NodeState::Up),
            ("archive", "-chunk", "192.0.2.1", NodeState::Up),
            ("h1-b-chunk", "-chunk", "192.0.2.2", NodeState::Up),
            ("old-chunk", "-chunk", "192.0.2.2", NodeState::Down),
            ("local-meta", "-meta", "127.0.0.1", NodeState::Up),
            ("local", "-chunk", "127.0.0.1", NodeState::Up),
        ];
        Machines(all.map(server).into())
    }

    #[test]
    fn a_machine_has_the_servers_with_its_name_or_address() {
        let machines = machines();
        assert_eq!(machines.servers("h1"), ["h1-meta", "h1-chunk", "archive"]);
        assert_eq!(machines.servers("192.0.2.1"), ["h1-meta", "archive"]);
        assert_eq!(machines.servers("old"), ["old-chunk"], "its address has a new owner");
        assert_eq!(machines.servers("local"), ["local"], "a server's name keeps its meaning");
        let names = ["h1-chunk", "h1", "h"].map(str::to_owned);
        assert_eq!(machines.resolve(&names[..2]).unwrap(), ["h1-chunk", "h1-meta", "archive"]);
        assert_eq!(machines.resolve(&names), Err(&names[2]));
    }

    #[test]
    fn the_servers_of_a_local_cluster_are_no_neighbors() {
        let neighbors = |name: &str| machines().neighbors(&[name.to_owned()]);
        assert_eq!(neighbors("h1-meta"), ["h1-chunk", "archive"]);
        assert!(neighbors("local").is_empty() && neighbors("h1-b-chunk").is_empty());
    }
}
