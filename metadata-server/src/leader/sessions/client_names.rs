//! Finds the sessions of a client by its name, which consists of its host and its mount point.

use std::collections::BTreeSet;

use cairn_proto::ids::SessionId;
use parking_lot::Mutex;

/// The name of each session's client.
#[derive(Default)]
pub(crate) struct ClientNames(Mutex<BTreeSet<(String, SessionId)>>);

impl ClientNames {
    /// Records a session, and returns the older sessions with the same name. Some of them may have ended.
    pub(crate) fn add(&self, name: &str, session: SessionId) -> Vec<SessionId> {
        let (mut names, own) = (self.0.lock(), (name.to_owned(), session));
        let older = names.range((name.to_owned(), SessionId(0))..own.clone()).map(|(_, older)| *older).collect();
        names.insert(own);
        older
    }

    /// Removes the sessions that have ended.
    pub(crate) fn retain(&self, is_open: impl Fn(SessionId) -> bool) {
        self.0.lock().retain(|(_, session)| is_open(*session));
    }
}
