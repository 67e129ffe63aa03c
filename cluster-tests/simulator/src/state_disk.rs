//! The storage of a metadata server's state: in-memory engines, keyed by directory, that revert to their last flush in
//! a crash. A flush can fail. As with RocksDB, the engine then rejects all further writes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_meta::storage::engine::Changes;
use cairn_meta::storage::{Mark, MemoryEngine, OpenEngine, ReadView, StorageEngine, StorageError};
use parking_lot::Mutex;

/// The key prefix of slots.
const SLOT_TABLE: u8 = 0x31;

/// The state of one machine. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct StateDisk {
    engines: Arc<Mutex<BTreeMap<PathBuf, Arc<MemoryEngine>>>>,
    fails_once: Arc<AtomicBool>,
    /// Planted bug: an installed Raft snapshot has no slots.
    forgets_slots: bool,
}

impl StateDisk {
    pub(crate) fn new(forgets_slots: bool) -> Self {
        Self { forgets_slots, ..Self::default() }
    }

    /// Returns a function that opens the state in a directory, or creates an empty state.
    pub(crate) fn opener(&self) -> OpenEngine {
        let disk = self.clone();
        let open = move |folder: &Path| -> Result<Arc<dyn StorageEngine>, StorageError> {
            let engine = disk.engine(folder)?;
            Ok(Arc::new(Engine { engine, fails_once: disk.fails_once.clone(), is_broken: AtomicBool::new(false) }))
        };
        Arc::new(open)
    }

    fn engine(&self, folder: &Path) -> Result<Arc<MemoryEngine>, StorageError> {
        let mut engines = self.engines.lock();
        if let Some(engine) = engines.get(folder) {
            return Ok(engine.clone());
        }
        let mut engine = Arc::new(MemoryEngine::open(folder)?);
        if self.forgets_slots {
            engine = without_slots(&engine)?;
        }
        engines.insert(folder.to_owned(), engine.clone());
        Ok(engine)
    }

    /// Makes the next flush fail. Flushes work again after the server has restarted.
    pub(crate) fn fail_next_flush(&self) {
        self.fails_once.store(true, Ordering::Relaxed);
    }

    /// Returns whether an injected failure is still pending.
    pub(crate) fn is_about_to_fail(&self) -> bool {
        self.fails_once.load(Ordering::Relaxed)
    }

    /// Simulates a crash, which loses all unflushed changes.
    pub(crate) fn crash(&self) {
        self.engines.lock().values().for_each(|engine| engine.crash());
    }

    /// Deletes all state.
    pub(crate) fn wipe(&self) {
        self.engines.lock().clear();
    }
}

/// One process's handle to an engine.
struct Engine {
    engine: Arc<MemoryEngine>,
    fails_once: Arc<AtomicBool>,
    is_broken: AtomicBool,
}

impl Engine {
    fn check(&self, flushes: bool) -> Result<(), StorageError> {
        if flushes && self.fails_once.swap(false, Ordering::Relaxed) {
            self.is_broken.store(true, Ordering::Relaxed);
        }
        match self.is_broken.load(Ordering::Relaxed) {
            true => Err(StorageError::Engine("Input/output error".into())),
            false => Ok(()),
        }
    }
}

impl StorageEngine for Engine {
    fn view(&self) -> Box<dyn ReadView + Send + Sync> {
        self.engine.view()
    }

    fn commit(&self, changes: Changes, mark: &Mark) -> Result<(), StorageError> {
        self.check(false)?;
        self.engine.commit(changes, mark)
    }

    fn mark(&self) -> Option<Mark> {
        self.engine.mark()
    }

    fn flush(&self) -> Result<u64, StorageError> {
        self.check(true)?;
        self.engine.flush()
    }

    fn durable_index(&self) -> u64 {
        self.engine.durable_index()
    }

    fn checkpoint(&self, folder: &Path) -> Result<Option<Mark>, StorageError> {
        self.check(true)?;
        self.engine.checkpoint(folder)
    }

    fn retire(&self) {
        self.engine.retire();
    }
}

/// The planted bug: returns a copy of a Raft snapshot's contents without the sessions' slots.
fn without_slots(engine: &MemoryEngine) -> Result<Arc<MemoryEngine>, StorageError> {
    let kept = Arc::new(MemoryEngine::new());
    let Some(mark) = engine.mark() else { return Ok(kept) };
    let mut changes = Changes::new();
    engine.view().scan(&[1], &[0xff], &mut |key, value| {
        if key[0] != SLOT_TABLE {
            changes.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
        }
        ControlFlow::Continue(())
    })?;
    kept.commit(changes, &mark)?;
    kept.flush()?;
    Ok(kept)
}
