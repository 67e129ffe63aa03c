//! Checks that a leader's log is consistent with the entries that this server has committed. Raft guarantees this
//! consistency, so a mismatch means that some servers have lost their data and formed a second group. Without this
//! check, openraft would trust the leader about committed entries, and this server's state would differ from the
//! leader's forever. On a mismatch, this server therefore stops and keeps its data.

use parking_lot::Mutex;
use tokio::sync::watch;

use super::Gate;
use crate::handle::RaftHandle;
use crate::records::{Position, Recorded, VoteRecord};

/// Checks the first entries that each leader sends.
pub(crate) struct Agreement {
    raft: RaftHandle,
    failure: watch::Sender<Option<String>>,
    /// The leader whose log was found to be consistent with this server's log.
    checked: Mutex<Option<VoteRecord>>,
}

/// This server's state at the log position from which a leader starts to send entries.
struct Here {
    committed: Option<Position>,
    at: Option<Position>,
    term: u64,
}

impl Agreement {
    pub(crate) fn new(raft: RaftHandle, failure: watch::Sender<Option<String>>) -> Self {
        Self { raft, failure, checked: Mutex::new(None) }
    }

    /// Returns whether this server may accept the entries that a leader has sent to follow `previous`.
    pub(super) async fn holds(&self, gate: &Gate, leader: VoteRecord, previous: Option<Position>) -> bool {
        if *self.checked.lock() == Some(leader) {
            return true;
        }
        let Some(previous) = previous else { return true };
        // This call fails if the Raft instance has stopped. No check is needed then, because the stopped instance will
        // reject the request anyway.
        let Ok(here) = self.raft.where_stands(previous.index).await else { return true };
        match contradiction(&here, leader, previous) {
            None => {
                if here.at == Some(previous) && here.term <= leader.term {
                    *self.checked.lock() = Some(leader);
                }
                true
            }
            Some(reason) => {
                tracing::error!("{reason}");
                self.raft.raft().runtime_config().elect(false);
                gate.refuse_at_once();
                self.failure.send_replace(Some(reason));
                false
            }
        }
    }
}

/// Compares the leader's log with this server's log at the position `previous`. If the leader's entry contradicts a
/// committed entry of this server, returns a description of the conflict.
fn contradiction(here: &Here, leader: VoteRecord, previous: Position) -> Option<String> {
    let committed = here.committed.is_some_and(|committed| committed.index >= previous.index);
    // A mismatch counts only if the sender's term is current, because a deposed leader may have entries that were never
    // committed.
    let leads = leader.term >= here.term;
    let own = here.at.filter(|own| committed && leads && own.term != previous.term)?;
    let Position { term, index } = previous;
    Some(format!(
        "entry {index} is committed on this server with term {}, but the leader of term {} has an entry of term \
         {term} at that index. Two separate groups have formed, possibly because servers were wiped and restarted \
         with their old IDs. This server stops and keeps its data. Find out which group has the data that you need \
         before you replace any server",
        own.term, leader.term
    ))
}

impl RaftHandle {
    async fn where_stands(&self, index: u64) -> Result<Here, ()> {
        let here = self.raft().with_raft_state(move |state| Here {
            committed: state.local_committed().map(Recorded::record),
            at: state.log_ids.get(index).map(|at| at.record()),
            term: state.vote_ref().leader_id.term,
        });
        here.await.map_err(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_contradicts_what_is_committed_is_refused() {
        let at = |term, index| Position { term, index };
        let leader = |term| VoteRecord { term, candidate: Some(1), elected: true };
        let here = |own| Here { committed: Some(at(3, 100)), at: own, term: 4 };
        let says = |own, term, previous| contradiction(&here(own), leader(term), previous).is_some();
        assert!(says(Some(at(3, 90)), 7, at(6, 90)));
        assert!(!says(Some(at(3, 90)), 7, at(3, 90)), "the same");
        assert!(!says(Some(at(3, 90)), 3, at(2, 90)), "a leader of the past");
        assert!(!says(Some(at(3, 120)), 7, at(6, 120)), "not committed: Raft replaces it");
        assert!(!says(None, 7, at(6, 90)), "purged");
    }
}
