//! One file on this mount: attributes as known, dirty bytes over them, extents of one version,
//! registrations with the cluster, failures to report. Shared by all handles of the inode.

use std::sync::Arc;

use bytes::Bytes;
use cairn_common::client::ClientError;
use cairn_common::clock::Timestamp;
use cairn_common::ids::{DataVersion, InodeId, PoolId};
use cairn_common::mode;
use cairn_common::protocol::metadata::{Attributes, OpenMode};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::file_guard::{FileGuard, Interruptible};
use crate::lease::ExclusiveLease;
use crate::open_files::PendingChanges;
use crate::open_files::dirty_map::DirtyMap;
use crate::open_files::extent_map::ExtentMap;

/// How an access time that a read has changed gets to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessIsSent {
    /// In place of one that a program has set, and that is still in memory.
    WithPendingChanges,
    /// With those of other reads.
    ByItself,
}

/// A file.
#[derive(Debug)]
pub struct FileState {
    /// Its inode.
    pub inode: InodeId,
    /// Held while a program's change of size or bytes is under way, until its answer is definite, so
    /// that later ones come later. Taken before `changing`. Not held for flushes that another mount
    /// waits for: two mounts that truncate one file would wait for each other.
    pub ordering: tokio::sync::Mutex<()>,
    /// Held while buffered bytes are committed, until the answer is definite: one commit at a time. A recall waits for
    /// it, so its holder must not wait for another client or for an unreserved request slot.
    pub changing: tokio::sync::Mutex<()>,
    /// Held while a registration or the exclusive lease is requested or given back.
    pub registering: Arc<tokio::sync::Mutex<()>>,
    /// Notified when the exclusive lease has ended: writes that waited for that go on.
    pub exclusive_ended: Notify,
    /// The pool for new blocks, and when the leader said so. Held while it is asked.
    pub pool: tokio::sync::Mutex<Option<(PoolId, Instant)>>,
    inner: Mutex<FileInner>,
}

/// The part of a file's state that changes under its lock. No lock is taken and nothing waits while
/// it is held.
#[derive(Debug)]
pub struct FileInner {
    /// Newest attributes seen, all of one answer.
    pub known: Option<Attributes>,
    /// Bytes newer than those, seen without the attributes that go with them: their version, and the
    /// file's length with them.
    newer_bytes: Option<(DataVersion, u64)>,
    /// A local mutation has changed them, and its answer did not bring the new ones.
    stale: bool,
    /// How often that has happened.
    stale_marks: u64,
    /// Bytes that are not committed.
    pub dirty: DirtyMap,
    /// Its last name is gone, and with it bytes that were not committed: what programs saw last.
    pub discarded: Option<Attributes>,
    /// Attributes that a program has set under the exclusive lease; sent behind the dirty bytes.
    pub pending: Option<PendingChanges>,
    /// The exclusive lease: whether `dirty` may wait, and programs be answered from all this.
    pub exclusive_lease: ExclusiveLease,
    /// When programs have read it, and attributes of before do not show it.
    accessed: Option<Timestamp>,
    /// When the oldest of them was written.
    pub dirty_since: Option<Instant>,
    /// When the last block of them was begun, if it has only been appended to since.
    pub last_block_since: Option<Instant>,
    /// When the newest of them was written, as programs see it. None: before a program set the modification
    /// time, and the cluster knows that.
    pub local_mtime: Option<Timestamp>,
    /// Some of `dirty` was written by somebody who takes suid and sgid away. Means nothing without `dirty`.
    pub clear_suid_sgid: bool,
    /// The directory in which this mount has made it.
    pub made_in: Option<InodeId>,
    /// Extents as of one data version.
    pub extents: ExtentMap,
    /// Whether a background task of the write path is at work on this file.
    pub flushing: bool,
    /// An unbuffered write is in flight. Nothing is buffered meanwhile, because a recall would store it first.
    pub is_writing_directly: bool,
    /// Failures that lost data, counted; each handle reports what it has not reported.
    pub failures: u64,
    /// The newest of them.
    pub last_failure: Option<ClientError>,
    /// `security.capability` is known not to exist, while the exclusive lease is held: another mount that sets it
    /// recalls the lease first. The kernel requests it before the first write after it got attributes.
    pub no_capability: bool,
    /// Counts how often that was marked stale.
    pub capability_epoch: u64,
    /// For reading and for writing.
    pub registrations: [Registration; 2],
}

/// How a file is registered with the cluster in one mode.
#[derive(Clone, Copy, Debug, Default)]
pub struct Registration {
    /// The cluster knows of it.
    pub registered: bool,
    /// Users: handles and opens under way.
    pub references: u32,
    /// The releaser has it on its list.
    pub queued: bool,
    /// When the last user went.
    pub idle_since: Option<Instant>,
}

/// Index of a mode in [`FileInner::registrations`].
pub fn mode_index(mode: OpenMode) -> usize {
    match mode {
        OpenMode::Read => 0,
        OpenMode::Write => 1,
    }
}

impl FileState {
    /// A file of which nothing is known.
    pub fn new(inode: InodeId) -> Self {
        Self {
            inode,
            ordering: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            registering: Arc::default(),
            exclusive_ended: Notify::new(),
            pool: tokio::sync::Mutex::default(),
            inner: Mutex::new(FileInner {
                known: None,
                newer_bytes: None,
                stale: false,
                stale_marks: 0,
                dirty: DirtyMap::default(),
                discarded: None,
                made_in: None,
                pending: None,
                exclusive_lease: ExclusiveLease::default(),
                accessed: None,
                dirty_since: None,
                last_block_since: None,
                local_mtime: None,
                clear_suid_sgid: false,
                extents: ExtentMap::default(),
                flushing: false,
                is_writing_directly: false,
                failures: 0,
                last_failure: None,
                no_capability: false,
                capability_epoch: 0,
                registrations: [Registration::default(); 2],
            }),
        }
    }

    /// Its changing part.
    pub fn lock(&self) -> FileGuard<'_, FileInner> {
        FileGuard::new(self.inner.lock())
    }

    /// Takes in attributes from the cluster; answers what programs are to see.
    pub fn observe(&self, fresh: Attributes) -> Attributes {
        let mut inner = self.lock();
        inner.merge(fresh);
        inner.shown(fresh)
    }

    /// The same of an answer to a query that was sent when they had been marked stale so often.
    pub fn observe_answer(&self, fresh: Attributes, stale_marks: u64) -> Attributes {
        let mut inner = self.lock();
        inner.merge(fresh);
        if inner.stale_marks == stale_marks {
            inner.stale = false;
        }
        inner.shown(fresh)
    }

    /// Whether bytes or times wait to be committed.
    pub fn is_dirty(&self) -> bool {
        !self.lock().is_clean()
    }

    /// Whether programs on this mount have it open, or are opening it.
    pub fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Until the exclusive lease is not on its way out. Answers whether that took waiting.
    pub async fn wait_while_ending(&self) -> bool {
        let mut waited = false;
        loop {
            let ended = self.exclusive_ended.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if !self.lock().exclusive_lease.is_ending() {
                return waited;
            }
            waited = true;
            ended.await;
        }
    }
}

impl FileInner {
    /// Keeps the newer of what is known and `fresh`: an answer may have been overtaken by a commit.
    pub fn merge(&mut self, fresh: Attributes) {
        let order = |attributes: &Attributes| (attributes.data_version, attributes.ctime);
        let known = self.known.as_ref().map(order);
        if known.is_none_or(|known| known <= order(&fresh)) {
            // They stay stale: this may have been carried out before the mutation that made them so, and only its
            // answer have come later.
            self.known = Some(fresh);
            self.newer_bytes = self.newer_bytes.filter(|(version, _)| *version > fresh.data_version);
        }
    }

    /// A local mutation has changed the attributes, and its answer did not bring the new ones.
    pub fn mark_stale(&mut self) {
        self.stale = true;
        self.stale_marks += 1;
    }

    /// Whether `security.capability` is known not to exist. Holds only under the exclusive lease.
    pub fn is_without_capability(&mut self) -> bool {
        self.no_capability |= self.certain().is_some_and(|known| !known.xattrs.may_have(mode::CAPABILITY_XATTR));
        self.no_capability
    }

    /// From now on somebody may have set it.
    pub fn mark_capability_stale(&mut self) {
        self.no_capability = false;
        self.capability_epoch += 1;
    }

    /// What is known, if nothing newer than it can be.
    pub fn certain(&self) -> Option<Attributes> {
        self.known.filter(|_| !self.stale)
    }

    /// How often the attributes were marked stale.
    pub fn stale_marks(&self) -> u64 {
        self.stale_marks
    }

    /// The file has bytes of this version now, and this length with them.
    pub fn saw_bytes(&mut self, version: DataVersion, size: u64) {
        if self.version().is_some_and(|seen| seen < version) {
            self.newer_bytes = Some((version, size));
        }
    }

    /// Version of the newest bytes seen.
    pub fn version(&self) -> Option<DataVersion> {
        let newer = self.newer_bytes.map(|(version, _)| version);
        newer.or_else(|| self.known.map(|known| known.data_version))
    }

    /// Length as the cluster has it.
    pub fn remote_size(&self) -> u64 {
        let newer = self.newer_bytes.map(|(_, size)| size);
        newer.or_else(|| self.known.map(|known| known.size)).unwrap_or(0)
    }

    /// Length with the dirty bytes.
    pub fn size(&self) -> u64 {
        self.remote_size().max(self.dirty.end().unwrap_or(0))
    }

    /// Length that programs see.
    pub fn shown_size(&self) -> u64 {
        if self.exclusive_lease.owns_memory() { self.size() } else { self.remote_size() }
    }

    /// The dirty bytes that programs see within `[from, to)`. Without the exclusive lease there are none:
    /// a write is nobody's business before it is committed, or a program here would see it and one on
    /// another mount, later, would not.
    pub fn shown_bytes(&self, from: u64, to: u64) -> Vec<(u64, Bytes)> {
        if self.exclusive_lease.owns_memory() { self.dirty.snapshot(from, to) } else { Vec::new() }
    }

    /// Whether a write of this length may be buffered as far as the state of the file is concerned.
    pub fn has_room(&self, bytes: usize) -> bool {
        !self.is_writing_directly && self.dirty.has_room(bytes)
    }

    /// Nothing waits to be committed.
    pub fn is_clean(&self) -> bool {
        self.dirty.is_empty() && self.pending.is_none()
    }

    /// Attributes with what programs see of the dirty bytes; `fallback` if nothing is known.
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

    /// A program reads it. Answers how the new access time gets to the cluster, if that changes it.
    pub fn accessed(&mut self, at: Timestamp) -> Option<AccessIsSent> {
        let known = self.known.filter(|known| self.shown(*known).access_is_due(at))?;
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

    /// A program has set the access time: reads of before do not show any more.
    pub fn access_time_is_set(&mut self) {
        self.accessed = None;
    }

    /// Bytes were lost.
    pub fn record_failure(&mut self, error: ClientError) {
        self.failures += 1;
        self.last_failure = Some(error);
    }

    /// The registration of a mode.
    pub fn registration(&mut self, mode: OpenMode) -> &mut Registration {
        &mut self.registrations[mode_index(mode)]
    }

    /// Whether programs on this mount have it open, or are opening it.
    pub fn is_open(&self) -> bool {
        self.registrations.iter().any(|registration| registration.references > 0)
    }

    /// Nobody uses the file, nothing waits in it.
    pub fn is_idle(&self) -> bool {
        self.is_clean() && self.registrations.iter().all(|r| r.references == 0 && !r.registered)
    }
}

impl Interruptible for FileInner {
    /// Bytes may be lost, and nothing that is known is certain.
    fn interrupted(&mut self) {
        self.extents = ExtentMap::default();
        self.mark_stale();
        let reason = "a defect of the mount has interrupted a change of the file; the log says where".to_owned();
        self.record_failure(ClientError::Protocol { reason });
    }
}

#[cfg(test)]
mod tests {
    use cairn_common::protocol::metadata::{NodeKind, XattrPresence};

    use super::*;

    fn attributes(version: u64, ctime: i64) -> Attributes {
        let time = |seconds| Timestamp { seconds, nanos: 0 };
        Attributes {
            inode: InodeId(7),
            kind: NodeKind::File,
            mode: 0o644,
            links: 1,
            uid: 0,
            gid: 0,
            device: 0,
            size: 10,
            allocated: 10,
            data_version: DataVersion(version),
            xattrs: XattrPresence::default(),
            atime: time(1),
            mtime: time(1),
            ctime: time(ctime),
            btime: time(1),
        }
    }

    #[test]
    fn a_change_that_a_panic_interrupts_is_a_failure_of_the_file() {
        let file = Arc::new(FileState::new(InodeId(7)));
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
        let file = FileState::new(InodeId(7));
        file.lock().merge(attributes(1, 10));
        assert!(file.lock().certain().is_some());
        file.lock().mark_stale();
        file.lock().merge(attributes(1, 10));
        assert_eq!(file.lock().certain(), None, "an answer to a query of before the change");
        file.lock().merge(attributes(2, 11));
        assert_eq!(file.lock().certain(), None, "a commit of before the change, answered after it");

        let opening = FileState::new(InodeId(7));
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
        let file = FileState::new(InodeId(7));
        file.lock().merge(attributes(1, 10));
        file.lock().saw_bytes(DataVersion(3), 99);
        let shown = file.observe(Attributes { mode: 0o600, ..attributes(2, 20) });
        assert_eq!((shown.mode, shown.size, shown.data_version), (0o600, 99, DataVersion(3)));
        let shown = file.observe(Attributes { size: 50, ..attributes(4, 30) });
        assert_eq!((shown.mode, shown.size, shown.data_version), (0o644, 50, DataVersion(4)));
    }
}
