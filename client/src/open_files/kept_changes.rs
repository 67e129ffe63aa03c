//! The records that a journal has of one file's buffered changes. A successor repeats the writes in their order on top
//! of whatever the cluster has stored. The result is right as long as the records are a suffix of the writes that
//! includes every write that is not stored. Records are therefore only ever removed from the front.

use std::collections::VecDeque;
use std::ops::Range;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Placement;

use super::dirty_map::DirtyMap;
use crate::cluster::Charge;
use crate::handover::{BufferedAttributes, Change, JournalLink, Kept};

/// The records of one file. Without a journal, there are none.
#[derive(Debug, Default)]
pub(crate) struct KeptChanges {
    /// Each record with its range, and with the charge for the memory of the bytes that it has overwritten.
    writes: VecDeque<(Range<u64>, Kept, Charge)>,
    /// The number of writes whose records have been removed.
    removed: u64,
    attributes: Option<(BufferedAttributes, Kept)>,
}

/// Identifies the writes that a file had received at some time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteMark(u64);

impl KeptChanges {
    /// Records a write. Returns false if the journal has no room for it, in which case it must not be buffered.
    pub(crate) fn add_write(&mut self, journal: &JournalLink, inode: InodeId, offset: u64, data: &[u8]) -> bool {
        let added = journal.keep_write(inode, offset, data);
        let record = |kept| (offset..offset + data.len() as u64, kept, Charge::default());
        added.map(|kept| self.writes.extend(kept.map(record))).is_ok()
    }

    /// Charges the newest write for the bytes that it has overwritten, which only the journal still has.
    pub(crate) fn charge_overwritten(&mut self, charge: impl FnOnce() -> Charge) {
        if let Some((.., charged)) = self.writes.back_mut() {
            *charged = charge();
        }
    }

    /// Returns the mark of all writes so far.
    pub(crate) fn mark(&self) -> WriteMark {
        WriteMark(self.removed + self.writes.len() as u64)
    }

    /// Removes the records of the writes up to a mark, which the cluster has stored. Their ranges may be dirty again.
    pub(crate) fn stored(&mut self, journal: &JournalLink, mark: WriteMark) {
        while self.removed < mark.0 && self.remove_oldest(journal) {}
    }

    fn remove_oldest(&mut self, journal: &JournalLink) -> bool {
        let Some((_, kept, _)) = self.writes.pop_front() else { return false };
        journal.forget(kept);
        self.removed += 1;
        true
    }

    /// Removes the oldest records as long as nothing in their ranges remains to be stored, and then records the
    /// attributes. `attributes` is `None` if the file has no unstored changes.
    pub(super) fn update(
        &mut self,
        journal: &JournalLink,
        inode: InodeId,
        dirty: &DirtyMap,
        attributes: Option<BufferedAttributes>,
    ) {
        // A successor must not repeat a truncation without all the writes that have followed it.
        let replaces = |attributes: &BufferedAttributes| attributes.placement == Placement::Replacement;
        if let Some((old, _)) =
            self.attributes.filter(|(old, _)| replaces(old) && !attributes.as_ref().is_some_and(replaces))
        {
            self.set_attributes(journal, inode, Some(BufferedAttributes { placement: Placement::Offsets, ..old }));
        }
        while self.writes.front().is_some_and(|(range, ..)| !dirty.owes(range.start, range.end)) {
            self.remove_oldest(journal);
        }
        self.set_attributes(journal, inode, attributes);
    }

    fn set_attributes(&mut self, journal: &JournalLink, inode: InodeId, attributes: Option<BufferedAttributes>) {
        if self.attributes.map(|(known, _)| known) != attributes {
            let new = attributes.and_then(|new| Some((new, journal.keep(|| Change::Attributes(inode, new))?)));
            if let Some((_, old)) = std::mem::replace(&mut self.attributes, new) {
                journal.forget(old);
            }
        }
    }
}
