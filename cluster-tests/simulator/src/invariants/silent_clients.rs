//! A session keeps its exclusive leases and its locks until it gives them up, expires or ends. It expires only after
//! its client has been silent for the lease timeout, unless that client has opened a newer session.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::namespace::{self, cluster, locks};
use cairn_meta::storage::{ReadView, StorageError};
use cairn_proto::ids::{InodeId, SessionId};
use parking_lot::Mutex;

/// Covers the length of a tick and the drift of the leader's clock.
const TOLERANCE: Duration = Duration::from_millis(20);

/// What the sessions hold, and when they were last heard. Times are those of the world.
pub(crate) struct Silences {
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    now: Duration,
    /// When each client sent the last keep-alive to which it has a response.
    heard: BTreeMap<SessionId, Duration>,
    newest_sessions: BTreeMap<String, SessionId>,
    replaced: BTreeSet<SessionId>,
    held: BTreeSet<(SessionId, InodeId, &'static str)>,
}

impl Silences {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, state: Mutex::default() }
    }

    /// Advances the world's time.
    pub(crate) fn pass(&self, time: Duration) {
        self.state.lock().now += time;
    }

    pub(crate) fn now(&self) -> Duration {
        self.state.lock().now
    }

    /// A leader has responded to a keep-alive that was sent at this time.
    pub(crate) fn heard(&self, session: SessionId, sent: Duration) {
        let mut state = self.state.lock();
        let last = state.heard.entry(session).or_default();
        *last = sent.max(*last);
    }

    /// Checks a command when the first server applies it. `view` is the state after the command.
    pub(crate) fn applied(
        &self,
        view: &dyn ReadView,
        command: &Command,
        outcome: &Outcome,
    ) -> Result<Option<String>, StorageError> {
        let (mut state, mut violation) = (self.state.lock(), None);
        let entitled = match (&command.action, outcome) {
            (Action::OpenSessionOf { client, .. }, Outcome::Session { session, .. }) => {
                let older = state.newest_sessions.insert(client.clone(), *session);
                state.replaced.extend(older);
                None
            }
            (Action::ExpireLocks { session } | Action::ExpireSession { session }, _) => {
                let heard = state.heard.get(session).filter(|_| !state.replaced.contains(session));
                let silence = heard.map(|heard| state.now - *heard).filter(|it| *it + TOLERANCE < self.timeout);
                violation = silence.map(|it| format!("silent clients: session {session} has expired after {it:?}"));
                Some(*session)
            }
            (Action::EndSession { session }, _) => Some(*session),
            (Action::Mutate { stamp, .. }, _) => Some(stamp.session),
            _ => None,
        };
        let mut held = BTreeSet::new();
        held.extend(cluster::held_within(view, InodeId::ROOT)?.into_iter().map(|(inode, by)| (by, inode, "lease")));
        held.extend(locks::all(view, usize::MAX)?.into_iter().map(|(inode, lock)| (lock.session, inode, "locks")));
        for (holder, inode, what) in state.held.difference(&held) {
            if Some(*holder) != entitled && namespace::exists(view, *inode)? {
                let taken = format!("its {what} on inode {inode} to {:?}", command.action);
                violation = Some(format!("silent clients: session {holder} has not expired, and has lost {taken}"));
            }
        }
        state.held = held;
        Ok(violation)
    }
}
