//! All metadata servers make the same of the same commands: whoever applies a command, now or again
//! after a restart, gets the same outcome and the same changes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;

use cairn_meta::namespace::command::{Command, Outcome};
use cairn_meta::storage::ReadView;
use cairn_meta::storage::engine::Changes;
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;

/// What became of each command, by its stamp, which no other command has.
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
    /// Which it is along the log, of those that were applied: whoever applies one has the state after all before it.
    pub(crate) position: usize,
    pub(crate) violation: Option<String>,
}

impl EqualStates {
    /// A server has applied a command.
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

/// A hash over all keys and values.
pub(crate) fn state_hash(view: &dyn ReadView) -> u64 {
    let mut hasher = DefaultHasher::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        key.hash(&mut hasher);
        value.hash(&mut hasher);
        ControlFlow::Continue(())
    };
    // The engine in memory cannot fail; a difference would show.
    let _ = view.scan(&[1], &[0xff], &mut visit);
    hasher.finish()
}
