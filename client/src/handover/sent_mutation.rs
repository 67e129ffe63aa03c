//! Tells a call what has become of its mutation, even if the session ends before the response. The successor then finds
//! that out from the request slot.

use std::sync::Arc;

use cairn_proto::protocol::metadata::{MutationResult, Stamp};
use parking_lot::Mutex;

/// What is known about a mutation.
#[derive(Clone, Debug, Default)]
pub(crate) enum Fate {
    /// It has changed nothing, and never will.
    #[default]
    NotApplied,
    /// It was sent with this stamp, and may have been applied.
    Open(Stamp),
    Applied(MutationResult),
}

/// The record of one mutation of a call. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SentMutation(Arc<Mutex<Fate>>);

impl SentMutation {
    pub(crate) fn fate(&self) -> Fate {
        self.0.lock().clone()
    }

    pub(crate) fn set(&self, fate: Fate) {
        *self.0.lock() = fate;
    }
}
