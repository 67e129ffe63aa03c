//! Tracks the user on whose behalf a call runs. The cluster's audit log records which user removed or renamed a file.

use std::future::Future;

/// Stands for a user or a group that the client cannot determine. Linux never assigns this ID.
pub const UNKNOWN_ID: u32 = u32::MAX;

tokio::task_local! {
    static USER: u32;
}

/// Runs a call on behalf of a user.
pub fn on_behalf_of<T>(user: u32, call: impl Future<Output = T>) -> impl Future<Output = T> {
    USER.scope(user, call)
}

/// Returns the user on whose behalf the current call runs, if it is known.
pub(crate) fn user() -> Option<u32> {
    USER.try_with(|user| *user).ok().filter(|user| *user != UNKNOWN_ID)
}
