//! The in-memory index of a chunk server's disk. A crash reverts it to its last flush.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use cairn_chunk::block_store::index_database::{IndexDatabase, Visit, Writes};
use cairn_chunk::block_store::index_error::IndexError;
use parking_lot::Mutex;

/// A machine's index. Clones share the contents.
#[derive(Clone, Default)]
pub(crate) struct SimIndex {
    maps: Arc<Mutex<Maps>>,
}

#[derive(Default)]
struct Maps {
    now: BTreeMap<Vec<u8>, Vec<u8>>,
    flushed: BTreeMap<Vec<u8>, Vec<u8>>,
    life: u64,
    fails_once: bool,
    /// Planted bug: each flush makes durable only what the previous flush should have.
    lags: bool,
    asked_for: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl SimIndex {
    pub(crate) fn new(lags: bool) -> Self {
        Self { maps: Arc::new(Mutex::new(Maps { lags, ..Maps::default() })) }
    }

    /// Opens the index for a new process.
    pub(crate) fn open(&self) -> Box<dyn IndexDatabase> {
        Box::new(IndexLife { maps: self.maps.clone(), life: self.maps.lock().life })
    }

    /// Makes only the next flush fail.
    pub(crate) fn fail_next_flush(&self) {
        self.maps.lock().fails_once = true;
    }

    /// Deletes the index.
    pub(crate) fn remove(&self) {
        let mut maps = self.maps.lock();
        *maps = Maps { life: maps.life + 1, lags: maps.lags, ..Maps::default() };
    }

    /// Simulates a crash, which loses all unflushed changes.
    pub(crate) fn crash(&self) {
        let mut maps = self.maps.lock();
        maps.life += 1;
        maps.now = maps.flushed.clone();
    }
}

struct IndexLife {
    maps: Arc<Mutex<Maps>>,
    life: u64,
}

impl IndexLife {
    fn with<T>(&self, act: impl FnOnce(&mut Maps) -> T) -> Result<T, IndexError> {
        let mut maps = self.maps.lock();
        if maps.life == self.life { Ok(act(&mut maps)) } else { Err(IndexError::Database("the power is off".into())) }
    }
}

impl IndexDatabase for IndexLife {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        self.with(|maps| maps.now.get(key).cloned())
    }

    fn write(&self, writes: Writes) -> Result<(), IndexError> {
        self.with(|maps| {
            for (key, value) in writes {
                match value {
                    Some(value) => maps.now.insert(key, value),
                    None => maps.now.remove(&key),
                };
            }
        })
    }

    fn scan(&self, from: &[u8], visit: Visit<'_>) -> Result<(), IndexError> {
        self.with(|maps| {
            let bounds = (Bound::Included(from), Bound::Unbounded);
            for (key, value) in maps.now.range::<[u8], _>(bounds) {
                if visit(key, value) == ControlFlow::Break(()) {
                    return;
                }
            }
        })
    }

    fn flush(&self) -> Result<(), IndexError> {
        self.with(|maps| match std::mem::take(&mut maps.fails_once) {
            // Nothing is lost, because a database rewrites data to new files if it is not known to be durable.
            true => Err(IndexError::Database("Input/output error".into())),
            false => {
                let now = maps.now.clone();
                maps.flushed = if maps.lags { std::mem::replace(&mut maps.asked_for, now) } else { now };
                Ok(())
            }
        })?
    }
}
