//! Measures how long the oldest entries have waited: for this server's log, for its state machine and, on the leader,
//! for each other member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::age::Age;
use super::recent::Recent;
use crate::handle::RaftHandle;
use crate::log_writes::LogWrites;
use crate::{metrics, status};

/// The interval between two samples.
const INTERVAL: Duration = Duration::from_millis(250);

/// Starts the task; it ends with the Raft instance. A log that can store nothing more is reported to `failure`, because
/// the server would otherwise look healthy until the next change.
pub(crate) fn start(raft: RaftHandle, log: Arc<LogWrites>, failure: watch::Sender<Option<String>>) {
    cairn_runtime::task::spawn(async move {
        let (mut syncs, mut applies, mut recent) = (Age::default(), Age::default(), Recent::default());
        let mut acknowledgments = BTreeMap::<(u64, u64), Age>::new();
        let (mut own, mut now) = (raft.standing().own(), Duration::ZERO);
        while !raft.has_ended() {
            if let Some(reason) = log.unreported_failure.get() {
                failure.send_if_modified(|failure| failure.is_none() && failure.replace(reason.clone()).is_none());
            }
            let group = status::of(&raft, 0);
            own.sync_wait_ms = syncs.sample(now, log.counts());
            own.apply_wait_ms = applies.sample(now, (group.committed_index, group.applied_index));
            own.recent_wait_ms = recent.sample(own.wait_ms());
            // The time in which a member was down does not count, so that its return is no stall.
            let (mut earlier, mut waits) = (std::mem::take(&mut acknowledgments), BTreeMap::new());
            let others = group.members.iter().filter(|other| other.member.node != group.member.node);
            for other in others.filter(|other| group.leads && group.hears(other)) {
                let (node, last) = (other.member.node.0, group.last_log_index);
                let mut age = earlier.remove(&(group.term, node)).unwrap_or_default();
                waits.insert(node, age.sample(now, (last, last - other.lag_entries.unwrap_or(last))));
                acknowledgments.insert((group.term, node), age);
            }
            metrics::progress(&own);
            raft.standing().publish(own.clone(), waits);
            let begun = Instant::now();
            tokio::time::sleep(INTERVAL).await;
            // The time in which the whole process was suspended says nothing about its disk.
            now += begun.elapsed().min(2 * INTERVAL);
        }
    });
}
