//! [`StorageEngine`] is the interface through which the Raft state machine uses a key-value store. An engine commits
//! the changes of applied Raft entries together with a mark, which records the log position of the last applied entry.
//! Changes are on stable storage only after [`StorageEngine::flush`] or an automatic flush by the engine. After a
//! crash, the engine contains all commits up to some mark, and the remaining entries are replayed from the Raft log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::{ReadView, StorageError};

/// First byte of the engine's own keys; no key of the namespace begins with it.
pub const RESERVED_TABLE: u8 = 0x00;

/// Changes of a transaction: puts (`Some`) and deletes (`None`).
pub type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// The log position up to which entries have been applied to the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Index of the last entry that is part of the state.
    pub index: u64,
    /// Data that the caller stores with the mark (the Raft log ID and the membership). It is opaque to the engine.
    pub detail: Bytes,
}

/// An ordered key-value engine below the state machine.
pub trait StorageEngine: Send + Sync + 'static {
    /// Returns a consistent view of the committed data. The view stays valid even if the engine is replaced.
    fn view(&self) -> Box<dyn ReadView + Send + Sync>;

    /// Commits changes and their mark atomically. When the call returns, the changes are visible but not yet on stable
    /// storage. A key that begins with [`RESERVED_TABLE`] is rejected.
    fn commit(&self, changes: Changes, mark: &Mark) -> Result<(), StorageError>;

    /// Returns the mark of the last commit, or `None` if there has been no commit.
    fn mark(&self) -> Option<Mark>;

    /// Writes all committed data to stable storage, and returns the index up to which the state survives a crash.
    /// Blocks for the duration of the I/O.
    fn flush(&self) -> Result<u64, StorageError>;

    /// Returns the index that the last flush reported, or the index that was found when the engine was opened.
    fn durable_index(&self) -> u64;

    /// Writes a complete, durable copy of the committed data to a directory that does not exist yet, and returns the
    /// mark of the copy. This also flushes the engine.
    fn checkpoint(&self, directory: &Path) -> Result<Option<Mark>, StorageError>;

    /// Marks the engine's files as obsolete. They are removed when the last view is dropped.
    fn retire(&self);

    /// Returns the space that the engine takes. An engine without files needs neither this method nor the next two.
    fn footprint(&self) -> Footprint {
        Footprint::default()
    }

    /// Adapts the sizes of buffers and files to the free space of the disk.
    fn fit(&self, _free_bytes: u64) {}

    /// Returns the space of deleted records to the disk if that is worth the work, or is urgent. Blocks meanwhile.
    fn reclaim(&self, _free_bytes: u64, _is_urgent: bool) {}
}

/// The space that a database takes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    /// The size of its table files.
    pub stored_bytes: u64,
    /// The data that the next flush writes.
    pub unflushed_bytes: u64,
}

/// Opens an engine in a directory, which is created if it does not exist.
pub type OpenEngine = Arc<dyn Fn(&Path) -> Result<Arc<dyn StorageEngine>, StorageError> + Send + Sync>;

/// The key of the mark.
pub const MARK_KEY: &[u8] = &[RESERVED_TABLE, b'm'];
const MARK_VERSION: u8 = 1;

impl Mark {
    /// Encodes the mark as a version byte, the big-endian index and the detail.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(9 + self.detail.len());
        out.put_u8(MARK_VERSION);
        out.put_u64(self.index);
        out.put_slice(&self.detail);
        out
    }

    /// Reverses [`Self::encode`].
    pub fn decode(mut bytes: &[u8]) -> Result<Self, StorageError> {
        if bytes.len() < 9 || bytes[0] != MARK_VERSION {
            return Err(StorageError::Corrupt(format!("invalid applied mark {bytes:02x?}")));
        }
        bytes.advance(1);
        let index = bytes.get_u64();
        Ok(Self { index, detail: Bytes::copy_from_slice(bytes) })
    }
}

/// Fails if a key is empty or belongs to the engine.
pub fn reject_reserved(changes: &Changes) -> Result<(), StorageError> {
    // The keys are sorted, so a reserved or empty key would come first.
    match changes.keys().next() {
        Some(key) if key.first().is_none_or(|table| *table == RESERVED_TABLE) => {
            Err(StorageError::Corrupt(format!("the state machine tried to write the reserved key {key:02x?}")))
        }
        _ => Ok(()),
    }
}
