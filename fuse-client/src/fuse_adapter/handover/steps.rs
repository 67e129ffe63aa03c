//! The messages with which two clients confirm the steps of a planned handover to each other.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use cairn_runtime::mount_control::{Channel, Outcome};

/// Tells the other client that a step has succeeded.
pub(super) async fn confirm(channel: &mut Channel) -> io::Result<()> {
    channel.send(&Outcome::Ok(()), &[]).await
}

/// Tells the other process why a step has failed.
pub(super) async fn refuse(channel: &mut Channel, reason: &impl ToString) {
    // If the other process has exited, it no longer needs the reason.
    let _ = channel.send(&Outcome::Err(reason.to_string()), &[]).await;
}

/// Waits until the other client, which the errors call `who`, confirms a step. Returns the descriptors that it sends.
pub(super) async fn confirmed(channel: &mut Channel, who: &str, within: Duration) -> io::Result<Vec<OwnedFd>> {
    let reason = match tokio::time::timeout(within, channel.receive::<Outcome>()).await {
        Ok(Ok((Ok(()), descriptors))) => return Ok(descriptors),
        Ok(Ok((Err(reason), _))) => format!("{who} refused the handover: {reason}"),
        Ok(Err(error)) => format!("{who} broke off the handover: {error}"),
        Err(_) => format!("{who} did not respond within {} s", within.as_secs()),
    };
    Err(io::Error::other(reason))
}
