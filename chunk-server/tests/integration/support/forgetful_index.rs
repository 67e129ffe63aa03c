//! An index database in memory that falls back to its last flush when the program is killed, as RocksDB
//! without a write-ahead log does.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_chunk::block_store::index::Index;
use cairn_chunk::block_store::index_database::{IndexDatabase, Visit, Writes};
use cairn_chunk::block_store::index_error::IndexError;
use parking_lot::Mutex;

/// The database. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ForgetfulIndex(Arc<Mutex<Maps>>);

#[derive(Default)]
struct Maps {
    now: BTreeMap<Vec<u8>, Vec<u8>>,
    flushed: BTreeMap<Vec<u8>, Vec<u8>>,
    is_full: bool,
    /// Flushes say yes and do nothing: what a forgotten one is like.
    ignores_flushes: bool,
    has_no_room_to_flush: bool,
}

impl ForgetfulIndex {
    /// The index as a new process opens it.
    pub(crate) fn open(&self) -> Index {
        Index::open_on(Box::new(self.clone()), super::UUID).expect("an index in memory opens")
    }

    /// There is no room for changes, or there is again.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.0.lock().is_full = is_full;
    }

    /// There is no room for a flush, or there is again.
    pub(crate) fn refuse_flushes(&self, refuses: bool) {
        self.0.lock().has_no_room_to_flush = refuses;
    }

    /// Flushes do nothing from now on, or work again.
    pub(crate) fn ignore_flushes(&self, ignores: bool) {
        self.0.lock().ignores_flushes = ignores;
    }

    /// The process is gone, and with it what was not flushed.
    pub(crate) fn crash(&self) {
        let mut maps = self.0.lock();
        maps.now = maps.flushed.clone();
    }
}

impl IndexDatabase for ForgetfulIndex {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        Ok(self.0.lock().now.get(key).cloned())
    }

    fn write(&self, writes: Writes) -> Result<(), IndexError> {
        let mut maps = self.0.lock();
        if maps.is_full {
            return Err(IndexError::Full("on purpose".to_owned()));
        }
        for (key, value) in writes {
            match value {
                Some(value) => maps.now.insert(key, value),
                None => maps.now.remove(&key),
            };
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], visit: Visit<'_>) -> Result<(), IndexError> {
        let maps = self.0.lock();
        for (key, value) in maps.now.range(from.to_vec()..) {
            if visit(key, value) == ControlFlow::Break(()) {
                break;
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), IndexError> {
        let mut maps = self.0.lock();
        if maps.has_no_room_to_flush {
            return Err(IndexError::Full("on purpose".to_owned()));
        }
        if !maps.ignores_flushes {
            maps.flushed = maps.now.clone();
        }
        Ok(())
    }
}
