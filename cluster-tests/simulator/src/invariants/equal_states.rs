//! Applying a command is deterministic. Every metadata server that applies it, including again after a restart, gets
//! the same outcome and the same changes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

use cairn_meta::namespace::command::{Command, Outcome};
use cairn_meta::storage::ReadView;
use cairn_meta::storage::engine::Changes;
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;

/// The result of each command, keyed by the command's unique timestamp.
#[derive(Default)]
pub(crate) struct EqualStates {
    seen: BTreeMap<Timestamp, First>,
}

/// A command as the first server applied it.
struct First {
    node: usize,
    position: usize,
    made: u64,
}

/// What is known of a command that a server has just applied.
pub(crate) struct Applied {
    /// No server had applied it before.
    pub(crate) is_new: bool,
    /// The command's position among the applied commands, in log order. A server that applies it has applied all
    /// earlier ones.
    pub(crate) position: usize,
    pub(crate) violation: Option<String>,
}

impl EqualStates {
    /// Compares a server's result of a command with the first server's.
    pub(crate) fn applied(&mut self, node: usize, command: &Command, outcome: &Outcome, changes: &Changes) -> Applied {
        let mut hasher = DefaultHasher::new();
        hasher.write(&codec::encode(command).unwrap_or_default());
        hasher.write(&codec::encode(outcome).unwrap_or_default());
        changes.hash(&mut hasher);
        let found = hasher.finish();
        let before = self.seen.len();
        let first = self.seen.entry(command.time).or_insert(First { node, position: before, made: found });
        let violation = (first.made != found).then(|| {
            let first = first.node;
            format!(
                "equal states: metadata servers {first} and {node} made different things of {command:?}: {outcome:?}"
            )
        });
        Applied { is_new: first.position == before, position: first.position, violation }
    }
}

/// Hashes all keys and values.
pub(crate) fn state_hash(view: &dyn ReadView) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        key.hash(&mut hasher);
        value.hash(&mut hasher);
        ControlFlow::Continue(())
    };
    // The in-memory engine cannot fail, and an incomplete scan would show up as a different hash.
    let _ = view.scan(&[1], &[0xff], &mut visit);
    hasher.finish()
}
