//! Parses the address of a new server, and rejects addresses that other machines could never reach.

use std::net::{IpAddr, SocketAddr};

use cairn_runtime::address;

/// Parses a host without a port.
pub(crate) fn parse_host(text: &str) -> Result<IpAddr, String> {
    address::machine(text).and_then(|address| check(text, address).map(|()| address))
}

/// Parses `NAME=ADDRESS:PORT`.
pub(crate) fn parse_server(text: &str) -> Result<(String, SocketAddr), String> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=ADDRESS:PORT, such as meta1=192.0.2.1:7001")?;
    cairn_runtime::config::check_name(name).map_err(|reason| format!("the name {reason}"))?;
    Ok((name.to_owned(), parse(address)?))
}

/// Parses `HOST:PORT`.
fn parse(text: &str) -> Result<SocketAddr, String> {
    let address = address::one(text)?;
    let host = text.rsplit_once(':').map_or(text, |(host, _)| host).trim_matches(['[', ']']);
    if address.port() == 0 {
        return Err("a server needs a fixed port, such as 7001".to_owned());
    }
    check(host, address.ip()).map(|()| address)
}

/// Rejects unusable addresses. A loopback address is accepted only if it was given literally or as `localhost`. The
/// reason is that Debian resolves the machine's own host name to 127.0.1.1, which other machines cannot reach.
fn check(host: &str, address: IpAddr) -> Result<(), String> {
    if address.is_unspecified() || address.is_multicast() {
        return Err(format!("{address} is not the address of a machine: specify an address that `ip address` lists"));
    }
    if address.is_loopback() && host.parse::<IpAddr>().is_err() && !host.eq_ignore_ascii_case("localhost") {
        return Err(format!(
            "{host} resolves to the loopback address {address} (see /etc/hosts), which other machines cannot reach: \
             specify an address that `ip address` lists, or 127.0.0.1 for a cluster on this machine only"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_parsed_strictly() {
        assert!(parse_server("meta1=10.0.0.1:7001").is_ok());
        for wrong in ["meta1", "=10.0.0.1:7001", "a/b=10.0.0.1:7001", "meta1=:7001", "meta1=10.0.0.1"] {
            assert!(parse_server(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_loopback_address_must_be_asked_for() {
        assert!(check("one", [127, 0, 1, 1].into()).unwrap_err().contains("/etc/hosts"));
        check("one", [192, 0, 2, 1].into()).unwrap();
        for accepted in ["127.0.0.1", "127.0.1.1", "::1", "localhost", "192.0.2.1"] {
            parse_host(accepted).unwrap();
        }
        parse("[::1]:7001").unwrap();
        for refused in ["0.0.0.0:7001", "[::]:7001", "224.0.0.1:7001", "192.0.2.1:0"] {
            parse(refused).unwrap_err();
        }
    }
}
