//! A session that has ended changes nothing. This also applies to a session that has expired or lost its locks, until it
//! is resumed, and to a session epoch after the next one has begun.

use std::collections::BTreeMap;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::storage::engine::Changes;
use cairn_proto::ids::{SessionEpoch, SessionId};

/// For each session, the valid epoch, if any, from each log position onward.
#[derive(Default)]
pub(crate) struct EndedSessions {
    epochs: BTreeMap<SessionId, BTreeMap<usize, Option<SessionEpoch>>>,
}

impl EndedSessions {
    /// Checks a command that a server has applied.
    pub(crate) fn applied(
        &mut self,
        position: usize,
        command: &Command,
        outcome: &Outcome,
        changes: &Changes,
    ) -> Option<String> {
        let (session, valid) = match (&command.action, outcome) {
            (
                Action::EndSession { session } | Action::ExpireSession { session } | Action::ExpireLocks { session },
                _,
            ) => (session, None),
            (Action::ResumeSession { session, .. }, Outcome::Session { epoch, .. }) => (session, Some(*epoch)),
            (Action::Mutate { stamp, mutation, .. }, _) => {
                let (_, valid) = self.epochs.get(&stamp.session)?.range(..position).next_back()?;
                let has_ended = *valid != Some(stamp.epoch);
                return (has_ended && (*outcome != Outcome::NotApplicable || !changes.is_empty())).then(|| {
                    format!(
                        "ended sessions: session {} had ended, and then did {mutation:?}: {outcome:?}",
                        stamp.session
                    )
                });
            }
            _ => return None,
        };
        self.epochs.entry(*session).or_default().insert(position, valid);
        None
    }
}
