//! Stores a small new file in one batch. While its create is unsent, its buffered data and attributes can move into the
//! log as its *contents*, because they cannot fail unless the create does. If the release joins that batch too, the
//! metadata servers never write the file's registration and lease.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::charge;
use cairn_proto::extent::NewExtent;
use cairn_proto::ids::InodeId;
use cairn_proto::mode::{SETGID, SETUID};
use cairn_proto::protocol::metadata::{Attributes, LoggedOperation, Mutation, OpenMode};
use cairn_proto::tunables::tunables;

use super::operation_log::OperationLog;
use super::order::Waiting;
use crate::blocks::upload::inline_extent;
use crate::filesystem::shared::Shared;
use crate::lease::ReleasePhase;
use crate::open_files::lease_guards::{Registering, Releasing};
use crate::open_files::{FileInner, FileState};

/// The files whose creates may be unsent.
pub(crate) struct NewFiles<'d> {
    pub(super) shared: &'d Shared,
    pub(super) log: &'d OperationLog,
}

impl NewFiles<'_> {
    /// Calls [`Self::finish`] when the new files could fill a good third of a batch, so that two such groups
    /// fit into one. Until then, applications can reopen or remove the files at no cost.
    pub(super) fn finish_if_many(&self) {
        let count = self.log.lock().new_files.len();
        if count * tunables().inline_bytes >= tunables().batch_bytes * 3 / 8 {
            self.finish();
        }
    }

    /// Logs the contents and the releases of the new files that are closed. The others are flushed and released later.
    pub(super) fn finish(&self) {
        let new_files = std::mem::take(&mut self.log.lock().new_files);
        let finish = |(inode, create)| {
            let file = self.shared.files.get(inode).filter(|file| !file.is_open())?;
            self.log_contents(&file, create);
            self.end_registration(&file)
        };
        let files = Vec::from_iter(new_files.into_iter().filter_map(finish));
        // A release waits for the operations on all its files, so it must not tie others to one that may get stuck.
        let mut groups = BTreeMap::<_, Vec<InodeId>>::new();
        for Registering { file, .. } in &files {
            let user = file.lock().buffer.writers().first().copied();
            let log = self.log.lock();
            let group = log.order.follows_close(file.inode).then(|| (user, log.held.place_of(file.inode)));
            groups.entry(group).or_default().push(file.inode);
        }
        for touches in groups.values().flat_map(|files| files.chunks(tunables().release_batch)).map(<[_]>::to_vec) {
            let mutation = Mutation::Release { opens: touches.iter().map(|inode| (*inode, OpenMode::Write)).collect() };
            let time = self.shared.leases.clock().time_of_day();
            let operation = LoggedOperation { time, inode: None, user: None, mutation };
            let (mut cache, mut log) = (self.shared.leases.lock(), self.log.lock());
            log.append(Waiting::new(operation, touches)).1.into_iter().for_each(|inode| cache.pin(inode));
        }
        files.into_iter().for_each(|registering| self.shared.files.released(registering, OpenMode::Write));
    }

    /// Logs the contents of a file if it is new and small.
    pub(crate) fn log_contents_of(&self, file: &Arc<FileState>) {
        let new = self.log.lock().new_files.iter().copied().rfind(|(inode, _)| *inode == file.inode);
        if let Some((_, create)) = new {
            self.log_contents(file, create);
        }
    }

    /// Moves a file's buffered changes into the log if their result is certain. `create` is the number of its create.
    fn log_contents(&self, file: &Arc<FileState>, create: u64) {
        let Some(_locks) = file.ordering().try_lock().zip(file.changing().try_lock()) else { return };
        let (inode, mut inner) = (file.inode, file.lock());
        let time = self.shared.leases.time();
        let (Some(known), &[user]) = (inner.known.certain(), inner.buffer.writers()) else { return };
        let is_plain = !known.xattrs.others && known.mode & (SETUID | SETGID) == 0 && known.links > 0;
        let is_small = known.size == 0 && inner.fits_inline();
        if inner.buffer.is_clean() || !is_plain || !is_small || !inner.exclusive_lease.is_unseen(&time) {
            return;
        }
        let (extents, mutations) = contents(inode, &inner);
        let mut stored = inner.shown(known);
        stored.data_version.0 += u64::from(!extents.is_empty());
        // The cluster limits a ctime to the time of its operation.
        let at = self.shared.leases.clock().time_of_day().max(stored.ctime);
        let logged = |mutation| LoggedOperation { time: at, inode: Some(inode), user, mutation };
        {
            let (mut cache, mut log) = (self.shared.leases.lock(), self.log.lock());
            // The two differ while another task is changing the file's names.
            let is_known = |cached| Attributes { atime: known.atime, ..cached } == known;
            let sets_atime = inner.buffer.pending().is_some_and(|pending| pending.atime.is_some());
            let is_certain = log.is_on()
                && log.held.place_of(inode).is_some()
                && cache.attributes(inode, &time).is_some_and(is_known)
                && !(sets_atime && cache.accesses().contains(inode));
            let operations = mutations.into_iter().map(logged).collect();
            if !is_certain || !log.append_contents((inode, create), operations, charge::of_data(stored.allocated)) {
                return;
            }
            log.order.cover(inode, true);
            if log.end_covered(inode) {
                self.log.announce(&log);
            }
            cache.logged_contents(stored);
        }
        inner.buffer.logged();
        self.shared.files.committed(&mut inner, extents.into_iter().map(|new| new.extent).collect(), stored);
        drop(inner);
        self.shared.files.unmark_if_clean(file);
    }

    /// Stops using the registration and the lease of a file that needs neither. The caller then logs the release.
    fn end_registration(&self, file: &Arc<FileState>) -> Option<Registering> {
        let mut registering = file.try_lock_registrations()?;
        // The journal must have dropped the file's writes, because only the lease protects their replay.
        let _changing = file.changing().try_lock()?;
        let (shared, mut inner) = (self.shared, file.lock());
        // An empty file is often a placeholder that is written next.
        let is_unused = !inner.is_open()
            && inner.size() > 0
            && inner.buffer.is_clean()
            && inner.exclusive_lease.is_unseen(&shared.leases.time())
            && shared.unlocks.get(file.inode).is_none()
            && shared.locks.end_keeping(file.inode);
        registering.sending = is_unused.then(|| Releasing::begin(file, &mut inner, ReleasePhase::Sending));
        is_unused.then_some(registering)
    }
}

/// Returns the extents of a small file's buffered data, and the mutations that store all its buffered changes.
fn contents(inode: InodeId, file: &FileInner) -> (Vec<NewExtent>, Vec<Mutation>) {
    let (mtime, clear_suid_sgid) = file.buffer.effects_of_commit();
    let data = file.buffer.dirty().snapshot(0, u64::MAX).into_iter();
    let (extents, generations): (Vec<_>, _) = data.map(|(offset, bytes)| inline_extent(offset, bytes)).unzip();
    let commit = (!extents.is_empty()).then(|| Mutation::CommitStored {
        inode,
        extents: extents.clone(),
        generations,
        append: false,
        minimum_size: file.size(),
        mtime,
        clear_suid_sgid,
    });
    let attributes = file.buffer.pending().map(|it| Mutation::SetAttributes { inode, changes: it.to_send() });
    (extents, commit.into_iter().chain(attributes).collect())
}
