//! An index database in memory. A crash reverts it to its last flush, as it does RocksDB without a write-ahead log.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::block_store::index_database::{IndexDatabase, Visit, Writes};
use crate::block_store::index_error::IndexError;

/// A machine's index. Clones share the contents.
#[derive(Clone, Default)]
pub struct ForgetfulIndex(Arc<Mutex<State>>);

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default)]
struct State {
    now: Entries,
    flushed: Entries,
    /// The number of the current process. Calls from earlier processes fail.
    process: u64,
    is_full: bool,
    refuses_flushes: bool,
    ignores_flushes: bool,
    fails_next_flush: bool,
    /// If flushes lag, this is what the next one makes durable.
    lagging: Option<Entries>,
}

impl ForgetfulIndex {
    /// Opens the index for the current process.
    pub fn open(&self) -> Box<dyn IndexDatabase> {
        Box::new(Opened { index: self.clone(), process: self.0.lock().process })
    }

    /// Ends the current process's access.
    pub fn detach(&self) {
        self.0.lock().process += 1;
    }

    /// Loses all unflushed changes.
    pub fn crash(&self) {
        let State { now, flushed, .. } = &mut *self.0.lock();
        now.clone_from(flushed);
    }

    /// Deletes the index.
    pub fn remove(&self) {
        let mut state = self.0.lock();
        let lagging = state.lagging.is_some().then(Entries::new);
        *state = State { process: state.process + 1, lagging, ..State::default() };
    }

    /// Sets whether writes fail for lack of space.
    pub fn set_full(&self, is_full: bool) {
        self.0.lock().is_full = is_full;
    }

    /// Sets whether flushes fail for lack of space.
    pub fn refuse_flushes(&self, refuses: bool) {
        self.0.lock().refuses_flushes = refuses;
    }

    /// Makes only the next flush fail, with an I/O error.
    pub fn fail_next_flush(&self) {
        self.0.lock().fails_next_flush = true;
    }

    /// Plants or removes a bug: a flush reports success and does nothing.
    pub fn ignore_flushes(&self, ignores: bool) {
        self.0.lock().ignores_flushes = ignores;
    }

    /// Plants a bug: each flush makes durable only what the previous flush should have.
    pub fn flush_lazily(&self) {
        self.0.lock().lagging = Some(Entries::new());
    }
}

/// One process's handle to the index.
struct Opened {
    index: ForgetfulIndex,
    process: u64,
}

impl Opened {
    fn state(&self) -> Result<MutexGuard<'_, State>, IndexError> {
        let state = Some(self.index.0.lock()).filter(|state| state.process == self.process);
        state.ok_or_else(|| IndexError::Database("the power is off".into()))
    }
}

impl IndexDatabase for Opened {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, IndexError> {
        Ok(self.state()?.now.get(key).cloned())
    }

    fn get_cached(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.get(key).ok()?
    }

    fn write(&self, writes: Writes) -> Result<(), IndexError> {
        let mut state = self.state()?;
        if state.is_full {
            return Err(IndexError::Full("on purpose".into()));
        }
        for (key, value) in writes {
            match value {
                Some(value) => state.now.insert(key, value),
                None => state.now.remove(&key),
            };
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], visit: Visit<'_>) -> Result<(), IndexError> {
        for (key, value) in self.state()?.now.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), IndexError> {
        let state = &mut *self.state()?;
        if state.refuses_flushes {
            return Err(IndexError::Full("on purpose".into()));
        }
        if std::mem::take(&mut state.fails_next_flush) {
            // Nothing is lost, because a database rewrites data to new files if it is not known to be durable.
            return Err(IndexError::Database("Input/output error".into()));
        }
        match &mut state.lagging {
            _ if state.ignores_flushes => {}
            Some(lagging) => state.flushed = std::mem::replace(lagging, state.now.clone()),
            None => state.flushed.clone_from(&state.now),
        }
        Ok(())
    }
}
