//! Limits messages that contain messages of their own type to one level of nesting.

use std::cell::Cell;
use std::mem::DropGuard;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

thread_local! {
    static IS_WITHIN: Cell<bool> = const { Cell::new(false) };
}

/// Deserializes a message that is nested in another message. If the inner message contains a third message, the
/// function fails without reading the third message. A deeply nested message would otherwise overflow the reader's
/// stack. Only one field of one type may use this function.
pub(super) fn unnested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    if IS_WITHIN.replace(true) {
        return Err(D::Error::custom("messages are nested too deeply"));
    }
    let _restore = DropGuard::new((), |()| IS_WITHIN.set(false));
    T::deserialize(deserializer)
}
