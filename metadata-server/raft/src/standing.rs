//! What this server knows about its progress and its role without asking openraft. openraft's task waits for the disk
//! whenever it saves a vote or shortens the log, and then neither answers nor updates its metrics.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::progress::Progress;
use parking_lot::Mutex;

use crate::errors::unavailable;

/// The latest measurements of this server, and the terms that are over for it.
pub(super) struct Standing {
    stall_timeout_ms: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    own: Progress,
    /// On the leader: for how many milliseconds it has waited for each other member that responds.
    acknowledgment_waits: BTreeMap<u64, u64>,
    /// The last term that this server has given up as the leader.
    resigned: Option<u64>,
    /// The term and the node of the newest leader from which a request has arrived.
    heard: Option<(u64, u64)>,
}

impl Standing {
    pub(super) fn new(directory: &Path, stall_timeout: Duration) -> Self {
        let own = Progress { directory: directory.display().to_string(), ..Progress::default() };
        Self {
            stall_timeout_ms: stall_timeout.as_millis() as u64,
            state: Mutex::new(State { own, ..State::default() }),
        }
    }

    pub(super) fn publish(&self, own: Progress, acknowledgment_waits: BTreeMap<u64, u64>) {
        let mut state = self.state.lock();
        (state.own, state.acknowledgment_waits) = (own, acknowledgment_waits);
    }

    pub(super) fn own(&self) -> Progress {
        self.state.lock().own.clone()
    }

    pub(super) fn wait_ms(&self) -> u64 {
        self.state.lock().own.wait_ms()
    }

    pub(super) fn acknowledgment_wait_ms(&self, node: u64) -> Option<u64> {
        self.state.lock().acknowledgment_waits.get(&node).copied()
    }

    pub(super) fn has_stalled(&self) -> bool {
        self.wait_ms() >= self.stall_timeout_ms
    }

    pub(super) fn has_log_stalled(&self) -> bool {
        self.state.lock().own.sync_wait_ms >= self.stall_timeout_ms
    }

    pub(super) fn has_stalled_recently(&self) -> bool {
        self.state.lock().own.recent_wait_ms >= self.stall_timeout_ms
    }

    /// Returns an error if this server has stalled.
    pub(super) fn check(&self) -> Result<(), ServiceError> {
        if self.has_stalled() { Err(unavailable(self.describe_stall())) } else { Ok(()) }
    }

    pub(super) fn describe_stall(&self) -> String {
        let own = self.own();
        format!("this server has stalled: a change has waited for {} s in {}", own.wait_ms() / 1000, own.directory)
    }

    /// Ends `term` for good, although openraft may still consider this server its leader.
    pub(super) fn resign(&self, term: u64) {
        let mut state = self.state.lock();
        state.resigned = state.resigned.max(Some(term));
    }

    pub(super) fn has_resigned(&self, term: u64) -> bool {
        self.state.lock().resigned >= Some(term)
    }

    /// Records that a request of the leader of `term` has arrived.
    pub(super) fn hear(&self, term: u64, leader: u64) {
        let mut state = self.state.lock();
        state.heard = state.heard.max(Some((term, leader)));
    }

    /// Returns the leader of a later term than `term`, if one has sent a request.
    pub(super) fn leader_after(&self, term: u64) -> Option<u64> {
        self.state.lock().heard.filter(|(heard, _)| *heard > term).map(|(_, leader)| leader)
    }
}
