//! Responds to a client's poll with recalls, release checks and wakes, and asks the client to measure its load.

use std::time::Duration;

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{LeaseRecall, RecallScope, SessionEvent};

use super::{scope, sessions};
use crate::leader::context::Context;
use crate::leader::leadership::Leader;

/// Waits until there are events for a session, but no longer than `wait`.
pub(super) async fn poll(
    context: &Context,
    leader: &Leader,
    (certificate, grant): (&str, Grant),
    session: SessionId,
    wait: Duration,
) -> Result<Vec<SessionEvent>, ServiceError> {
    let now = || context.clock.monotonic();
    // Such a client is asked at once, because its work may be over before the poll would end.
    let is_new = leader.load.covers(certificate, now()) && leader.load.is_first_poll(session, now());
    let wait = if is_new { Duration::ZERO } else { wait };
    let (recalls, mut events) = tokio::select! {
        biased;
        recalls = sessions::poll(context, leader, session, wait) => (recalls?, Vec::new()),
        checks = leader.release_checks.next(&leader.leases, session) => (Vec::new(), checks),
        wakes = leader.parked.next(&leader.leases, session) => (Vec::new(), wakes),
        () = leader.load.begins(certificate, now) => (Vec::new(), Vec::new()),
    };
    let hides_names = |recall: &LeaseRecall| {
        matches!(recall.scope, RecallScope::Entries(_))
            && !scope::may_list(context, leader, (session, grant), recall.inode)
    };
    let for_client = |recall: &LeaseRecall| match hides_names(recall) {
        true => LeaseRecall { scope: RecallScope::Everything, ..recall.clone() },
        false => recall.clone(),
    };
    events.extend(recalls.iter().map(for_client).map(SessionEvent::Recall));
    if !leader.load.covers(certificate, now()) {
        return Ok(events);
    }
    leader.load.recalled(session, recalls.iter().map(|recall| recall.inode), now());
    events.push(SessionEvent::MeasureLoad);
    Ok(events)
}
