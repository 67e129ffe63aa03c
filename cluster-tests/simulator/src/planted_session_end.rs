//! The planted bug that accepts a flush from a session that has ended. The records that the end of a session removes
//! are saved, and are restored while a commit of that session is applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_meta::namespace;
use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::storage::{ReadView, StorageError, Transaction};
use cairn_proto::ids::SessionId;

use crate::commits::has_commits;

/// The key prefixes of sessions and of their slots.
const SESSION_TABLES: [u8; 2] = [0x30, 0x31];

/// The saved records of ended sessions.
#[derive(Default)]
pub(crate) struct Reopened(BTreeMap<SessionId, BTreeMap<Bytes, Bytes>>);

impl Reopened {
    pub(crate) fn apply(&mut self, tx: &mut Transaction<'_>, command: &Command) -> Result<Outcome, StorageError> {
        if let Action::EndSession { session } | Action::ExpireSession { session } = &command.action {
            let removed = {
                let mut own = Transaction::new(&*tx);
                namespace::apply(&mut own, command)?;
                own.into_changes()
            };
            for (key, _) in removed.iter().filter(|(key, change)| change.is_none() && SESSION_TABLES.contains(&key[0]))
            {
                if let Some(value) = tx.get(key)? {
                    self.0.entry(*session).or_default().insert(key.clone(), value);
                }
            }
            return namespace::apply(tx, command);
        }
        let stamp = match &command.action {
            Action::Mutate { stamp, mutation, .. } if has_commits(mutation) => stamp,
            _ => return namespace::apply(tx, command),
        };
        let has_ended = {
            let mut own = Transaction::new(&*tx);
            namespace::apply(&mut own, command)? == Outcome::NotApplicable
        };
        let Some(kept) = self.0.get(&stamp.session).filter(|_| has_ended) else { return namespace::apply(tx, command) };
        let current = kept.keys().map(|key| tx.get(key)).collect::<Result<Vec<_>, _>>()?;
        kept.iter().for_each(|(key, value)| tx.put(key.clone(), value.clone()));
        let outcome = namespace::apply(tx, command)?;
        for (key, value) in kept.keys().cloned().zip(current) {
            match value {
                Some(value) => tx.put(key, value),
                None => tx.delete(key),
            }
        }
        Ok(outcome)
    }
}
