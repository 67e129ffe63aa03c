//! Reports this client's software version to every new leader, so that administrators can see the versions of all
//! clients when they upgrade a cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::error::ClientError;
use super::session::Session;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::protocol::programs::Program;
use cairn_proto::typed;

/// How often the client checks for a new leader.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reports the version after each leader change for as long as the session lasts. The client detects a leader change
/// from the lease epoch. Every leadership term has a different epoch, even if the leader's address stays the same.
pub(super) async fn report_periodically(session: Arc<Session>) {
    let mut told = None;
    // The first tick is immediate, so that the status shows the version as soon as the file system is mounted.
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let generation = Some(session.leases.checked_in());
        if told == generation {
            continue;
        }
        let message = typed!(MetadataRequest::Describe { session: session.id, program: Program::own(None) });
        match session.ask("report the version", message).await {
            Ok(()) => {}
            Err(ClientError::TimedOut { .. }) => continue,
            Err(error) => tracing::debug!(%error, "cannot report this client's version to the leader"),
        }
        told = generation;
    }
}
