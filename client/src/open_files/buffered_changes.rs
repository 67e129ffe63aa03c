//! The changes to one file that the client has acknowledged and has not committed yet: a truncation to zero, the dirty
//! bytes and the attribute changes, in that order, and the journal's records of them.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::extent::NewExtent;
use cairn_proto::ids::{Generation, InodeId};
use cairn_proto::mode;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, Placement};
use cairn_proto::tunables::tunables;
use tokio::time::Instant;

use super::dirty_map::{Committing, DirtyMap};
use super::kept_changes::{KeptChanges, WriteMark};
use super::pending_changes::PendingChanges;
use crate::blocks::upload::Upload;
use crate::cluster::Charge;
use crate::handover::{BufferedAttributes, BufferedFile, JournalLink};

/// The buffered changes of one file.
#[derive(Debug, Default)]
pub(crate) struct BufferedChanges {
    /// Whether the file was emptied before the dirty bytes were written.
    replaces: bool,
    dirty: DirtyMap,
    /// The offset of the first of the latest writes that were all appends.
    appended_from: Option<u64>,
    /// Whether an application held a lock during one of the unstored appends.
    was_locked: bool,
    /// Whether a close has followed all changes.
    is_closed: bool,
    /// The modification time that applications see as a result of the newest buffered write. If an application later
    /// sets the modification time explicitly, this field is reset to `None` once the cluster has stored that time.
    mtime: Option<Timestamp>,
    /// Whether some of the dirty data was written by a caller whose writes clear the setuid and setgid bits. This flag
    /// has no meaning while `dirty` is empty.
    clear_suid_sgid: bool,
    pending: Option<PendingChanges>,
    /// The time of the oldest change.
    since: Option<Instant>,
    /// The time at which the last dirty block was started. It is set only if all writes since that time were appends.
    last_block_since: Option<Instant>,
    writers: Vec<Option<u32>>,
    /// Whether a lock on this file was released after some of the unstored changes.
    precedes_unlock: bool,
    /// Whether a release of the exclusive lease has failed to store some of them.
    outlasts_lease: bool,
    kept: KeptChanges,
    /// Whether attribute changes are in flight, so that attributes from the cluster may already include them.
    is_sending_pending: bool,
    has_background_flush: bool,
    /// Whether an unbuffered write is in flight. Nothing is buffered in the meantime, because a recall would store the
    /// buffered data ahead of that write.
    is_writing_directly: bool,
}

impl BufferedChanges {
    /// Returns the bytes that are not committed yet.
    pub(crate) fn dirty(&self) -> &DirtyMap {
        &self.dirty
    }

    /// Returns the attribute changes, which are sent after the dirty bytes.
    pub(crate) fn pending(&self) -> Option<PendingChanges> {
        self.pending
    }

    /// Returns the users who have made the unstored changes, or the last buffered ones. `None` is an unknown user.
    pub(crate) fn writers(&self) -> &[Option<u32>] {
        &self.writers
    }

    /// Returns the modification time that a commit of dirty bytes sets, and whether it clears setuid and setgid.
    pub(crate) fn effects_of_commit(&self) -> (Option<Timestamp>, bool) {
        (self.mtime, self.clear_suid_sgid)
    }

    /// Returns whether a truncation to zero precedes the dirty bytes.
    pub(crate) fn replaces(&self) -> bool {
        self.replaces
    }

    /// Returns how the dirty bytes relate to the stored ones.
    pub(crate) fn placement(&self) -> Placement {
        match self.appended_from {
            _ if self.replaces => Placement::Replacement,
            Some(from) if self.dirty.owes(0, from) => Placement::Offsets,
            Some(_) if self.was_locked => Placement::AppendedUnderLock,
            Some(_) => Placement::Appended,
            None => Placement::Offsets,
        }
    }

    fn has_bytes(&self) -> bool {
        self.replaces || !self.dirty.is_empty()
    }

    /// Returns whether the file's bytes or its length differ from those on stable storage.
    pub(crate) fn owes_bytes(&self) -> bool {
        self.replaces || self.dirty.owed_bytes() > 0
    }

    /// Returns whether nothing is waiting to be committed.
    pub(crate) fn is_clean(&self) -> bool {
        !self.has_bytes() && self.pending.is_none()
    }

    /// Unlike [`Self::is_clean`], this ignores synced writes that wait to be combined into a block.
    pub(crate) fn is_stored(&self) -> bool {
        !self.owes_bytes() && self.pending.is_none()
    }

    /// Returns whether further changes may be buffered now.
    pub(crate) fn takes_changes(&self) -> bool {
        !self.is_writing_directly
    }

    /// Returns whether a write of this length may be buffered now.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.takes_changes() && self.dirty.has_room(bytes)
    }

    /// Returns the attributes with these changes applied. `size` is the file's length including the dirty bytes.
    pub(super) fn shown(&self, mut shown: Attributes, size: u64) -> Attributes {
        if self.has_bytes() {
            let stored = if self.replaces { 0 } else { shown.allocated };
            (shown.size, shown.allocated) = (size, stored.saturating_add(self.dirty.owed_bytes()));
            if self.clear_suid_sgid {
                shown.mode = mode::after_write(shown.mode);
            }
            if let Some(written) = self.mtime {
                (shown.mtime, shown.ctime) = (written, shown.ctime.max(written));
            }
        }
        self.pending.map_or(shown, |pending| pending.shown(shown))
    }

    /// Records the user of a change that is about to be buffered, or that has been refused.
    pub(crate) fn changed_by(&mut self, user: Option<u32>) {
        if self.is_stored() {
            self.writers.clear();
            (self.precedes_unlock, self.outlasts_lease, self.was_locked) = (false, false, false);
        }
        self.is_closed = false;
        if !self.writers.contains(&user) {
            self.writers.push(user);
        }
    }

    /// Records the close of a descriptor, and returns whether it is the first after some unstored change. A shell closes a
    /// copy of its descriptor between the truncation and the data, which does not count.
    pub(crate) fn note_close(&mut self, is_last: bool) -> bool {
        let counts = !self.is_stored() && (is_last || !self.replaces || !self.dirty.is_empty());
        counts && !std::mem::replace(&mut self.is_closed, true)
    }

    /// Buffers a truncation to zero. Nothing else may be buffered.
    pub(super) fn replace(&mut self) {
        (self.replaces, self.appended_from, self.since) = (true, None, Some(Instant::now()));
    }

    /// Records that the truncation is stored.
    pub(crate) fn replaced(&mut self) {
        self.replaces = false;
    }

    /// Records the place of a write that is about to be added. For an append, `locked` says whether a lock is held.
    pub(super) fn place_write(&mut self, offset: u64, locked: Option<bool>) {
        let earlier = self.appended_from.filter(|_| !self.dirty.is_empty());
        self.appended_from = locked.map(|_| earlier.unwrap_or(offset));
        self.was_locked |= locked == Some(true);
    }

    /// Records that an application releases or weakens a lock on this file.
    pub(crate) fn note_unlock(&mut self) {
        self.precedes_unlock = true;
    }

    /// Records that a release of the lease has flushed the file. Returns whether it has left changes that precede an unlock.
    pub(crate) fn note_release(&mut self) -> bool {
        self.outlasts_lease = !self.is_stored();
        self.outlasts_lease && self.precedes_unlock
    }

    /// Returns whether there are unstored changes that a release of the lease has left.
    pub(crate) fn outlasts_lease(&self) -> bool {
        self.outlasts_lease && !self.is_stored()
    }

    /// Records a write in the journal. Returns false if it has no room, in which case the write must not be buffered.
    pub(crate) fn keep_write(&mut self, journal: &JournalLink, inode: InodeId, offset: u64, data: &[u8]) -> bool {
        self.kept.add_write(journal, inode, offset, data)
    }

    /// Records the effects on the attributes of a write that is about to be added. The cluster has those in `known`.
    pub(super) fn begin_write(&mut self, at: Timestamp, keeps_suid_sgid: bool, known: Option<Attributes>) {
        // The flag is reset if the dirty data that set it no longer exists, for example after a truncation.
        self.clear_suid_sgid = (self.clear_suid_sgid && self.has_bytes()) || !keeps_suid_sgid;
        self.mtime = Some(at);
        let Some(pending) = &mut self.pending else { return };
        if !self.is_sending_pending && known.is_some_and(|known| pending.is_covered_by_write(at, &known)) {
            self.pending = None;
        } else {
            pending.written(at, keeps_suid_sgid);
        }
    }

    /// Adds the bytes of a write, and returns the blocks that it has filled. `charge_overwritten` pays for a number of
    /// bytes that only the journal still has.
    pub(super) fn add_bytes(
        &mut self,
        (offset, data): (u64, &[u8]),
        charge: Charge,
        charge_overwritten: impl FnOnce(u64) -> Charge,
    ) -> Vec<Arc<Upload>> {
        let (end, block) = (offset + data.len() as u64, tunables().block_bytes);
        if self.dirty.end().is_some_and(|dirty_end| offset < dirty_end) {
            self.last_block_since = None;
        } else if offset.next_multiple_of(block) < end {
            self.last_block_since = Some(Instant::now());
        }
        let without_overlap = self.dirty.bytes() + data.len() as u64;
        self.dirty.write(offset, data, charge);
        if let overwritten @ 1.. = without_overlap - self.dirty.bytes() {
            self.kept.charge_overwritten(|| charge_overwritten(overwritten));
        }
        self.since.get_or_insert_with(Instant::now);
        (offset / block..end.div_ceil(block)).filter_map(|index| self.dirty.freeze_full_window(index * block)).collect()
    }

    /// Adds attribute changes. See [`PendingChanges::add`].
    pub(crate) fn add_changes(&mut self, user: Option<u32>, new: &AttributeChanges, now: Timestamp, before: Timestamp) {
        self.changed_by(user);
        self.pending.get_or_insert_default().add(new, now, before);
        self.since.get_or_insert_with(Instant::now);
    }

    /// Replaces an access time that an application has set with that of a read. Returns false if there is none.
    pub(super) fn replace_access_time(&mut self, at: Timestamp) -> bool {
        self.pending.as_mut().and_then(|pending| pending.atime.as_mut()).map(|atime| *atime = at).is_some()
    }

    /// Records the file's ctime in the cluster. See [`PendingChanges::follow`].
    pub(super) fn follow(&mut self, ctime: Timestamp) {
        if let Some(pending) = self.pending.as_mut().filter(|_| !self.is_sending_pending) {
            pending.follow(ctime);
        }
    }

    /// Records that the cluster has stored a modification time, which a later commit of older bytes must not overwrite.
    pub(crate) fn mtime_is_set(&mut self) {
        self.mtime = None;
    }

    /// Records that an unbuffered write begins or ends.
    pub(super) fn writes_directly(&mut self, is_in_flight: bool) {
        debug_assert_ne!(self.is_writing_directly, is_in_flight, "unbuffered writes run one at a time");
        self.is_writing_directly = is_in_flight;
    }

    /// Records that a background flush begins or ends. Returns whether there was one before.
    pub(crate) fn flushes_in_background(&mut self, is_running: bool) -> bool {
        std::mem::replace(&mut self.has_background_flush, is_running)
    }

    /// Returns whether a change is older than `age`, and how many bytes could be committed without an upload. Returns
    /// `None` while there is a background flush.
    pub(crate) fn due(&self, age: Duration) -> Option<(bool, u64)> {
        let is_old = || self.since.is_some_and(|since| since.elapsed() >= age);
        (!self.has_background_flush).then(|| (is_old(), self.dirty.stored_prefix_bytes()))
    }

    /// Turns the dirty bytes into uploads, except for a partly filled last block that is younger than `spared`. Returns
    /// the ranges to commit, and the mark of all writes if those ranges contain them.
    pub(crate) fn begin_flush(&mut self, inline: bool, spared: Duration) -> (Vec<Committing>, Option<WriteMark>) {
        let is_filled = !self.is_closed && self.pending.is_none() && self.dirty.is_frozen_but_for_last_window();
        self.since = self.last_block_since.filter(|since| is_filled && since.elapsed() < spared);
        if self.since.is_some() {
            return (self.dirty.whole_writes(self.dirty.frozen()), None);
        }
        self.dirty.freeze_all(inline);
        (self.dirty.frozen(), Some(self.kept.mark()))
    }

    /// See [`DirtyMap::committed`].
    pub(crate) fn committed(&mut self, parts: &[Committing]) {
        self.dirty.committed(parts);
    }

    /// See [`KeptChanges::stored`].
    pub(crate) fn stored(&mut self, journal: &JournalLink, mark: WriteMark) {
        self.kept.stored(journal, mark);
    }

    /// Records that a flush has failed and will be repeated.
    pub(crate) fn flush_failed(&mut self) {
        self.dirty.flush_failed();
        self.since.get_or_insert_with(Instant::now);
    }

    /// See [`DirtyMap::sync_inline`].
    pub(crate) fn sync_inline(&mut self) -> Option<Vec<(NewExtent, Generation)>> {
        self.dirty.sync_inline()
    }

    /// Records the outcome of the commit that follows [`Self::sync_inline`].
    pub(crate) fn synced(&mut self, is_stored: bool) {
        self.dirty.synced(is_stored);
        // If all dirty bytes are now stored, no remaining write needs to clear the setuid and setgid bits.
        self.clear_suid_sgid &= !is_stored || self.dirty.owed_bytes() > 0;
    }

    /// See [`DirtyMap::drop_synced_start`].
    pub(crate) fn drop_synced_start(&mut self) -> bool {
        self.dirty.drop_synced_start()
    }

    /// Returns the attribute changes, which are in flight until [`Self::end_sending`].
    pub(crate) fn begin_sending(&mut self) -> Option<PendingChanges> {
        self.is_sending_pending = self.pending.is_some();
        self.pending
    }

    /// Records which attribute changes the cluster has stored, or `None` after an error.
    pub(crate) fn end_sending(&mut self, stored: Option<PendingChanges>) {
        self.is_sending_pending = false;
        let Some(stored) = stored else { return };
        if self.pending != Some(stored) {
            self.since.get_or_insert_with(Instant::now);
            return;
        }
        self.pending = None;
        // The commit of the remaining dirty bytes must neither clear the setuid and setgid bits of a new mode, nor
        // overwrite a new mtime. Those bytes were written first, because a later write would have changed `pending`.
        self.clear_suid_sgid &= !stored.sets_mode();
        self.mtime = self.mtime.filter(|_| stored.mtime.is_none());
    }

    /// Discards the changes.
    pub(crate) fn discard(&mut self) {
        (self.replaces, self.dirty, self.pending, self.since) = (false, DirtyMap::default(), None, None);
    }

    /// Records that the changes have moved into the operation log.
    pub(crate) fn logged(&mut self) {
        self.discard();
        (self.mtime, self.clear_suid_sgid) = (None, false);
    }

    /// Brings the journal's records up to date.
    pub(super) fn update_journal(&mut self, journal: &JournalLink, inode: InodeId) {
        self.kept.update(journal, inode, &self.dirty, self.unstored_attributes());
    }

    /// Returns what a flush would store besides the data, or `None` if the file has no unstored changes.
    fn unstored_attributes(&self) -> Option<BufferedAttributes> {
        (!self.is_stored()).then(|| BufferedAttributes {
            mtime: self.mtime,
            keeps_suid_sgid: !self.clear_suid_sgid,
            pending: self.pending.as_ref().map(PendingChanges::to_send),
            owner: if let [user] = self.writers[..] { user } else { None },
            placement: self.placement(),
        })
    }

    /// Returns the unstored changes, if there are any.
    pub(crate) fn unstored(&self) -> Option<BufferedFile> {
        let attributes = self.unstored_attributes()?;
        let mut writes = self.dirty.owed();
        if let Some(&(start, _)) = writes.first().filter(|_| attributes.appends()) {
            // A successor must not divide an append, because another client's append could come in between.
            writes = vec![(start, Vec::from_iter(writes.iter().map(|(_, data)| &data[..])).concat().into())];
        }
        Some(BufferedFile { writes, attributes, writers: self.writers.clone() })
    }

    /// Adds as many of a predecessor's writes as fit into one commit, from the one at `next`. Returns the index of the
    /// first that remains. The attribute changes follow the last write.
    pub(crate) fn restore(&mut self, from: &BufferedFile, mut next: usize, charge: impl Fn(u64) -> Charge) -> usize {
        let placement = from.attributes.placement;
        (self.replaces, self.was_locked) =
            (next == 0 && placement == Placement::Replacement, placement == Placement::AppendedUnderLock);
        self.appended_from = from.attributes.appends().then_some(0);
        while let Some((offset, data)) = from.writes.get(next).filter(|(_, data)| self.has_room(data.len())) {
            self.dirty.write(*offset, data, charge(DirtyMap::cost(data.len())));
            next += 1;
        }
        (self.mtime, self.clear_suid_sgid) = (from.attributes.mtime, !from.attributes.keeps_suid_sgid);
        self.pending = from.attributes.pending.filter(|_| next == from.writes.len()).map(PendingChanges::sent_as);
        next
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::metadata::TimeChange;

    use super::*;

    fn time(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanos: 0 }
    }

    fn write(buffer: &mut BufferedChanges, offset: u64, bytes: u64, at: i64) -> usize {
        buffer.begin_write(time(at), false, None);
        buffer.add_bytes((offset, &vec![1; bytes as usize]), Charge::default(), |_| Charge::default()).len()
    }

    fn set_mode_and_mtime(buffer: &mut BufferedChanges, at: i64) {
        let changes =
            AttributeChanges { mode: Some(0o4755), mtime: Some(TimeChange::At(time(1))), ..Default::default() };
        buffer.add_changes(Some(1), &changes, time(at), time(0));
    }

    #[test]
    fn bytes_that_are_committed_after_later_attribute_changes_do_not_undo_them() {
        let mut buffer = BufferedChanges::default();
        write(&mut buffer, 0, 1, 10);
        set_mode_and_mtime(&mut buffer, 11);
        buffer.begin_sending();
        buffer.end_sending(None);
        assert_eq!(buffer.effects_of_commit(), (Some(time(10)), true), "nothing is stored after an error");
        let sent = buffer.begin_sending();
        buffer.end_sending(sent);
        assert_eq!((buffer.pending(), buffer.effects_of_commit()), (None, (None, false)));
    }

    #[test]
    fn attribute_changes_that_a_write_alters_in_flight_are_sent_again() {
        let mut buffer = BufferedChanges::default();
        set_mode_and_mtime(&mut buffer, 10);
        let sent = buffer.begin_sending();
        write(&mut buffer, 0, 1, 11);
        buffer.end_sending(sent);
        assert_eq!(buffer.pending().and_then(|pending| pending.to_send().mode), Some(0o755));
        assert_eq!(buffer.effects_of_commit(), (Some(time(11)), true));
    }

    #[test]
    fn a_flush_that_spares_the_last_block_does_not_cover_all_writes() {
        let (mut buffer, block) = (BufferedChanges::default(), tunables().block_bytes);
        assert_eq!([write(&mut buffer, 0, block, 10), write(&mut buffer, block, 1, 10)], [1, 0]);
        let (parts, mark) = buffer.begin_flush(false, Duration::MAX);
        assert_eq!((parts.len(), mark.is_some(), buffer.due(Duration::ZERO)), (1, false, Some((true, 0))));
        let (parts, mark) = buffer.begin_flush(false, Duration::ZERO);
        assert_eq!((parts.len(), mark.is_some(), buffer.due(Duration::ZERO)), (2, true, Some((false, 0))));
    }
}
