//! Recovers from the loss of a session or a crash of the client (`docs/design/acknowledged-changes.md`). A new
//! `Filesystem` takes over the applications' handles. It normally runs on the same session in a new epoch, and then
//! stores the buffered changes and restores the locks. If the cluster does not allow that, it runs on a new session,
//! and the buffered changes and the locks are lost.
//!
//! - An open file stays usable. If written data was lost, each handle reports the loss once.
//! - The handles of a file that has lost its locks, or that no longer exists, fail with ESTALE. Another client may have
//!   locked the file without the application's knowledge. A lost exclusive lock also stops its user's other changes,
//!   unless its file is deleted and no other client has used the lock.
//! - A directory listing continues from its previous position.
//!
//! The kernel's cached pages of the transferred files may be stale, so they are dropped. Pages that were modified
//! through memory mappings are stored only if a claim or their data version shows that no other client has changed the
//! file. Such a writeback contains whole pages, so its stale bytes would overwrite the newer writes.
//!
//! After a planned handover, the successor continues the same session in the same epoch, and nothing is buffered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::{DataVersion, InodeId, LeaseGeneration, RequestId};
use cairn_proto::limits::SHARED_LEASE;
use cairn_proto::protocol::FsError;
use cairn_runtime::boxed;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc::UnboundedReceiver;

use super::Filesystem;
use super::handover::holdings::Holdings;
pub use super::handover::replay::{has_abandoned_changes, save_abandoned_changes};
use super::handover::{inventory, lost_locks, replay, resumption};
use crate::backend::Backend;
use crate::cluster::{ClientError, ClientEvent};
use crate::handover::{Barrier, Entry, Journal, Record, Remains, SavedHandle, SavedLocks, Subject};
use crate::lease::KernelCached;
use crate::loss_reports::{Refused, refused_losses};
use crate::open_files::{FileHandle, OpenReference};
use crate::settings::MountSettings;
use crate::snapshots::SnapshotTree;

/// The number of files that are recovered concurrently.
const FILES_AT_ONCE: usize = 64;
/// The delay before the recovery of a file is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The entries that the kernel may still have cached from the previous session or the previous process.
#[derive(Debug, Default)]
pub struct KernelLeftovers {
    cached: Vec<(InodeId, KernelCached)>,
    /// The files with pages from this session that may be stale. Modified pages are still written back.
    pages: Vec<InodeId>,
    is_resumed: bool,
}

/// A file that was open or locked when the previous `Filesystem` ended.
#[derive(Default)]
struct FormerFile {
    handles: Vec<(u64, FileHandle)>,
    locks: Vec<SavedLocks>,
    /// Whether an application held or was requesting a lock.
    was_locked: bool,
    /// The oldest data version that a modified page can show, unless a claim protects the pages.
    pages: Option<DataVersion>,
}

/// What has become of a [`FormerFile`].
enum Fate {
    Usable,
    Gone,
    LostLocks,
}

impl Filesystem {
    /// Returns whether the cluster has ended the session of this `Filesystem`. After the session has ended, every call
    /// fails.
    pub fn has_lost_its_session(&self) -> bool {
        self.shared.backend.has_session_ended()
    }

    /// Returns whether the session may have ended, in which case a call would fail.
    pub fn may_have_lost_its_session(&self) -> bool {
        self.has_lost_its_session() || self.shared.leases.clock().is_session_uncertain()
    }

    /// Returns what a successor needs in order to resume the session of this `Filesystem`.
    pub fn remains(&self) -> Remains {
        inventory::remains(self)
    }

    /// Takes over the open handles and the buffered changes of `lost`, which is the previous `Filesystem` whose session
    /// has ended. The handles keep the numbers that the kernel knows. Afterwards this `Filesystem` may serve requests,
    /// and the caller must [invalidate the kernel's remaining cache entries](Self::drop_leftovers).
    ///
    /// # Errors
    /// Fails if the session has ended again. Another successor can then inherit from `lost`.
    pub async fn inherit(&self, lost: &Self) -> Result<KernelLeftovers, ClientError> {
        let buffered = self.unstored.take_from(&lost.unstored).await;
        let leftovers = self.take_over(&Remains { buffered, ..lost.remains() }).await?;
        let cached = lost.shared.leases.lock().adopt(LeaseGeneration(0), lost.shared.leases.time().now);
        Ok(KernelLeftovers { cached, ..leftovers })
    }

    /// Works like [`Self::inherit`], for a client that has died. This ends the dead client's leases, so all TTLs that
    /// the kernel has received from that client must have expired.
    pub async fn recover(&self, remains: &Remains, snapshots: &SnapshotTree) -> Result<KernelLeftovers, ClientError> {
        let leftovers = self.take_over(remains).await?;
        snapshots.restore(&remains.snapshots);
        // The kernel also has pages of the files that were not transferred, and no other process knows which.
        let gone = remains.tables.handles.iter().filter(|handle| self.handles.handle(handle.number).is_err());
        gone.for_each(|handle| self.cache.pages().inherits(handle.inode));
        // Access control lists have no TTL, and the kernel enforces them for open directories without a request.
        let acls = KernelCached { acls: true, ..KernelCached::default() };
        let cached = remains.tables.directories.iter().map(|directory| (directory.inode, acls)).collect();
        Ok(KernelLeftovers { cached, ..leftovers })
    }

    /// Takes over what only the journal has after a planned handover: the losses that are not reported or not saved, and
    /// the users of the handles.
    pub fn inherit_losses(&self, journal: &Journal) {
        let losses = &self.shared.files.losses;
        for entry in journal.known_entries() {
            match entry {
                Entry::Lost(inode) => losses.restore([inode]),
                Entry::Barrier(barrier) => losses.barriers.raise([barrier]),
                Entry::Changes(inode, changes) => {
                    self.shared.files.get(inode).iter().for_each(|file| file.lock().failures.clear_to(changes.cleared));
                }
                Entry::Handle(saved) => self.handles.handle(saved.number).iter().for_each(|it| it.set_user(saved.user)),
                _ => {}
            }
        }
        if let Ok(buffered) = journal.buffered() {
            cairn_runtime::task::spawn(self.save_refused(buffered.refused));
        }
    }

    fn save_refused(&self, refused: Refused) -> impl Future<Output = ()> + Send + use<> {
        let reason = "the data was lost earlier, and the client had not saved it yet";
        self.shared.report_losses(reason.to_owned(), refused_losses(refused))
    }

    /// Continues the session of a client that was [suspended](Self::suspend). The backend must have resumed the same
    /// record. The `Filesystem` may serve requests, but handles no recalls until [`Self::drop_leftovers`] is called.
    #[boxed]
    pub async fn resume(
        backend: Arc<dyn Backend>,
        settings: MountSettings,
        events: UnboundedReceiver<ClientEvent>,
        record: Record,
        snapshots: &SnapshotTree,
    ) -> (Arc<Self>, KernelLeftovers) {
        let core = Self::assemble(backend, settings, events, true);
        snapshots.restore(&record.snapshots);
        let pages = resumption::restore(&core, record).await;
        let (files, session) = (core.handles.open_handles(), core.shared.backend.session());
        tracing::info!(files, %session, "continuing the previous client's session");
        (core, KernelLeftovers { cached: Vec::new(), pages, is_resumed: true })
    }

    /// Stores or gives up the buffered changes of a predecessor, and then opens its files and directories again.
    #[boxed]
    async fn take_over(&self, remains: &Remains) -> Result<KernelLeftovers, ClientError> {
        let is_resumed = self.shared.backend.metadata().is_resumed();
        if !is_resumed {
            self.shared.backend.metadata().close_predecessor(remains.session).await?;
            self.first_leases().await;
        }
        let mut files = self.former_files(remains);
        self.save_refused(remains.buffered.refused.clone()).await;
        let (lost_operations, holdings) = match is_resumed {
            true => (replay::store(self, remains).await?, Some(Holdings::fetch(self).await?)),
            false => (replay::give_up(self, remains).await, None),
        };
        if !lost_operations.is_empty() {
            self.fail_overtaken_writers(&files, holdings.as_ref());
        }
        let affected = self.shared.files.losses.record_operations(lost_operations.iter());
        let listings = remains.tables.directories.iter().filter(|open| affected.contains(&open.inode));
        let listings = listings.map(|open| Barrier { subject: Subject::DirectoryHandle(open.number), user: None });
        self.shared.files.losses.barriers.raise(listings);
        let lost_names = lost_operations.into_iter().filter_map(|lost| replay::assigned_name(lost.mutation));
        self.shared.files.losses.record_names(lost_names.chain(remains.buffered.lost_names.iter().cloned()));
        let _registrations = holdings.as_ref().map(|holdings| holdings.adopt_registrations(self));
        for inode in holdings.iter().flat_map(Holdings::locked) {
            files.entry(inode).or_default();
        }
        let inherited: Vec<_> =
            files.into_iter().map(|(inode, file)| self.inherit_file(holdings.as_ref(), inode, file)).collect();
        let fates: Vec<(InodeId, Fate)> = stream::iter(inherited).buffer_unordered(FILES_AT_ONCE).try_collect().await?;
        let with = |is_wanted: fn(&Fate) -> bool| {
            fates.iter().filter(move |(_, fate)| is_wanted(fate)).map(|(inode, _)| *inode)
        };
        let usable: BTreeSet<InodeId> = with(|fate| matches!(fate, Fate::Usable)).collect();
        let unusable = with(|fate| !matches!(fate, Fate::Usable)).collect();
        let taken: BTreeSet<InodeId> = with(|fate| matches!(fate, Fate::LostLocks)).collect();
        // The former holder's mappings would otherwise keep showing and accepting data.
        taken.iter().for_each(|inode| self.cache.pages().inherits(*inode));
        lost_locks::record(self, remains, &unusable, taken).await?;
        self.handles.table().continue_at(remains.tables.next_handle);
        self.directories.restore(&remains.tables);
        if let Some(journal) = remains.progress.journal.detach() {
            inventory::keep_journal(self, &journal);
        }
        // If the session ends again from now on, this `Filesystem` is the one that a successor inherits from.
        if let Some(holdings) = &holdings
            && let Err(error) = holdings.release(self).await
        {
            tracing::warn!(%error, "cannot release the exclusive leases of the previous epoch");
        }
        self.locks.release_closed();
        // The release fails only if the session has ended, and then no lookup is sent and no call is served.
        replay::mark_files_in_their_place(self).await;
        let (session, gone) = (self.shared.backend.session(), fates.len() - usable.len());
        let what = if is_resumed { "continuing the session in a new epoch" } else { "continuing with a new session" };
        tracing::info!(files = usable.len(), gone, %session, "{what}");
        let pages = usable.into_iter().filter(|inode| !self.cache.pages().has_inherited(*inode)).collect();
        Ok(KernelLeftovers { cached: Vec::new(), pages, is_resumed })
    }

    /// Makes the open descriptors of a file report a failure if the file is open for updates, and another client may
    /// have changed it. The lost operations may have completed a change to the file, which the other client has then
    /// undone. For example, SQLite commits by removing its journal, and would continue with its cached pages.
    fn fail_overtaken_writers(&self, files: &BTreeMap<InodeId, FormerFile>, holdings: Option<&Holdings>) {
        for (inode, former) in files {
            let writer = former.handles.iter().find(|(_, handle)| handle.writable && !handle.opened_to_append());
            if let Some((_, handle)) = writer
                && holdings.is_none_or(|holdings| holdings.is_broken(*inode))
            {
                handle.file().lock().failures.inherit(FsError::Conflict.into());
                self.shared.files.note_changes(handle.file());
            }
        }
    }

    /// Recreates the handles of a predecessor, without serving them yet, and takes over its unreported losses.
    fn former_files(&self, remains: &Remains) -> BTreeMap<InodeId, FormerFile> {
        let mut files: BTreeMap<InodeId, FormerFile> = BTreeMap::new();
        let failures: BTreeMap<InodeId, (u64, u64)> =
            remains.changes.iter().map(|(id, changes)| (*id, (changes.failures, changes.cleared))).collect();
        let error = ClientError::SessionEnded { session: remains.session.id };
        for saved in &remains.tables.handles {
            // All earlier failures of a file become one failure, which a handle has either reported or not.
            let (before, cleared) = failures.get(&saved.inode).copied().unwrap_or_default();
            let reported_failures = u64::from(before > 0 && saved.reported_failures >= before);
            let handle = FileHandle::restore(&self.shared.files, &SavedHandle { reported_failures, ..*saved });
            let file = files.entry(saved.inode).or_default();
            if before > 0 && file.handles.is_empty() {
                handle.file().lock().failures.inherit(error.clone());
                if cleared == before {
                    handle.file().lock().failures.clear();
                }
                self.shared.files.note_changes(handle.file());
            }
            file.handles.push((saved.number, handle));
        }
        for (inode, changes) in &remains.changes {
            files.entry(*inode).and_modify(|file| file.pages = changes.pages);
        }
        for inode in &remains.locked {
            files.entry(*inode).and_modify(|file| file.was_locked = true);
        }
        for locks in remains.buffered.locks.values() {
            files.entry(locks.inode).and_modify(|file| file.locks.push(locks.clone()));
        }
        self.shared.files.losses.restore(remains.losses.iter().copied());
        self.shared.files.losses.barriers.raise(remains.barriers.iter().copied());
        if !remains.buffered.returned.is_empty() {
            self.shared.files.record_loss(remains.buffered.returned.iter().copied(), &error);
        }
        let unstored = remains.changes.iter().filter(|(_, changes)| changes.is_unstored).map(|(inode, _)| *inode);
        let missing: Vec<InodeId> = unstored.filter(|inode| !remains.buffered.files.contains_key(inode)).collect();
        for inode in &missing {
            tracing::error!(%inode, "the previous client died before it had stored the last changes to a file");
        }
        if !missing.is_empty() {
            missing.iter().for_each(|inode| self.shared.files.losses.stop_names(*inode, &[None]));
            self.shared.files.record_loss(missing, &error);
        }
        files
    }

    /// Waits until the new session has leases. This wait comes before any open file is transferred. Without the wait,
    /// adopting the first lease epoch would invalidate the kernel's pages of the transferred files. The invalidation
    /// could block on pages that are locked by calls that are themselves waiting for the recovery.
    async fn first_leases(&self) {
        let has_some = async {
            while !self.shared.leases.time().shared_valid() && !self.has_lost_its_session() {
                tokio::time::sleep(RETRY_DELAY / 10).await;
            }
        };
        // Recovery continues even if the cluster issues no leases in time.
        let _ = tokio::time::timeout(2 * SHARED_LEASE, has_some).await;
    }

    /// Transfers the handles and the locks of one file. `holdings` is `None` in a new session.
    async fn inherit_file(
        &self,
        holdings: Option<&Holdings>,
        inode: InodeId,
        FormerFile { handles, locks, was_locked, pages }: FormerFile,
    ) -> Result<(InodeId, Fate), ClientError> {
        if holdings.is_none() && was_locked {
            return Ok((inode, Fate::LostLocks));
        }
        let mut is_accessible = true;
        for (_, handle) in &handles {
            // Until a resumed session confirms its lease epoch, the leader keeps every deleted file for it, so a reader
            // needs no registration. The confirmation then obtains leases on all open files at once.
            let is_registered = handle.file().lock().registration(handle.mode()).is_registered();
            let is_like_reader = !handle.writable || (handle.reference().counts_as_reader() && !was_locked);
            let is_protected = holdings.is_some() && is_like_reader && !self.shared.settings.grant.is_subdirectory;
            is_accessible =
                is_accessible && (is_registered || is_protected || self.keep_inherited(handle.reference()).await?);
        }
        if let Some(holdings) = holdings {
            let wanted = if is_accessible { &locks[..] } else { &[] };
            let Some(mut restored) = holdings.restore_locks(self, inode, wanted).await? else {
                return Ok((inode, Fate::LostLocks));
            };
            for locks in &mut restored {
                locks.handles.retain(|number| handles.iter().any(|(open, _)| open == number));
            }
            self.shared.locks.restore(restored, 0);
        }
        if !is_accessible || handles.is_empty() {
            return Ok((inode, Fate::Gone));
        }
        let may_be_mapped = handles.iter().any(|(_, handle)| handle.writable);
        let pages = pages.filter(|_| holdings.is_some_and(|holdings| !holdings.is_broken(inode)));
        if let Some(version) = pages {
            handles[0].1.file().lock().inherit_pages(version);
        }
        match pages.is_some() || holdings.is_some_and(|holdings| !may_be_mapped || holdings.covers_mapping(inode)) {
            true => self.cache.pages().fills_unleased(inode),
            false => self.cache.pages().inherits(inode),
        }
        for (number, handle) in handles {
            self.handles.table().insert_as(number, Arc::new(handle));
        }
        Ok((inode, Fate::Usable))
    }

    /// Opens a file again in the new session. Returns whether the file still exists and is accessible.
    async fn keep_inherited(&self, reference: &OpenReference) -> Result<bool, ClientError> {
        loop {
            match self.registrations.keep_open(RequestId::random(), reference).await {
                Ok(_) => return Ok(true),
                // The open can be refused because the new session has a different grant (access rule), or because the
                // file was moved out of the granted directory.
                Err(error @ (ClientError::Fs(_) | ClientError::Refused { .. })) => {
                    tracing::info!(
                        inode = %reference.file().inode, %error,
                        "an open file is no longer accessible in the new session"
                    );
                    return Ok(false);
                }
                Err(error) if self.has_lost_its_session() => return Err(error),
                Err(error) => tracing::warn!(%error, "cannot reopen a file in the new session yet; retrying"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Releases the handles that applications closed during the recovery. These handles are no longer in `lost`.
    pub fn release_what_was_closed(&self, lost: &Self) {
        let was_stale = |handle| lost.shared.files.losses.barriers.any_lock(|lock, _| lock.handle == handle);
        self.shared
            .files
            .losses
            .barriers
            .end_locks(|it| lost.handles.handle(it.handle).is_err() && !was_stale(it.handle));
        for (number, _) in self.handles.table().all() {
            if lost.handles.table().get(number).is_err() {
                self.handles.release(number);
            }
        }
        for (number, _) in self.directories.table().all() {
            if lost.directories.table().get(number).is_err() {
                self.directories.release_directory(number);
            }
        }
    }

    /// Invalidates what the kernel has cached from the previous session. The invalidation may have to wait for calls by
    /// applications, so this `Filesystem` must already be serving requests.
    #[boxed]
    pub async fn drop_leftovers(&self, leftovers: KernelLeftovers) {
        self.shared.files.losses.barriers.announce();
        if leftovers.is_resumed {
            self.recalls.begin_after_handover();
        }
        self.cache.invalidate_kernel_caches(&leftovers.cached).await;
        let recall = |inode| self.cache.pages().recall_pages(inode, false);
        stream::iter(leftovers.pages).for_each_concurrent(FILES_AT_ONCE, recall).await;
        let files = stream::iter(self.cache.pages().inherited());
        let dropped = files.for_each_concurrent(FILES_AT_ONCE, |inode| async move {
            let dropped = self.cache.pages().when_dropped(inode);
            self.shared.kernel().invalidate_pages(inode).await;
            dropped();
            self.cache.pages().dropped_inherited(inode);
        });
        dropped.await;
    }
}
