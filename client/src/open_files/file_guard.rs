//! The guard for the lock on a file's state. The mutex does not support poisoning, so the client would continue to use
//! a state that was only partly updated before a panic. After a panic, the guard therefore marks the state as
//! interrupted, and applications receive an error.

use std::ops::{Deref, DerefMut};

use parking_lot::MutexGuard;

/// A state that a panic may leave half changed.
pub trait Interruptible {
    /// Records that a panic has interrupted a change of the state.
    fn interrupted(&mut self);
}

/// Exclusive access to a file's state.
#[derive(Debug)]
pub struct FileGuard<'f, S: Interruptible> {
    state: MutexGuard<'f, S>,
    /// Whether the lock was taken by a destructor during a panic that started elsewhere.
    is_cleanup: bool,
}

impl<'f, S: Interruptible> FileGuard<'f, S> {
    pub(super) fn new(state: MutexGuard<'f, S>) -> Self {
        Self { state, is_cleanup: std::thread::panicking() }
    }
}

impl<S: Interruptible> Deref for FileGuard<'_, S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: Interruptible> DerefMut for FileGuard<'_, S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.state
    }
}

impl<S: Interruptible> Drop for FileGuard<'_, S> {
    fn drop(&mut self) {
        if !self.is_cleanup && std::thread::panicking() {
            self.state.interrupted();
        }
    }
}
