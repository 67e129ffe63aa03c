//! Performs the operations of a batch on a temporary copy of the state, to find the state that each operation will see.

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::metadata::LoggedOperation;
use cairn_proto::tunables::tunables;

use super::fault::Fault;
use super::ops;
use super::state::State;
use crate::storage::{ReadView, StorageError, Transaction};

/// A state with changes that are never stored.
pub struct DryRun<'v> {
    tx: Transaction<'v>,
    session: SessionId,
}

impl<'v> DryRun<'v> {
    /// Starts from this state.
    pub fn new(view: &'v dyn ReadView, session: SessionId) -> Self {
        Self { tx: Transaction::new(view), session }
    }

    /// Returns the state after the operations performed so far.
    pub fn view(&self) -> &dyn ReadView {
        &self.tx
    }

    /// Performs an operation. An operation that fails changes nothing.
    pub fn perform(&mut self, operation: &LoggedOperation) -> Result<(), StorageError> {
        let mut state = State::new(&mut self.tx, Default::default(), tunables().removals_per_command)?;
        match state.atomically(|own| ops::perform(own, self.session, &operation.mutation, operation.inode, None)) {
            Ok(_) | Err(Fault::Fs(_) | Fault::OutsideFence(_)) => Ok(()),
            Err(Fault::Storage(error)) => Err(error),
        }
    }
}
