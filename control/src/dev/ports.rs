//! Chooses loopback addresses for a new cluster. Each cluster gets its own IP address in 127.0.0.0/8, a range that is
//! entirely local on Linux. A stopped cluster needs its ports to be free when it restarts. If clusters shared an IP
//! address, another cluster could take one of those ports in the meantime. Ports are chosen at random below the
//! kernel's ephemeral range. A fixed port could already be taken even on the cluster's own IP address, by a program
//! that listens on all addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use crate::error::ControlError;

const LOW: u16 = 10_000;
const HIGH: u16 = 32_000;

/// Returns one of 4 million loopback addresses at random, so that two clusters are unlikely to get the same address.
pub(crate) fn random_host() -> IpAddr {
    let [a, b, c, ..] = random().to_le_bytes();
    // 127.64/10 avoids 127.0.0.1 and the addresses of local DNS resolvers. The last byte is never 0 or 255.
    IpAddr::V4(Ipv4Addr::new(127, 64 | (a & 63), b, c.clamp(1, 254)))
}

/// Returns `wanted` distinct addresses on `host` that are currently free for both UDP and TCP. It skips the addresses
/// in `promised`, which are assigned to processes that may not have started yet.
pub(crate) fn free_addresses(
    host: IpAddr,
    wanted: usize,
    promised: &[SocketAddr],
) -> Result<Vec<SocketAddr>, ControlError> {
    let mut found: Vec<SocketAddr> = Vec::with_capacity(wanted);
    for _ in 0..wanted * 200 {
        if found.len() == wanted {
            break;
        }
        let port = LOW + (random() % u128::from(HIGH - LOW)) as u16;
        let address = SocketAddr::from((host, port));
        let given = found.contains(&address) || promised.contains(&address);
        if !given && UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok() {
            found.push(address);
        }
    }
    if found.len() == wanted { Ok(found) } else { Err(ControlError::NoPorts { host, wanted, low: LOW, high: HIGH }) }
}

/// Returns a random number. A version 4 UUID is random except for six fixed bits, which are not in the low bytes.
fn random() -> u128 {
    uuid::Uuid::new_v4().as_u128()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_promised_is_not_given_again() {
        let host = random_host();
        let all: Vec<_> = (LOW..HIGH).map(|port| SocketAddr::from((host, port))).collect();
        let (free, promised) = all.split_first().unwrap();
        assert!(free_addresses(host, 1, &all).is_err());
        // Only one of the 22,000 ports is free. The search may miss the free port, but must never return any other
        // port.
        let found = (0..200).find_map(|_| free_addresses(host, 1, promised).ok());
        assert!(found.is_none_or(|found| found == [*free]));
    }
}
