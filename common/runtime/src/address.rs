//! Parses addresses such as `192.0.2.1:7001`, `[2001:db8::1]:7001`, or a host name followed by a port. Host names are
//! resolved once, when a daemon starts or a command runs.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Returns all addresses that `text` resolves to. The list is never empty.
fn all(text: &str) -> Result<Vec<SocketAddr>, String> {
    if let Ok(address) = text.parse() {
        return Ok(vec![address]);
    }
    let is_whole = text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !is_whole {
        return Err(format!("{text:?} is not of the form HOST:PORT, such as 192.0.2.1:7001 or meta1.example.org:7001"));
    }
    let found: Vec<SocketAddr> =
        text.to_socket_addrs().map_err(|error| format!("cannot resolve the host of {text:?}: {error}"))?.collect();
    if found.is_empty() { Err(format!("the host of {text:?} has no address")) } else { Ok(found) }
}

/// Resolves `text` to one address. If the name has several addresses, the first IPv4 address is preferred.
pub fn one(text: &str) -> Result<SocketAddr, String> {
    let found = all(text)?;
    Ok(*found.iter().find(|address| address.is_ipv4()).unwrap_or(&found[0]))
}

/// Resolves a host name or IP address that has no port.
pub fn machine(text: &str) -> Result<IpAddr, String> {
    text.parse().or_else(|_| one(&format!("{text}:1")).map(|address| address.ip()))
}

/// Deserializes one address from a configuration file.
pub(crate) fn read_one<'de, D: Deserializer<'de>>(input: D) -> Result<Option<SocketAddr>, D::Error> {
    one(&String::deserialize(input)?).map(Some).map_err(D::Error::custom)
}

/// Deserializes a list of servers into all of their addresses. An entry that cannot be resolved is ignored, provided
/// that at least one other entry resolves.
pub(crate) fn read_all<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<SocketAddr>, D::Error> {
    let (mut found, mut unknown) = (Vec::new(), None);
    for text in Vec::<String>::deserialize(input)? {
        match all(&text) {
            Ok(addresses) => found.extend(addresses),
            Err(reason) => unknown = Some(reason),
        }
    }
    match unknown {
        Some(reason) if found.is_empty() => Err(D::Error::custom(reason)),
        _ => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_have_names_or_numbers_and_always_a_port() {
        for (text, expected) in [
            ("192.0.2.1:7001", "192.0.2.1:7001"),
            ("[2001:db8::1]:7001", "[2001:db8::1]:7001"),
            ("localhost:7001", "127.0.0.1:7001"),
        ] {
            assert_eq!(one(text).unwrap().to_string(), expected);
        }
        for wrong in ["localhost", "192.0.2.1", ":7001", "localhost:", "localhost:70010"] {
            assert!(one(wrong).is_err(), "{wrong}");
        }
    }
}
