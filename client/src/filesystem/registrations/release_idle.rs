//! Releases unused registrations of open files in batches. The release is delayed after the last close, so that
//! reopening a file needs no request. A registration for writing is released only after the file has been flushed, and
//! releasing it also ends the exclusive lease. This module also returns the shared leases of inodes that the cache has
//! evicted, and drops the last known attributes of inodes that the kernel does not use.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{Mutation, OpenMode};
use cairn_proto::tunables::tunables;
use tokio::time::Instant;

use super::Registrations;
use crate::cluster::ClientError;
use crate::lease::ReleasePhase;
use crate::open_files::lease_guards::{Registering, Releasing};
use crate::open_files::{FileInner, FileState};

/// The minimum interval between two scans of the idle registrations.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(25);
/// The ratio of the interval between scans to the duration of a scan, and the maximum interval. The ratio limits the
/// CPU time when thousands of registrations are idle.
const SCAN_INTERVAL_RATIO: (u32, Duration) = (30, Duration::from_millis(250));

type Candidate = (Registering, OpenMode);

/// Releases idle registrations until the file system is dropped.
pub(crate) async fn run(registrations: Weak<Registrations>) {
    let mut took = Duration::ZERO;
    loop {
        let interval = (took * SCAN_INTERVAL_RATIO.0).clamp(MIN_SCAN_INTERVAL, SCAN_INTERVAL_RATIO.1);
        let Some(requests) = registrations.upgrade().map(|strong| strong.router.room_requests()) else { return };
        let refused_calls = requests.next(interval).await;
        let Some(registrations) = registrations.upgrade() else { return };
        if *registrations.shared.paused.borrow() {
            continue;
        }
        let began = Instant::now();
        registrations.cache.repeated_calls().drop_expired(began);
        release_idle(&registrations, !refused_calls.is_empty()).await;
        drop(refused_calls);
        return_surplus(&registrations);
        registrations.cache.drop_unused_attributes();
        took = began.elapsed();
    }
}

/// Releases a batch of the registrations that have been idle for long enough, or all idle ones if `all` is set.
pub(crate) async fn release_idle(registrations: &Registrations, all: bool) {
    let mut idle = registrations.shared.files.take_idle();
    // The count ends the loop even if applications keep closing files.
    let mut left = idle.len();
    while !idle.is_empty() {
        let released = release_batch(registrations, idle, all).await;
        if !all || released == 0 || released >= left || *registrations.shared.paused.borrow() {
            return;
        }
        (idle, left) = (registrations.shared.files.take_idle(), left - released);
    }
}

/// Releases one batch, which has at most one registration of each file, and returns its size. Puts the others back.
async fn release_batch(registrations: &Registrations, idle: Vec<(Arc<FileState>, OpenMode)>, all: bool) -> usize {
    let settings = &registrations.shared.settings;
    let crowded = idle.len() > tunables().idle_registrations;
    let (mut batch, mut later): (Vec<Candidate>, Vec<_>) = (Vec::new(), Vec::new());
    for (file, mode) in idle {
        let delay = match mode {
            OpenMode::Read => settings.read_release_delay,
            OpenMode::Write => settings.write_release_delay,
        };
        let (idle_for, needs_release, is_needed) = {
            let mut inner = file.lock();
            let is_needed = !inner.buffer.is_clean() || has_unknown_reader(registrations, file.inode, &mut inner);
            // The kernel's read-ahead would be dropped with the exclusive lease, and count toward the rate limit again.
            let covers_read =
                inner.exclusive_lease.is_held() && registrations.cache.pages().has_delayed_read(file.inode);
            let registration = inner.registration(mode);
            (registration.dequeue(covers_read), registration.needs_release(), is_needed)
        };
        // A registration that is in use is queued again when its last reference is dropped.
        let Some(idle_for) = idle_for else { continue };
        if !needs_release {
            registrations.shared.files.forget_if_idle(&file);
            continue;
        }
        let due = all || crowded || idle_for >= delay;
        // The release would make all its files wait for a stuck one.
        let must_wait = (!all && registrations.delegations.closes().follows_close(file.inode))
            || (mode == OpenMode::Write && (is_needed || registrations.shared.locks.keeps_any(file.inode)));
        match file.try_lock_registrations() {
            Some(guard) if due && !must_wait && batch.len() < tunables().release_batch => batch.push((guard, mode)),
            _ => later.push((file, mode)),
        }
    }
    for (file, mode) in &later {
        file.lock().registration(*mode).enqueue();
    }
    // Each file is checked again, because an application may have started to use the file before its
    // registrations were locked.
    let mut twice = Vec::new();
    batch.retain_mut(|(Registering { file, sending, .. }, mode)| {
        let is_unsent = registrations.delegations.has_unsent(file.inode);
        let mut inner = file.lock();
        let clean = *mode == OpenMode::Read || inner.buffer.is_clean();
        let is_needed = *mode == OpenMode::Write && has_unknown_reader(registrations, file.inode, &mut inner);
        let registration = inner.registration(*mode);
        let mut released = clean && !registration.is_used() && registration.needs_release();
        if released && registration.begin_release() {
            twice.push((file.inode, *mode));
        }
        let shared = &registrations.shared;
        let has_locks = || !shared.locks.end_keeping(file.inode) || shared.unlocks.get(file.inode).is_some();
        if released && *mode == OpenMode::Write && (is_needed || has_locks()) {
            // The registration is kept, because an application has just opened the file for reading, or has locked the
            // file through a read-only descriptor, or because the changes under a former lock are not stored yet.
            released = false;
            registration.enqueue();
            later.push((file.clone(), *mode));
        }
        if released && *mode == OpenMode::Write {
            if inner.exclusive_lease.is_held() && inner.registration(OpenMode::Read).is_used() {
                registrations.cache.pages().pass_to_shared_lease(file.inode, &mut inner, is_unsent);
            }
            *sending = Some(Releasing::begin(file, &mut inner, ReleasePhase::Sending));
        }
        released
    });
    registrations.shared.files.put_back_idle(later);
    let count = batch.len();
    if count > 0 {
        release(registrations, batch, twice).await;
    }
    count
}

/// Returns whether an application has the file open for reading, and only the registration for writing prevents the
/// deletion of the file. This can happen if the file was opened under its exclusive lease. A shared lease can also
/// protect the reader, because the leader asks lease holders about open files when it removes a file's last name. That
/// protection does not apply if the last name is already gone.
fn has_unknown_reader(registrations: &Registrations, inode: InodeId, inner: &mut FileInner) -> bool {
    let will_be_asked = || registrations.shared.leases.lock().remembered(inode).is_some_and(|known| known.links > 0);
    inner.registration(OpenMode::Read).is_missing() && !will_be_asked()
}

/// Releases the registrations in `batch`, and releases those in `twice` a second time. The cluster ignores the release
/// of a registration that does not exist.
async fn release(registrations: &Registrations, mut batch: Vec<Candidate>, twice: Vec<(InodeId, OpenMode)>) {
    batch.sort_by_key(|(locked, mode)| (locked.file.inode, *mode));
    batch.dedup_by_key(|(locked, mode)| (locked.file.inode, *mode));
    let opens: Vec<(InodeId, OpenMode)> = batch.iter().map(|(locked, mode)| (locked.file.inode, *mode)).collect();
    let count = opens.len();
    let mut released = registrations.router.submit(RequestId::random(), Mutation::Release { opens }).await.map(drop);
    if released.is_ok() && !twice.is_empty() {
        released = registrations.router.submit(RequestId::random(), Mutation::Release { opens: twice }).await.map(drop);
    }
    // The release of a registration for reading is stored immediately instead of waiting in the operation log. A
    // delayed release would allow the following race. An application reopens the file, and then the file is unlinked.
    // The cluster still has the old registration, so the unlink adds no new registration. Finally, the delayed release
    // ends the only registration that protects the new reader.
    if released.is_ok() && batch.iter().any(|(_, mode)| *mode == OpenMode::Read) {
        released = registrations.delegations.store_whole_log().await;
    }
    match released {
        Ok(()) | Err(ClientError::SessionEnded { .. }) => {}
        Err(error) => tracing::error!(%error, count, "cannot release the registrations of idle files"),
    }
    batch.into_iter().for_each(|(registering, mode)| registrations.shared.files.released(registering, mode));
}

/// Returns the shared leases of evicted inodes to the leader in the background. After an error, those inodes are not
/// cached again in the current lease epoch, because the leader may still process the request.
fn return_surplus(registrations: &Arc<Registrations>) {
    let cached = registrations.shared.leases.lock().surplus_acls(tunables().leases_per_message);
    if !cached.is_empty() {
        let kernel = registrations.shared.kernel();
        cached.into_iter().for_each(|inode| kernel.invalidate_acls(inode));
    }
    let (generation, inodes) = {
        let mut cache = registrations.shared.leases.lock();
        let time = registrations.shared.leases.time();
        (time.generation, cache.take_surplus(tunables().leases_per_message, time.now))
    };
    if inodes.is_empty() {
        return;
    }
    let registrations = registrations.clone();
    cairn_runtime::task::spawn(async move {
        let shared = &registrations.shared;
        match shared.backend.metadata().return_leases(RequestId::random(), generation, inodes.clone()).await {
            Ok(()) => shared.leases.lock().returned(generation, &inodes),
            Err(error) => tracing::debug!(%error, count = inodes.len(), "cannot release leases"),
        }
    });
}
