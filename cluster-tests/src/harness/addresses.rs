//! Addresses for servers that a test starts itself, chosen so that tests which run at the same time do not collide.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

/// Returns a random loopback address in the range that local clusters use, one of four million.
pub fn own_loopback() -> IpAddr {
    Ipv4Addr::new(127, rand::random_range(64..128), rand::random(), rand::random_range(1..255)).into()
}

/// Returns an address on `host` that is free for UDP and TCP. The port is below the ephemeral range, so the kernel does
/// not give it to another test's client before the server binds it.
///
/// # Panics
/// If no port can be bound on `host`.
pub fn free_address(host: IpAddr) -> SocketAddr {
    (0..1000)
        .map(|_| SocketAddr::new(host, rand::random_range(10_000..32_000)))
        .find(|address| UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok())
        .unwrap_or_else(|| panic!("no port is free on {host}"))
}
