//! A session that was ended changes nothing any more.

use std::collections::BTreeMap;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::storage::engine::Changes;
use cairn_proto::ids::SessionId;

/// Where in the log each session was ended.
#[derive(Default)]
pub(crate) struct FencedSessions {
    ended: BTreeMap<SessionId, usize>,
}

impl FencedSessions {
    /// A server has applied a command.
    pub(crate) fn applied(
        &mut self,
        position: usize,
        command: &Command,
        outcome: &Outcome,
        changes: &Changes,
    ) -> Option<String> {
        match &command.action {
            Action::EndSession { session } => {
                self.ended.entry(*session).or_insert(position);
                None
            }
            Action::Mutate { stamp, mutation, .. } => {
                let ended = self.ended.get(&stamp.session).is_some_and(|ended| *ended < position);
                (ended && (*outcome != Outcome::Fenced || !changes.is_empty())).then(|| {
                    format!(
                        "fenced sessions: session {} was ended, and then did {mutation:?}: {outcome:?}",
                        stamp.session
                    )
                })
            }
            _ => None,
        }
    }
}
