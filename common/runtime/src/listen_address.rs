//! Waits for a server's listen address to become available. During boot, services may start before the network is
//! configured. Binding then fails even though the configuration is correct.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::time::Instant;

/// How long to wait for the address. After that, the server exits with an error and its service manager restarts it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The machine has no such address.
#[derive(Debug, thiserror::Error)]
#[error(
    "this machine still does not have the address {} after {} s: write the address of one of its interfaces into \
     `{key}` in the configuration (`ip address` lists them), or bring that interface up",
    address.ip(),
    TIMEOUT.as_secs()
)]
pub struct NoSuchAddress {
    /// The configuration key that has the address.
    pub key: &'static str,
    /// The address that the server should listen on.
    pub address: SocketAddr,
}

/// Waits until this machine has the IP addresses of the keys `listen` and `metrics`. Usually they already exist and the
/// function returns immediately. Call this function before starting anything else.
pub async fn wait_for(listen: Option<SocketAddr>, metrics: Option<SocketAddr>) -> Result<(), NoSuchAddress> {
    for (key, address) in [("listen", listen), ("metrics", metrics)] {
        if let Some(address) = address {
            wait_until(key, address, TIMEOUT, exists).await?;
        }
    }
    Ok(())
}

/// Returns whether this machine has the IP address. The check binds an arbitrary port, so it does not tell whether the
/// server's own port is free.
fn exists(address: SocketAddr) -> bool {
    match UdpSocket::bind((address.ip(), 0)) {
        Err(error) => error.kind() != io::ErrorKind::AddrNotAvailable,
        Ok(_) => true,
    }
}

async fn wait_until(
    key: &'static str,
    address: SocketAddr,
    timeout: Duration,
    exists: impl Fn(SocketAddr) -> bool,
) -> Result<(), NoSuchAddress> {
    let deadline = Instant::now() + timeout;
    let mut is_logged = false;
    while !exists(address) {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(%address, ?timeout, "this machine does not have the address yet; waiting for the address of `{key}`");
        }
        if Instant::now() >= deadline {
            return Err(NoSuchAddress { key, address });
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn an_address_that_comes_late_is_waited_for_and_a_wrong_one_is_named() {
        wait_for("127.0.0.1:7001".parse().ok(), None).await.unwrap();
        // This address is reserved for documentation (RFC 5737), so no machine has it.
        let nobodys = "192.0.2.1:7001".parse().unwrap();
        let message = wait_until("metrics", nobodys, RETRY_INTERVAL, exists).await.unwrap_err().to_string();
        assert!(message.contains("192.0.2.1") && message.contains("`metrics` in the configuration"), "{message}");
        let attempts = AtomicU32::new(0);
        let late = |_| attempts.fetch_add(1, Ordering::Relaxed) >= 2;
        wait_until("listen", nobodys, TIMEOUT, late).await.unwrap();
    }
}
