//! The operations that are in progress, so that two calls never work on the same object.

use std::collections::HashSet;

use parking_lot::Mutex;
use tonic::Status;

/// The names of the objects that are in use.
#[derive(Default)]
pub(crate) struct Pending(Mutex<HashSet<String>>);

/// Keeps an object in use until it is dropped.
pub(crate) struct Operation<'a> {
    pending: &'a Pending,
    object: String,
}

impl Pending {
    /// Starts an operation, or fails with `Aborted`, which tells the caller to try again later.
    pub(crate) fn begin(&self, object: String) -> Result<Operation<'_>, Status> {
        if !self.0.lock().insert(object.clone()) {
            return Err(Status::aborted(format!("an earlier operation on {object} is still in progress")));
        }
        Ok(Operation { pending: self, object })
    }

    pub(crate) fn contains(&self, object: &str) -> bool {
        self.0.lock().contains(object)
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.pending.0.lock().remove(&self.object);
    }
}
