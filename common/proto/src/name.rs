//! The name of a directory entry. It consists of 1 to 255 arbitrary bytes other than `/` and NUL, and is neither `.`
//! nor `..`.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::NAME_MAX_BYTES;
use crate::protocol::FsError;

/// A validated file name. Decoding does not validate, so a server must call [`Name::check`] on each name that it
/// receives.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Name(Bytes);

impl Name {
    /// Validates a name. Fails with `NameTooLong`, or with `Invalid` for a forbidden name or byte.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, FsError> {
        let name = Self(bytes.into());
        name.check()?;
        Ok(name)
    }

    /// Checks a name that came over the wire.
    pub fn check(&self) -> Result<(), FsError> {
        let bytes = &self.0[..];
        if bytes.len() > NAME_MAX_BYTES {
            return Err(FsError::NameTooLong);
        }
        if bytes.is_empty() || bytes == b"." || bytes == b".." || bytes.iter().any(|b| *b == b'/' || *b == 0) {
            return Err(FsError::Invalid);
        }
        Ok(())
    }

    /// Returns the bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}
