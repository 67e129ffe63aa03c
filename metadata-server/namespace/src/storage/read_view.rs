//! A consistent view of the ordered key space.

use std::ops::ControlFlow;

use bytes::Bytes;

/// The storage engine failed or contains invalid data. A server that encounters this error stops serving and does not
/// try to continue.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The engine reports an error.
    #[error("storage engine: {0}")]
    Engine(String),
    /// A record cannot be decoded, or contradicts another.
    #[error("corrupt record: {0}")]
    Corrupt(String),
    /// A newer release has raised the state to a feature level that this release does not support.
    #[error(
        "the cluster is at feature level {level}, but this program supports only levels up to {newest}; start the \
         release that was last used, or a newer release"
    )]
    TooNew {
        /// The feature level of the cluster.
        level: u32,
        /// The newest feature level that this release supports.
        newest: u32,
    },
}

/// A visitor that receives keys and values in order, until it returns `Break`.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Read access to the data at one point in time.
pub trait ReadView {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Visits keys of `[from, to)` in order until the visitor breaks.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError>;

    /// Visits keys of `[from, to)` in reverse order until the visitor breaks.
    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError>;
}
