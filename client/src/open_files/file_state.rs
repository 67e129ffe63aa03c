//! The client's state for one file: the known attributes, the dirty bytes, the extents of one version, the
//! registrations with the cluster, and the failures that still have to be reported. All handles of the inode share this
//! state.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId, PoolId};
use cairn_proto::mode;
use cairn_proto::protocol::metadata::{AccessRule, Attributes, OpenMode};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::file_guard::{FileGuard, Interruptible};
use super::kept_changes::KeptChanges;
use super::lone_writes::WriteHistory;
use super::page_origins::{PageOrigins, WHOLE_FILE};
use super::page_races::PageRaces;
use crate::cluster::{ClientError, LeaseClock};
use crate::handover::{BufferedAttributes, BufferedFile, Changes, Failure, SavedFile};
use crate::lease::FileLease;
use crate::open_files::PendingChanges;
use crate::open_files::dirty_map::DirtyMap;
use crate::open_files::extent_map::ExtentMap;

/// Specifies how the client sends a new access time to the cluster after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessIsSent {
    /// The new access time replaces a buffered access time that an application has set, and is sent with the other
    /// buffered attribute changes.
    WithPendingChanges,
    /// The new access time is sent in a batch with the access times of other reads.
    ByItself,
}

/// The client's state for one file.
#[derive(Debug)]
pub struct FileState {
    /// The file's inode.
    pub inode: InodeId,
    /// Orders an application's changes to the size or the data. This lock is held until the outcome of a change is
    /// definite, and is taken before `changing`. A flush that another client is waiting for does not take this lock. If
    /// such a flush needed the lock, two clients that truncate the same file would deadlock.
    pub ordering: tokio::sync::Mutex<()>,
    /// Held while buffered bytes are committed, until the outcome is definite, so that only one commit runs at a time.
    /// A recall waits for this lock, so the task that holds the lock must not wait for another client. The task must
    /// therefore be allowed to use the session's reserved request slots. All other slots can be occupied by mutations
    /// that are waiting for other clients.
    pub changing: tokio::sync::Mutex<()>,
    /// The lock of [`super::lease_guards::Registering`].
    pub(super) registering: Arc<tokio::sync::Mutex<()>>,
    /// Notified when a phase of a release ends, so that waiting writes and locks can continue.
    pub(super) phase_ended: Notify,
    /// The pool for new blocks, and the time at which the leader reported that pool. The lock is held while the client
    /// asks the leader for the pool.
    pub pool: tokio::sync::Mutex<Option<(PoolId, Instant)>>,
    /// Shared by the writes that extend the file past the kernel's pages, until the kernel has dropped the last page
    /// and knows the size. That page ends in zeros, which a read would return if the kernel learned the size first.
    pub(crate) growing: tokio::sync::RwLock<()>,
    inner: Mutex<FileInner>,
}

/// The mutable part of a file's state. No code waits while holding the lock on this state. Code that holds this lock
/// may also take the lock of the lease cache.
#[derive(Debug)]
pub struct FileInner {
    clock: Arc<LeaseClock>,
    /// The newest attributes that the client has seen. All fields come from one response.
    pub known: Option<Attributes>,
    /// The newest data version and file length. This is set if the client has seen data that is newer than `known`, but
    /// has not seen the attributes for that data.
    newer_bytes: Option<(DataVersion, u64)>,
    /// Whether a mutation by this client has changed the attributes without returning the new attributes.
    stale: bool,
    /// The number of times that the attributes have been marked stale.
    stale_marks: u64,
    /// The bytes that are not committed yet.
    pub dirty: DirtyMap,
    /// The attributes that applications last saw, if uncommitted data was discarded when the file's last name was
    /// removed.
    pub discarded: Option<Attributes>,
    /// The attribute changes that are buffered under the exclusive lease. They are sent after the dirty bytes.
    pub pending: Option<PendingChanges>,
    /// Whether buffered attribute changes are in flight, so that attributes from the cluster may already include them.
    pub is_sending_pending: bool,
    /// The exclusive lease, which decides whether writes may be buffered and requests may be served from this state.
    pub exclusive_lease: FileLease,
    /// The writes and syncs that tell whether the file has needed its registration.
    pub(crate) history: WriteHistory,
    /// The time of the last read that updated the access time. Attributes that were fetched before that read do not
    /// reflect it.
    accessed: Option<Timestamp>,
    /// The time of the oldest buffered change.
    pub dirty_since: Option<Instant>,
    /// The time at which the last dirty block was started. It is set only if all writes since that time were appends.
    pub last_block_since: Option<Instant>,
    /// The modification time that applications see as a result of the newest buffered write. If an application later
    /// sets the modification time explicitly, this field is reset to `None` once the cluster has stored that time.
    pub local_mtime: Option<Timestamp>,
    /// Whether some of the dirty data was written by a caller whose writes clear the setuid and setgid bits. This flag
    /// has no meaning while `dirty` is empty.
    pub clear_suid_sgid: bool,
    /// The users who have made the unstored changes, or the last ones that were buffered. `None` is an unknown user.
    pub(crate) writers: Vec<Option<u32>>,
    /// The directory in which the file was created, if this client created it.
    pub made_in: Option<InodeId>,
    /// The known extents of one data version.
    pub extents: ExtentMap,
    /// The pages that the kernel may have, and where their contents came from.
    pub(crate) pages: PageOrigins,
    /// The requests that are filling those pages.
    pub(crate) races: PageRaces,
    /// The number of writes that share [`FileState::growing`].
    pub(crate) growing_writes: u32,
    /// Whether a background flush of this file is running.
    pub flushing: bool,
    /// Whether an unbuffered write is in flight. Nothing is buffered in the meantime, because a recall would store the
    /// buffered data ahead of that write.
    pub is_writing_directly: bool,
    /// The number of failures that lost data. Each handle reports the failures that it has not reported yet.
    pub failures: u64,
    /// The most recent failure that lost data.
    pub last_failure: Option<ClientError>,
    /// What the journal says about this file.
    pub(super) in_journal: Changes,
    /// The journal's records of the buffered changes.
    pub(crate) kept: KeptChanges,
    /// The number of failures that the mount's unreported losses include.
    pub(super) noted_failures: u64,
    /// Whether the extended attribute `security.capability` is known not to exist. This flag is valid while the
    /// exclusive lease is held, because another client cannot set that attribute without a recall of the lease. The
    /// flag is useful because the kernel asks for `security.capability` often: after each update of the file's
    /// attributes, it asks again before the next write.
    pub no_capability: bool,
    /// The number of times that `no_capability` has been marked stale.
    pub capability_epoch: u64,
    /// The registrations for reading and for writing.
    pub registrations: [Registration; 2],
}

/// The state of a file's registration with the cluster in one open mode.
#[derive(Clone, Copy, Debug, Default)]
pub struct Registration {
    /// Whether the cluster has recorded the file as open in this mode.
    pub registered: bool,
    /// Whether the leader may have registered this client as a reader while removing the file's last name. The client
    /// must release such a registration, but must not rely on it, because the removal may have failed.
    pub may_be_registered: bool,
    /// The number of users of the registration, which are the file's handles and the opens that are in progress.
    pub references: u32,
    /// Whether the registration is on the list of the task that releases idle registrations.
    pub queued: bool,
    /// The time at which the last reference was dropped.
    pub idle_since: Option<Instant>,
}

impl Registration {
    /// Returns whether the file is open in this mode without the cluster's knowledge.
    pub fn is_missing(&self) -> bool {
        self.references > 0 && !self.registered
    }

    /// Returns whether the client must send a release after the last reference has been dropped.
    pub fn needs_release(&self) -> bool {
        self.registered || self.may_be_registered
    }
}

/// Returns the index of a mode in [`FileInner::registrations`].
pub fn mode_index(mode: OpenMode) -> usize {
    match mode {
        OpenMode::Read => 0,
        OpenMode::Write => 1,
    }
}

impl FileState {
    /// Creates the state for a file about which nothing is known yet.
    pub fn new(inode: InodeId, clock: Arc<LeaseClock>) -> Self {
        Self {
            inode,
            ordering: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            registering: Arc::default(),
            phase_ended: Notify::new(),
            pool: tokio::sync::Mutex::default(),
            growing: tokio::sync::RwLock::default(),
            inner: Mutex::new(FileInner {
                clock,
                known: None,
                newer_bytes: None,
                stale: false,
                stale_marks: 0,
                dirty: DirtyMap::default(),
                discarded: None,
                writers: Vec::new(),
                made_in: None,
                pending: None,
                is_sending_pending: false,
                exclusive_lease: FileLease::default(),
                history: WriteHistory::default(),
                accessed: None,
                dirty_since: None,
                last_block_since: None,
                local_mtime: None,
                clear_suid_sgid: false,
                extents: ExtentMap::default(),
                pages: PageOrigins::default(),
                races: PageRaces::default(),
                growing_writes: 0,
                flushing: false,
                is_writing_directly: false,
                failures: 0,
                last_failure: None,
                in_journal: Changes::default(),
                kept: KeptChanges::default(),
                noted_failures: 0,
                no_capability: false,
                capability_epoch: 0,
                registrations: [Registration::default(); 2],
            }),
        }
    }

    /// Locks the mutable part of the state.
    pub fn lock(&self) -> FileGuard<'_, FileInner> {
        FileGuard::new(self.inner.lock())
    }

    /// Merges attributes from the cluster, and returns the attributes that applications should see.
    pub fn observe(&self, fresh: Attributes) -> Attributes {
        let mut inner = self.lock();
        inner.merge(fresh);
        inner.shown(fresh)
    }

    /// Works like [`Self::observe`], for the response to a query. `stale_marks` is the value that
    /// `FileInner::stale_marks` returned when the query was sent. If that value is unchanged, the attributes are no
    /// longer stale.
    pub fn observe_answer(&self, fresh: Attributes, stale_marks: u64) -> Attributes {
        let mut inner = self.lock();
        inner.merge_answer(fresh, stale_marks);
        inner.shown(fresh)
    }

    /// Returns whether data or attribute changes are waiting to be committed.
    pub fn is_dirty(&self) -> bool {
        !self.lock().is_clean()
    }

    /// Returns whether applications on this client have the file open or are opening it.
    pub fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Returns whether the kernel must not learn the file's size yet (see [`Self::growing`]).
    pub(crate) fn is_growing(&self) -> bool {
        let inner = self.lock();
        inner.growing_writes > 0 && (inner.pages.may_have(&WHOLE_FILE) || inner.pages.have_readers())
    }
}

impl FileInner {
    /// Keeps either the known attributes or `fresh`, whichever is newer. `fresh` can be older, because a commit may
    /// have completed while the response with `fresh` was in flight.
    pub fn merge(&mut self, fresh: Attributes) {
        let order = |attributes: &Attributes| (attributes.data_version, attributes.ctime);
        let known = self.known.as_ref().map(order);
        if known.is_none_or(|known| known <= order(&fresh)) {
            // If the attributes are marked as stale, merging `fresh` does not remove the mark. The leader may have read
            // `fresh` before it applied the mutation that made the attributes stale, even though `fresh` arrived later.
            self.known = Some(fresh);
            self.newer_bytes = self.newer_bytes.filter(|(version, _)| *version > fresh.data_version);
            if let Some(pending) = self.pending.as_mut().filter(|_| !self.is_sending_pending) {
                pending.follow(fresh.ctime);
            }
            self.compare_pages();
        }
    }

    /// Records that the kernel's pages are outdated if the newest data version is not the result of this client's
    /// changes under the exclusive lease. A lease that has run out may have been revoked.
    fn compare_pages(&mut self) {
        let Some(version) = self.version() else { return };
        match self.exclusive_lease.may_answer(&self.clock.read()) {
            true => self.pages.follow(version, self.remote_size()),
            false => self.pages.saw(version, self.remote_size(), &mut self.extents),
        }
    }

    /// Records that a change by this client has followed the data version `before`, and has resulted in this length.
    pub(crate) fn changed_by_kernel(&mut self, before: DataVersion, size: u64) {
        self.pages.changed_by_kernel(before, size, &mut self.extents);
    }

    /// Records that the kernel has pages of this data version from a predecessor.
    pub(crate) fn inherit_pages(&mut self, version: DataVersion) {
        self.pages.follow(version, 0);
        if let Some(newest) = self.version() {
            self.pages.saw(newest, self.remote_size(), &mut self.extents);
        }
    }

    /// Works like [`Self::merge`], for a response that was current at some time after its request was sent.
    /// `stale_marks` is the value that [`Self::stale_marks`] returned before the request.
    pub fn merge_answer(&mut self, fresh: Attributes, stale_marks: u64) {
        self.merge(fresh);
        self.stale &= self.stale_marks != stale_marks;
    }

    /// Returns whether the result of a commit has the file's current attributes. Under the exclusive lease, only a later
    /// change by this client can have outdated it.
    pub fn is_current(&self, committed: &Attributes) -> bool {
        let is_newest = |known: Attributes| known.ctime <= committed.ctime && known.links == committed.links;
        self.exclusive_lease.owns_memory() && self.known.is_some_and(is_newest)
    }

    /// Records that a mutation by this client has changed the attributes without returning the new attributes.
    pub fn mark_stale(&mut self) {
        self.stale = true;
        self.stale_marks += 1;
    }

    /// Returns whether `security.capability` is known not to exist. The result is valid only under the exclusive lease.
    pub fn is_without_capability(&mut self) -> bool {
        self.no_capability |= self.certain().is_some_and(|known| !known.xattrs.may_have(mode::CAPABILITY_XATTR));
        self.no_capability
    }

    /// Records that `security.capability` may be set from now on.
    pub fn mark_capability_stale(&mut self) {
        self.no_capability = false;
        self.capability_epoch += 1;
    }

    /// Returns the known attributes unless they are stale.
    pub fn certain(&self) -> Option<Attributes> {
        self.known.filter(|_| !self.stale)
    }

    /// Returns how often the attributes have been marked stale.
    pub fn stale_marks(&self) -> u64 {
        self.stale_marks
    }

    /// Records that the file's data now has this version and this length.
    pub fn saw_bytes(&mut self, version: DataVersion, size: u64) {
        if self.version().is_some_and(|seen| seen < version) {
            self.newer_bytes = Some((version, size));
            self.compare_pages();
        }
    }

    /// Returns the newest data version that the client has seen.
    pub fn version(&self) -> Option<DataVersion> {
        let newer = self.newer_bytes.map(|(version, _)| version);
        newer.or_else(|| self.known.map(|known| known.data_version))
    }

    /// Returns the file's length in the cluster.
    pub fn remote_size(&self) -> u64 {
        let newer = self.newer_bytes.map(|(_, size)| size);
        newer.or_else(|| self.known.map(|known| known.size)).unwrap_or(0)
    }

    /// Returns the file's length including the dirty bytes.
    pub fn size(&self) -> u64 {
        self.remote_size().max(self.dirty.end().unwrap_or(0))
    }

    /// Returns the length that applications see.
    pub fn shown_size(&self) -> u64 {
        if self.exclusive_lease.owns_memory() { self.size() } else { self.remote_size() }
    }

    /// Returns the dirty bytes that applications see within `[from, to)`. Without the exclusive lease, applications see
    /// no dirty bytes. If the bytes were visible, an application on this client could see an uncommitted write. A later
    /// read on another client could then miss that write.
    pub fn shown_bytes(&self, from: u64, to: u64) -> Vec<(u64, Bytes)> {
        if self.exclusive_lease.owns_memory() { self.dirty.snapshot(from, to) } else { Vec::new() }
    }

    /// Returns whether the state of the file allows a write of this length to be buffered.
    pub fn has_room(&self, bytes: usize) -> bool {
        !self.is_writing_directly && self.dirty.has_room(bytes)
    }

    /// Records the time of a buffered write, and its effect on the buffered attribute changes.
    pub fn written(&mut self, at: Timestamp, keeps_suid_sgid: bool) {
        self.local_mtime = Some(at);
        let Some(pending) = &mut self.pending else { return };
        if !self.is_sending_pending && self.known.is_some_and(|known| pending.is_covered_by_write(at, &known)) {
            self.pending = None;
        } else {
            pending.written(at, keeps_suid_sgid);
        }
    }

    /// Records the user of a change that is about to be buffered, or that has been refused.
    pub(crate) fn changed_by(&mut self, user: Option<u32>) {
        if self.dirty.owed_bytes() == 0 && self.pending.is_none() {
            self.writers.clear();
        }
        if !self.writers.contains(&user) {
            self.writers.push(user);
        }
    }

    /// Returns whether nothing is waiting to be committed.
    pub fn is_clean(&self) -> bool {
        self.dirty.is_empty() && self.pending.is_none()
    }

    /// Returns the attributes that applications see, including the effects of buffered changes. Uses `fallback` if no
    /// attributes are known.
    pub fn shown(&self, fallback: Attributes) -> Attributes {
        if let Some(discarded) = self.discarded.filter(|_| self.is_clean()) {
            return discarded;
        }
        let mut shown = self.known.unwrap_or(fallback);
        if let Some((version, size)) = self.newer_bytes {
            (shown.data_version, shown.size) = (version, size);
        }
        shown = shown.accessed(self.accessed);
        if !self.exclusive_lease.owns_memory() {
            return shown;
        }
        if !self.dirty.is_empty() {
            shown.size = self.size();
            shown.allocated = shown.allocated.saturating_add(self.dirty.owed_bytes());
            if self.clear_suid_sgid {
                shown.mode = mode::after_write(shown.mode);
            }
            if let Some(written) = self.local_mtime {
                shown.mtime = written;
                shown.ctime = shown.ctime.max(written);
            }
        }
        self.pending.map_or(shown, |pending| pending.shown(shown))
    }

    /// Records a read by an application. If the read updates the access time, returns how the new time reaches the
    /// cluster.
    pub fn accessed(&mut self, at: Timestamp, rule: AccessRule) -> Option<AccessIsSent> {
        let known = self.known.filter(|known| self.shown(*known).access_is_due(at, rule))?;
        match self.pending.as_mut().and_then(|pending| pending.atime.as_mut()) {
            Some(atime) if self.exclusive_lease.owns_memory() => {
                *atime = at;
                Some(AccessIsSent::WithPendingChanges)
            }
            _ => {
                self.accessed = Some(at.max(known.atime));
                Some(AccessIsSent::ByItself)
            }
        }
    }

    /// Discards the access time from earlier reads, because an application has set the access time explicitly.
    pub fn access_time_is_set(&mut self) {
        self.accessed = None;
    }

    /// Records a failure that lost data.
    pub fn record_failure(&mut self, error: ClientError) {
        self.failures += 1;
        self.last_failure = Some(error);
    }

    /// Records a failure from an earlier session or process, which only the existing handles still have to report.
    pub(crate) fn inherit_failure(&mut self, error: ClientError) {
        self.record_failure(error);
        self.noted_failures += 1;
    }

    /// Discards the buffered changes.
    pub(crate) fn discard_changes(&mut self) {
        self.dirty.clear();
        (self.pending, self.dirty_since) = (None, None);
    }

    /// Returns what a flush would store besides the data, or `None` if the file has no unstored changes.
    pub(super) fn buffered_attributes(&self) -> Option<BufferedAttributes> {
        self.changes().is_unstored.then(|| BufferedAttributes {
            mtime: self.local_mtime,
            keeps_suid_sgid: !self.clear_suid_sgid,
            pending: self.pending.as_ref().map(PendingChanges::to_send),
            owner: if let [user] = self.writers[..] { user } else { None },
        })
    }

    /// Returns the unstored changes, if there are any.
    pub(crate) fn buffered(&self) -> Option<BufferedFile> {
        let attributes = self.buffered_attributes()?;
        Some(BufferedFile { writes: self.dirty.owed(), attributes, writers: self.writers.clone() })
    }

    /// Prepares the flush of a predecessor's data. The attribute changes follow the last part of the data.
    pub(crate) fn restore_attributes(&mut self, buffered: BufferedAttributes, is_last_part: bool) {
        (self.local_mtime, self.clear_suid_sgid) = (buffered.mtime, !buffered.keeps_suid_sgid);
        self.pending = buffered.pending.filter(|_| is_last_part).map(PendingChanges::sent_as);
    }

    /// Returns what the end of the session would cost the applications that have the file open.
    pub(crate) fn changes(&self) -> Changes {
        let is_unstored = self.dirty.owed_bytes() > 0 || self.pending.is_some();
        // Under the exclusive lease, the claim protects the pages that are current.
        let pages =
            self.pages.oldest_version().filter(|_| !self.exclusive_lease.owns_memory() || self.pages.has_outdated());
        Changes { is_unstored, failures: self.failures, pages }
    }

    /// Returns what a successor needs of a file that has no unstored changes and no exclusive lease.
    pub(crate) fn save(&self, inode: InodeId) -> SavedFile {
        let failure = |error| match error {
            ClientError::Fs(error) => Failure::Fs(error),
            ClientError::SessionFenced { session } => Failure::SessionFenced(session),
            ClientError::Refused { reason } => Failure::Refused(reason),
            other => Failure::Other(other.to_string()),
        };
        SavedFile {
            inode,
            registrations: self.registrations.map(|of_mode| (of_mode.registered, of_mode.may_be_registered)),
            known: self.known,
            discarded: self.discarded,
            failures: self.failures,
            last_failure: self.last_failure.clone().map(failure),
            pages: None,
        }
    }

    /// Reverses [`Self::save`].
    pub(crate) fn restore(&mut self, saved: SavedFile) {
        for (of_mode, flags) in self.registrations.iter_mut().zip(saved.registrations) {
            (of_mode.registered, of_mode.may_be_registered) = flags;
        }
        (self.known, self.discarded, self.failures) = (saved.known, saved.discarded, saved.failures);
        self.noted_failures = saved.failures;
        self.compare_pages();
        self.last_failure = saved.last_failure.map(|failure| match failure {
            Failure::Fs(error) => ClientError::Fs(error),
            Failure::SessionFenced(session) => ClientError::SessionFenced { session },
            Failure::Refused(reason) => ClientError::Refused { reason },
            Failure::Other(reason) => ClientError::Protocol { reason },
        });
    }

    /// Returns the registration for an open mode.
    pub fn registration(&mut self, mode: OpenMode) -> &mut Registration {
        &mut self.registrations[mode_index(mode)]
    }

    /// Returns whether applications on this client have the file open or are opening it.
    pub fn is_open(&self) -> bool {
        self.registrations.iter().any(|registration| registration.references > 0)
    }

    /// Returns whether the file has no references, no registrations and no buffered changes.
    pub fn is_idle(&self) -> bool {
        self.is_clean() && self.registrations.iter().all(|r| r.references == 0 && !r.needs_release())
    }
}

impl Interruptible for FileInner {
    /// Records a failure and marks the cached state as stale, because data may have been lost.
    fn interrupted(&mut self) {
        self.extents = ExtentMap::default();
        self.mark_stale();
        let reason =
            "a bug in the client interrupted a change to the file; see the client's log for details".to_owned();
        self.record_failure(ClientError::Protocol { reason });
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::clock::SystemClock;
    use cairn_proto::protocol::metadata::NodeKind;

    use super::*;
    use crate::samples::attributes_at;

    fn new_file() -> FileState {
        FileState::new(InodeId(7), Arc::new(LeaseClock::new(Arc::new(SystemClock))))
    }

    fn attributes(version: u64, ctime: i64) -> Attributes {
        let time = |seconds| Timestamp { seconds, nanos: 0 };
        let file = attributes_at(InodeId(7), NodeKind::File, time(1));
        Attributes {
            mode: 0o644,
            size: 10,
            allocated: 10,
            data_version: DataVersion(version),
            ctime: time(ctime),
            ..file
        }
    }

    #[test]
    fn a_change_that_a_panic_interrupts_is_a_failure_of_the_file() {
        let file = Arc::new(new_file());
        let changing = file.clone();
        let panicked = std::thread::spawn(move || {
            let inner = changing.lock();
            assert!(inner.failures > 0, "a defect");
        });
        assert!(panicked.join().is_err());
        let inner = file.lock();
        assert_eq!((inner.failures, inner.last_failure.is_some(), inner.stale_marks()), (1, true, 1));
    }

    #[test]
    fn after_a_local_mutation_only_answers_to_later_queries_are_certain() {
        let file = new_file();
        file.lock().merge(attributes(1, 10));
        assert!(file.lock().certain().is_some());
        file.lock().mark_stale();
        file.lock().merge(attributes(1, 10));
        assert_eq!(file.lock().certain(), None, "an answer to a query of before the change");
        file.lock().merge(attributes(2, 11));
        assert_eq!(file.lock().certain(), None, "a commit of before the change, answered after it");

        let opening = new_file();
        let before = opening.lock().stale_marks();
        opening.lock().mark_stale();
        opening.lock().merge(attributes(1, 10));
        assert_eq!(opening.lock().certain(), None, "the open may have been carried out before the change");
        opening.observe_answer(attributes(1, 10), before);
        assert_eq!(opening.lock().certain(), None, "queried before it");
        let after = opening.lock().stale_marks();
        opening.observe_answer(attributes(1, 10), after);
        assert!(opening.lock().certain().is_some());
    }

    #[test]
    fn newer_bytes_do_not_make_the_other_attributes_newer() {
        let file = new_file();
        file.lock().merge(attributes(1, 10));
        file.lock().saw_bytes(DataVersion(3), 99);
        let shown = file.observe(Attributes { mode: 0o600, ..attributes(2, 20) });
        assert_eq!((shown.mode, shown.size, shown.data_version), (0o600, 99, DataVersion(3)));
        let shown = file.observe(Attributes { size: 50, ..attributes(4, 30) });
        assert_eq!((shown.mode, shown.size, shown.data_version), (0o644, 50, DataVersion(4)));
    }
}
