//! The mutable part of a file's state. It consists of components that each keep their own rules. This module has the
//! rules that concern several of them.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::protocol::metadata::{AccessRule, Attributes, OpenMode};
use cairn_proto::tunables::tunables;

use super::buffered_changes::BufferedChanges;
use super::extent_map::ExtentMap;
use super::failures::Failures;
use super::known_attributes::{KnownAttributes, StaleMarks};
use super::lone_writes::WriteHistory;
use super::page_origins::PageOrigins;
use super::page_races::PageRaces;
use super::registration::Registration;
use super::rewrites::Rewrites;
use super::unreported_losses::UnreportedLosses;
use crate::blocks::upload::Upload;
use crate::cluster::{Charge, ClientError, LeaseClock, LeaseTime};
use crate::handover::{Changes, Entry, JournalLink, Key, SavedFile};
use crate::lease::FileLease;

/// Specifies how the client sends a new access time to the cluster after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessIsSent {
    /// The new access time replaces a buffered access time that an application has set, and is sent with the other
    /// buffered attribute changes.
    WithPendingChanges,
    /// The new access time is sent in a batch with the access times of other reads.
    ByItself,
}

/// No code waits while holding the lock on this state. Code that holds it may also take the lock of the lease cache.
#[derive(Debug)]
pub struct FileInner {
    clock: Arc<LeaseClock>,
    pub(crate) known: KnownAttributes,
    pub(crate) buffer: BufferedChanges,
    pub(crate) failures: Failures,
    /// The exclusive lease, which decides whether writes may be buffered and requests may be served from this state.
    pub(crate) exclusive_lease: FileLease,
    /// The known extents of one data version.
    pub(crate) extents: ExtentMap,
    /// The pages that the kernel may have, and where their contents came from.
    pub(crate) pages: PageOrigins,
    /// The requests that are filling those pages.
    pub(crate) races: PageRaces,
    /// The writes and syncs that tell whether the file has needed its registration.
    pub(crate) history: WriteHistory,
    pub(super) rewrites: Rewrites,
    /// The registrations for reading and for writing.
    registrations: [Registration; 2],
    /// The attributes that applications last saw, if uncommitted data was discarded with the file's last name.
    discarded: Option<Attributes>,
    /// The directory in which the file was created, if this client created it.
    made_in: Option<InodeId>,
    /// What the journal says about this file.
    in_journal: Changes,
}

impl FileInner {
    pub(super) fn new(clock: Arc<LeaseClock>) -> Self {
        Self {
            clock,
            known: KnownAttributes::default(),
            buffer: BufferedChanges::default(),
            failures: Failures::default(),
            exclusive_lease: FileLease::default(),
            extents: ExtentMap::default(),
            pages: PageOrigins::default(),
            races: PageRaces::default(),
            history: WriteHistory::default(),
            rewrites: Rewrites::default(),
            registrations: [Registration::default(); 2],
            discarded: None,
            made_in: None,
            in_journal: Changes::default(),
        }
    }

    /// Records that this client has just created the file in a directory. A new file has no capability.
    pub(crate) fn created_in(&mut self, directory: InodeId) {
        self.known.confirm_no_capability(self.known.marks());
        self.made_in = Some(directory);
    }

    pub(super) fn made_in(&self) -> Option<InodeId> {
        self.made_in
    }

    /// Keeps either the known attributes or `fresh`, whichever is newer.
    pub(crate) fn merge(&mut self, fresh: Attributes) {
        if self.known.merge(fresh) {
            self.buffer.follow(fresh.ctime);
            self.compare_pages();
        }
    }

    /// Works like [`Self::merge`], for a response that was current at some time after `asked`. The attributes are no
    /// longer stale, unless they have been marked so since.
    pub(crate) fn merge_answer(&mut self, fresh: Attributes, asked: StaleMarks) {
        self.merge(fresh);
        self.known.confirm(asked);
    }

    /// Records that the file's data now has this version and this length.
    pub(crate) fn saw_bytes(&mut self, version: DataVersion, size: u64) {
        if self.known.saw_bytes(version, size) {
            self.compare_pages();
        }
    }

    /// Records that the kernel's pages are outdated if the newest data version is not the result of this client's
    /// changes under the exclusive lease. A lease that has run out may have expired.
    fn compare_pages(&mut self) {
        let Some(version) = self.known.version() else { return };
        match self.exclusive_lease.may_answer(&self.clock.read()) {
            true => self.pages.follow(version, self.known.size()),
            false => self.pages.saw(version, self.known.size(), &mut self.extents),
        }
    }

    /// Records that a change by this client has followed the data version `before`, and has resulted in this length.
    pub(crate) fn changed_by_kernel(&mut self, before: DataVersion, size: u64) {
        self.pages.changed_by_kernel(before, size, &mut self.extents);
    }

    /// Records that the kernel has pages of this data version from a predecessor.
    pub(crate) fn inherit_pages(&mut self, version: DataVersion) {
        self.pages.follow(version, 0);
        if let Some(newest) = self.known.version() {
            self.pages.saw(newest, self.known.size(), &mut self.extents);
        }
    }

    /// Returns whether the result of a commit has the file's current attributes. Under the exclusive lease, only a
    /// later change by this client can have outdated it.
    pub(crate) fn is_current(&self, committed: &Attributes) -> bool {
        let is_newest = |known: Attributes| known.ctime <= committed.ctime && known.links == committed.links;
        self.exclusive_lease.owns_memory() && self.known.newest().is_some_and(is_newest)
    }

    /// Returns the file's length after the buffered changes.
    pub(crate) fn size(&self) -> u64 {
        let stored = if self.buffer.replaces() { 0 } else { self.known.size() };
        stored.max(self.buffer.dirty().end().unwrap_or(0))
    }

    /// Returns the length of the stored data that applications see.
    pub(crate) fn stored_size(&self) -> u64 {
        if self.buffer.replaces() && self.exclusive_lease.owns_memory() { 0 } else { self.known.size() }
    }

    /// Returns whether the file is so small that a flush stores its data in the metadata.
    pub(crate) fn fits_inline(&self) -> bool {
        self.size() <= tunables().inline_bytes as u64
    }

    /// Returns the length that applications see.
    pub fn shown_size(&self) -> u64 {
        if self.exclusive_lease.owns_memory() { self.size() } else { self.known.size() }
    }

    /// Returns the dirty bytes that applications see within `[from, to)`. Without the exclusive lease, applications see
    /// no dirty bytes. If the bytes were visible, an application on this client could see an uncommitted write. A later
    /// read on another client could then miss that write.
    pub(crate) fn shown_bytes(&self, from: u64, to: u64) -> Vec<(u64, Bytes)> {
        if self.exclusive_lease.owns_memory() { self.buffer.dirty().snapshot(from, to) } else { Vec::new() }
    }

    /// Returns the attributes that applications see, including the effects of buffered changes. Uses `fallback` if no
    /// attributes are known.
    pub(crate) fn shown(&self, fallback: Attributes) -> Attributes {
        match self.discarded.filter(|_| self.buffer.is_clean()) {
            Some(discarded) => discarded,
            None if self.exclusive_lease.owns_memory() => self.buffer.shown(self.known.shown(fallback), self.size()),
            None => self.known.shown(fallback),
        }
    }

    /// Buffers a user's truncation to zero if that is allowed, and returns the new attributes. No commit may be in flight.
    pub(crate) fn empty(&mut self, user: Option<u32>, keeps_suid_sgid: bool, time: &LeaseTime) -> Option<Attributes> {
        let may_buffer = self.exclusive_lease.may_buffer(time) && self.buffer.is_clean() && self.buffer.takes_changes();
        let known = self.known.certain().filter(|_| may_buffer && self.known.is_without_capability())?;
        self.buffer.changed_by(user);
        self.buffer.begin_write(self.clock.time_of_day(), keeps_suid_sgid, Some(known));
        self.buffer.replace();
        self.pages.truncated(0);
        self.pages.note_own_change();
        Some(self.shown(known))
    }

    /// Buffers a write of a user, and returns the blocks that it has filled. See [`BufferedChanges::place_write`] and
    /// [`BufferedChanges::add_bytes`].
    pub(crate) fn write(
        &mut self,
        (offset, data, locked): (u64, &[u8], Option<bool>),
        user: Option<u32>,
        keeps_suid_sgid: bool,
        charge: Charge,
        charge_overwritten: impl FnOnce(u64) -> Charge,
    ) -> Vec<Arc<Upload>> {
        self.history.wrote(data.len());
        self.buffer.changed_by(user);
        self.buffer.place_write(offset, locked);
        self.buffer.begin_write(self.clock.time_of_day(), keeps_suid_sgid, self.known.newest());
        self.buffer.add_bytes((offset, data), charge, charge_overwritten)
    }

    /// Records a read by an application. If the read updates the access time, returns how the new time reaches the
    /// cluster.
    pub(crate) fn accessed(&mut self, at: Timestamp, rule: AccessRule) -> Option<AccessIsSent> {
        let known = self.known.newest().filter(|known| self.shown(*known).access_is_due(at, rule))?;
        if self.exclusive_lease.owns_memory() && self.buffer.replace_access_time(at) {
            return Some(AccessIsSent::WithPendingChanges);
        }
        self.known.accessed(at.max(known.atime));
        Some(AccessIsSent::ByItself)
    }

    /// Discards the buffered changes of a file that has lost its last name. The attributes that applications last saw
    /// pass through `keep` and remain, because a response that is still in flight does not reflect the discarded bytes.
    pub(crate) fn discard_removed(&mut self, keep: impl FnOnce(Attributes) -> Attributes) {
        if let Some(known) = self.known.newest().filter(|_| !self.buffer.is_clean()) {
            self.discarded = Some(keep(self.shown(known)));
        }
        self.buffer.discard();
    }

    /// Returns whether [`Self::discard_removed`] has discarded anything.
    pub(super) fn is_discarded(&self) -> bool {
        self.discarded.is_some()
    }

    /// Records a failure that lost data.
    pub fn record_failure(&mut self, error: ClientError) {
        self.failures.record(error);
    }

    /// Returns what the end of the session would cost the applications that have the file open.
    pub(crate) fn changes(&self) -> Changes {
        // Under the exclusive lease, the claim protects the pages that are current.
        let pages =
            self.pages.oldest_version().filter(|_| !self.exclusive_lease.owns_memory() || self.pages.has_outdated());
        let (failures, cleared) = (self.failures.count(), self.failures.cleared());
        Changes { is_unstored: !self.buffer.is_stored(), failures, cleared, pages }
    }

    /// Updates the journal and the unreported losses. The client can die at any point, so the entry says that changes
    /// are unstored only while their records exist, and a loss is recorded before the records of the lost changes are
    /// removed.
    pub(super) fn note_changes(&mut self, inode: InodeId, journal: &JournalLink, losses: &UnreportedLosses) {
        let changes = self.changes();
        if self.failures.take_new_loss() {
            losses.record_writers(inode, self.buffer.writers());
            losses.record([inode]);
        }
        if changes.is_unstored {
            self.buffer.update_journal(journal, inode);
        }
        if std::mem::replace(&mut self.in_journal, changes) != changes {
            match changes == Changes::default() {
                true => journal.remove(Key::changes(inode)),
                false => journal.put(Entry::Changes(inode, changes)),
            }
        }
        if !changes.is_unstored {
            self.buffer.update_journal(journal, inode);
        }
    }

    /// Removes the journal's entry of a state that is being forgotten. `in_journal` keeps its value, so that a late call
    /// of [`Self::note_changes`] finds nothing new, and leaves the entry of the file's next state alone.
    pub(super) fn leave_journal(&self, inode: InodeId, journal: &JournalLink) {
        if self.in_journal != Changes::default() {
            journal.remove(Key::changes(inode));
        }
    }

    /// Returns what a successor needs of a file that has no unstored changes and no exclusive lease.
    pub(crate) fn save(&self, inode: InodeId) -> SavedFile {
        SavedFile {
            inode,
            registrations: self.registrations.map(Registration::save),
            known: self.known.newest(),
            discarded: self.discarded,
            failures: self.failures.count(),
            last_failure: self.failures.save_last(),
            pages: None,
        }
    }

    /// Reverses [`Self::save`] in a new state.
    pub(crate) fn restore(&mut self, saved: SavedFile) {
        self.registrations.iter_mut().zip(saved.registrations).for_each(|(of_mode, saved)| of_mode.restore(saved));
        (self.discarded, self.failures) = (saved.discarded, Failures::restore(saved.failures, saved.last_failure));
        saved.known.into_iter().for_each(|known| self.merge(known));
    }

    /// Returns the registration for an open mode.
    pub(crate) fn registration(&mut self, mode: OpenMode) -> &mut Registration {
        &mut self.registrations[usize::from(mode == OpenMode::Write)]
    }

    /// Returns whether applications on this client have the file open or are opening it.
    pub(crate) fn is_open(&self) -> bool {
        self.registrations.iter().any(Registration::is_used)
    }

    /// Returns whether the file has no references, no registrations and no buffered changes.
    pub(super) fn is_idle(&self) -> bool {
        self.buffer.is_clean() && !self.is_open() && !self.registrations.iter().any(Registration::needs_release)
    }

    /// Records that a panic has interrupted a change. That is a failure and makes the cached state stale, because data
    /// may have been lost.
    pub(super) fn interrupted(&mut self) {
        self.extents = ExtentMap::default();
        self.known.mark_stale();
        let reason =
            "a bug in the client interrupted a change to the file; see the client's log for details".to_owned();
        self.record_failure(ClientError::Protocol { reason });
    }
}
