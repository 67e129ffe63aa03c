//! The operations that are in progress, so that two calls never work on the same object.

use std::collections::HashSet;
use std::mem::DropGuard;

use parking_lot::Mutex;
use tonic::Status;

/// The names of the objects that are in use.
#[derive(Default)]
pub(crate) struct Pending(Mutex<HashSet<String>>);

impl Pending {
    /// Keeps an object in use until the result is dropped. `Aborted` tells the caller to try again later.
    pub(crate) fn begin(&self, object: String) -> Result<impl Send, Status> {
        if !self.0.lock().insert(object.clone()) {
            return Err(Status::aborted(format!("an earlier operation on {object} is still in progress")));
        }
        Ok(DropGuard::new(object, move |object| _ = self.0.lock().remove(&object)))
    }

    pub(crate) fn contains(&self, object: &str) -> bool {
        self.0.lock().contains(object)
    }
}
