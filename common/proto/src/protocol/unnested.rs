//! Limits messages that contain messages of their own type to one level of nesting.

use std::cell::Cell;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

thread_local! {
    static IS_WITHIN: Cell<bool> = const { Cell::new(false) };
}

/// Deserializes a message that is nested in another message. If the inner message contains a third message, the
/// function fails without reading the third message. A deeply nested message would otherwise overflow the reader's
/// stack. Only one field of one type may use this function.
pub(super) fn unnested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    /// A guard that resets the nesting flag when the guard is dropped, including after an error or a panic.
    struct Restore;
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_WITHIN.set(false);
        }
    }
    if IS_WITHIN.replace(true) {
        return Err(D::Error::custom("messages are nested too deeply"));
    }
    let _restore = Restore;
    T::deserialize(deserializer)
}
