//! Addresses that stay free for a test while none of its servers is listening on them.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns an address that no other socket will take. The host is derived from the process number, so other tests use
/// other hosts. The port is below the ephemeral range, so the kernel does not give it to a client.
pub(crate) fn own_address() -> SocketAddr {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(20_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    (0..1000)
        .map(|_| SocketAddr::from(([127, 128 | high, middle, low], NEXT_PORT.fetch_add(1, Ordering::Relaxed))))
        .find(|address| UdpSocket::bind(address).is_ok())
        .expect("a free port")
}
