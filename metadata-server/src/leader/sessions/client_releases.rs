//! The software version that each client runs. Clients report their version to every new leader.

use std::collections::HashMap;

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::programs::Program;
use parking_lot::Mutex;

/// The software version that each session's client has reported.
#[derive(Default)]
pub(crate) struct ClientReleases(Mutex<HashMap<SessionId, Program>>);

impl ClientReleases {
    /// Records the software version that a client has reported.
    pub(crate) fn learn(&self, session: SessionId, program: Program) {
        self.0.lock().insert(session, program);
    }

    /// Returns the software version of a client, if the client has reported it.
    pub(crate) fn of(&self, session: SessionId) -> Option<Program> {
        self.0.lock().get(&session).cloned()
    }

    /// Removes the entries of sessions that have ended.
    pub(crate) fn retain(&self, is_open: impl Fn(SessionId) -> bool) {
        self.0.lock().retain(|session, _| is_open(*session));
    }
}
