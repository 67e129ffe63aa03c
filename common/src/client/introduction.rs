//! Tells every new leader which program this mount runs, for administrators who update a cluster.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::error::ClientError;
use super::session::Session;
use crate::ids::RequestId;
use crate::protocol::metadata::MetadataRequest;
use crate::protocol::programs::Program;

/// How often the client checks for a new leader.
const PAUSE: Duration = Duration::from_secs(1);

/// Tells it as long as the session lasts. Each leadership has a lease generation of its own, also at the same address.
pub(super) async fn tell(session: Arc<Session>) {
    let mut told = None;
    // The first tick is immediate, so that the status shows the version as soon as the file system is mounted.
    let mut ticks = tokio::time::interval(PAUSE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let generation = Some(session.leases.checked_in());
        if told == generation {
            continue;
        }
        let message = MetadataRequest::Describe { session: session.id, program: Program::own(None) };
        match session.done("tell the program", RequestId::random(), &message, session.channel.deadline()).await {
            Ok(()) => {}
            Err(ClientError::TimedOut { .. }) => continue,
            // A leader of an older release does not take it.
            Err(error) => tracing::debug!(%error, "the leader does not know which program this mount runs"),
        }
        told = generation;
    }
}
