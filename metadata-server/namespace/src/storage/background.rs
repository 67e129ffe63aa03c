//! Marks reads as background work. Background work scans whole tables, and does not read the same record again soon.
//! Its scans must therefore not evict the cached blocks that requests need.

use std::cell::Cell;
use std::mem::DropGuard;

thread_local! {
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// Runs `read`, whose long scans do not add blocks to the engine's cache.
pub fn in_background<T>(read: impl FnOnce() -> T) -> T {
    let _restore = DropGuard::new(IS_BACKGROUND.replace(true), |before| IS_BACKGROUND.set(before));
    read()
}

/// Returns whether the caller runs inside [`in_background`].
pub fn is_background() -> bool {
    IS_BACKGROUND.get()
}
