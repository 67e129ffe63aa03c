//! Closes the outgoing connections of a process before it exits. The kernel does not announce the end of a QUIC
//! connection, so a server would count it against the peer's limit for half a minute.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::watch;

/// The longest time for which the closing packets delay the exit. Usually they leave within two milliseconds.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether the process is exiting. Each connection has a receiver until its closing packet has left.
static IS_EXITING: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// Closes the connections of all transports in this process, and prevents new ones. Does not wait for the servers.
pub async fn close_before_exit() {
    IS_EXITING.send_replace(true);
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, IS_EXITING.closed()).await;
}

/// Delays [`close_before_exit`] until it is dropped.
pub(super) struct ExitWatch(watch::Receiver<bool>);

impl ExitWatch {
    pub(super) fn new() -> Self {
        Self(IS_EXITING.subscribe())
    }

    /// Waits until the process begins to exit.
    pub(super) async fn exiting(&self) {
        let _ = self.0.clone().wait_for(|is_exiting| *is_exiting).await;
    }
}
