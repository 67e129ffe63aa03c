//! The interface between the group and the state machine that it replicates. In production this is the namespace, while
//! the tests of the group use a minimal state machine.

use cairn_meta_namespace::command::{Command, Outcome};
use cairn_meta_namespace::storage::{StorageError, Transaction};

/// A deterministic state machine: the same state and command produce the same changes and outcome on every server. It
/// must not use a clock, randomness, or any I/O other than the transaction.
pub trait StateMachineLogic: Send + Sync + 'static {
    /// Applies one command. An error means that the state cannot be trusted: the server stops.
    fn apply(&self, tx: &mut Transaction<'_>, command: &Command) -> Result<Outcome, StorageError>;
}

/// A plain function (`namespace::apply`) is a state machine.
impl<F> StateMachineLogic for F
where
    F: Fn(&mut Transaction<'_>, &Command) -> Result<Outcome, StorageError> + Send + Sync + 'static,
{
    fn apply(&self, tx: &mut Transaction<'_>, command: &Command) -> Result<Outcome, StorageError> {
        self(tx, command)
    }
}
