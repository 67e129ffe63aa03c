//! The pages of mappings that the kernel has written back, and that are neither buffered nor stored yet. Once such a
//! writeback is late, the kernel regards its pages as clean, and this table has the only copy of the stores. The table
//! therefore outlives its session, and keeps late pages in the journal.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::calls::context::Deadline;
use crate::calls::order::Late;
use crate::handover::{JournalLink, Kept};
use crate::loss_reports::Refused;

/// The file of a writeback, and its number in the order of arrival.
type Key = (InodeId, u64);

/// The returned pages of a mount.
#[derive(Default)]
pub(super) struct ReturnedPages(RwLock<Arc<Mutex<Table>>>);

#[derive(Default)]
struct Table {
    writebacks: BTreeMap<Key, Writeback>,
    arrived: u64,
    journal: JournalLink,
}

struct Writeback {
    owner: Option<u32>,
    offset: u64,
    pages: Bytes,
    call: watch::Sender<Deadline>,
    record: Option<Kept>,
}

/// Keeps the pages of one writeback in the table until it is dropped.
pub(super) struct Listed(Arc<Mutex<Table>>, Key);

impl ReturnedPages {
    /// Continues the table of the previous session, whose writebacks are still running.
    pub(super) fn continue_from(&self, lost: &Self) {
        *self.0.write() = lost.0.read().clone();
    }

    /// Adds the pages at an offset of a file. `owner` may read them if they end in the recovery directory.
    pub(super) fn add(
        &self,
        (inode, offset): (InodeId, u64),
        pages: Bytes,
        owner: Option<u32>,
        call: Deadline,
    ) -> Listed {
        let shared = self.0.read().clone();
        let key = {
            let table = &mut *shared.lock();
            table.arrived += 1;
            let writeback = Writeback { owner, offset, pages, call: watch::Sender::new(call.clone()), record: None };
            table.writebacks.insert((inode, table.arrived), writeback);
            (inode, table.arrived)
        };
        let table = shared.clone();
        call.when_passed(move || table.lock().keep_late(key..=key));
        Listed(shared, key)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.read().lock().writebacks.is_empty()
    }

    /// Returns the late writebacks of a file.
    pub(super) fn late(&self, inode: InodeId) -> Late {
        let table = self.0.read();
        let table = table.lock();
        let of_file = table.writebacks.range((inode, 0)..=(inode, u64::MAX)).map(|(_, it)| &it.call);
        of_file.filter(|call| call.borrow().has_passed()).map(watch::Sender::subscribe).collect()
    }

    /// Returns whether a file has a late writeback.
    pub(super) fn has_any(&self, inode: InodeId) -> bool {
        !self.late(inode).is_empty()
    }

    /// Returns all writebacks, whether or not they are late.
    pub(super) fn calls(&self) -> Late {
        self.0.read().lock().writebacks.values().map(|it| it.call.subscribe()).collect()
    }

    /// Returns all pages.
    pub(super) fn all(&self) -> Refused {
        let mut all = Refused::new();
        for ((inode, _), it) in &self.0.read().lock().writebacks {
            all.entry((*inode, it.owner)).or_default().push((it.offset, it.pages.clone()));
        }
        all
    }

    /// Adds the late pages to a journal that starts over, and keeps that journal from now on.
    pub(super) fn keep_all(&self, journal: &JournalLink) {
        let table = self.0.read();
        let mut table = table.lock();
        table.journal = journal.clone();
        table.writebacks.values_mut().for_each(|it| it.record = None);
        table.keep_late((InodeId(0), 0)..=(InodeId(u64::MAX), u64::MAX));
    }
}

impl Table {
    /// Other pages need no record, because the kernel sends them again after a crash.
    fn keep_late(&mut self, keys: RangeInclusive<Key>) {
        for ((inode, _), it) in self.writebacks.range_mut(keys).filter(|(_, it)| it.call.borrow().has_passed()) {
            it.record = it.record.or_else(|| self.journal.keep_returned(*inode, it.offset, &it.pages));
        }
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        let mut table = self.0.lock();
        let record = table.writebacks.remove(&self.1).and_then(|it| it.record);
        record.into_iter().for_each(|kept| table.journal.forget(kept));
    }
}
