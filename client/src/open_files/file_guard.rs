//! The guard for the lock on a file's state. The mutex does not support poisoning, so the client would continue to use
//! a state that was only partly updated before a panic. After a panic, the guard therefore marks the state as
//! interrupted, and applications receive an error.

use std::ops::{Deref, DerefMut};

use parking_lot::MutexGuard;

use super::file_inner::FileInner;

/// Exclusive access to a file's state.
#[derive(Debug)]
pub struct FileGuard<'f> {
    state: MutexGuard<'f, FileInner>,
    /// Whether the lock was taken by a destructor during a panic that started elsewhere.
    is_cleanup: bool,
}

impl<'f> FileGuard<'f> {
    pub(super) fn new(state: MutexGuard<'f, FileInner>) -> Self {
        Self { state, is_cleanup: std::thread::panicking() }
    }
}

impl Deref for FileGuard<'_> {
    type Target = FileInner;

    fn deref(&self) -> &FileInner {
        &self.state
    }
}

impl DerefMut for FileGuard<'_> {
    fn deref_mut(&mut self) -> &mut FileInner {
        &mut self.state
    }
}

impl Drop for FileGuard<'_> {
    fn drop(&mut self) {
        if !self.is_cleanup && std::thread::panicking() {
            self.state.interrupted();
        }
    }
}
