//! Keeps the directory delegations and the operation log. A delegation is an exclusive lease on a directory. Under a
//! delegation, the client performs namespace operations locally and commits them later through the operation log. Only
//! this module and its submodules take the lock of the operation log.

mod batches;
mod closes;
mod conflicts;
mod local_mutations;
mod log_sender;
mod new_files;
mod operation_log;
mod order;
pub(super) mod replay;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Mutation;
use cairn_proto::tunables::tunables;
pub(super) use log_sender::{cancel_signal, gathering, send_batches, signal_when_logged};
pub use operation_log::LogPosition;
pub(super) use order::{NextName, Obstacle, is_removal};

use self::closes::Closes;
use self::new_files::NewFiles;
use self::operation_log::OperationLog;
use super::cache::MetadataCache;
use super::shared::Shared;
use crate::handover::{Buffered, LogProgress};
use crate::lease::{DelegatedInodes, InFlightRequest};
use crate::lease_manager::LeaseRelease;
use crate::open_files::{FileLock, Locked};

/// The time after which the client releases delegations that it does not use.
const UNUSED_FOR: Duration = Duration::from_secs(1);

component! {
    /// The delegations that this client holds, and the locally performed operations that the cluster has not stored
    /// yet.
    pub struct Delegations {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
    } with {
        log: OperationLog = OperationLog::new(shared.journal.clone()),
    }
}

impl Delegations {
    /// Returns whether the client performs namespace operations locally where it can.
    pub fn performs_mutations_locally(&self) -> bool {
        self.log.lock().is_on()
    }

    /// Returns how many of the locally performed operations have been sent and stored.
    pub fn log_position(&self) -> LogPosition {
        self.log.lock().position()
    }

    /// Returns whether applications have seen namespace operations that the cluster has not stored yet.
    pub(super) fn has_unstored_names(&self) -> bool {
        let position = self.log_position();
        position.made > position.stored
    }

    /// Returns the number of logged operations that the cluster has not stored yet.
    pub fn unsent_operations(&self) -> u64 {
        self.log.lock().unsent()
    }

    /// Stops the log of a session that has ended, and returns the operations that a successor may have to store.
    pub(super) async fn stop_log(&self) -> Buffered {
        self.log.stop().await;
        self.log.lock().buffered()
    }

    /// Returns what a successor needs to know about the batch that is in flight.
    pub(super) fn replay_progress(&self) -> Arc<LogProgress> {
        self.log.replay_progress.clone()
    }

    /// Has inode numbers reserved in the background, and returns whether the client
    /// [performs mutations locally](Self::performs_mutations_locally) already.
    pub(super) fn start_log(&self) -> bool {
        self.log.lock().start()
    }

    /// Returns whether the client lacks the delegation of a directory and could use it.
    pub(super) fn may_request(&self, directory: InodeId) -> bool {
        let mut log = self.log.lock();
        !log.held.holds(directory) && log.start()
    }

    /// Records a change of a directory that needs the leader. If the conflicts over the directory allow a request for
    /// leases, returns how long that request should wait for the end of another client's look.
    pub(super) fn record_unleased_change(&self, directory: InodeId) -> Option<Duration> {
        let now = self.shared.leases.time().now;
        self.log.lock().swept_conflicts(now).unleased_change(directory, now)
    }

    /// Records that a request for leases in a directory has failed.
    pub(super) fn record_refusal(&self, directory: InodeId) {
        let now = self.shared.leases.time().now;
        self.log.lock().conflicts.refused(directory, now);
    }

    /// Records that the release of these exclusive leases has ended.
    pub(super) fn record_release(&self, inodes: &[InodeId]) {
        let now = self.shared.leases.time().now;
        let mut log = self.log.lock();
        inodes.iter().for_each(|inode| log.conflicts.released(*inode, now));
    }

    /// Returns whether another client has recently used a directory that this client changes.
    pub(super) fn has_recent_conflict(&self, directory: InodeId) -> bool {
        let now = self.shared.leases.time().now;
        self.log.lock().conflicts.is_recent(directory, now)
    }

    /// Runs `read` on the delegated inodes. `read` must not take any lock.
    pub(super) fn inspect<T>(&self, read: impl FnOnce(&DelegatedInodes) -> T) -> T {
        read(&self.log.lock().held)
    }

    /// Returns whether few of the reserved inode numbers are left.
    pub(super) fn needs_numbers(&self) -> bool {
        self.log.lock().needs_numbers(u64::from(tunables().inodes_reserved) / 2)
    }

    /// Adds a range of newly reserved inode numbers.
    pub(super) fn add_numbers(&self, first: InodeId, count: u32) {
        self.log.lock().add_numbers(first, count);
    }

    /// Records the response to a request for a delegation. If the request was granted, `held` names the delegated
    /// directory. Returns the delegation if it was recalled in the meantime, in which case the caller must release it.
    pub(super) fn record_directory(
        &self,
        in_flight: InFlightRequest,
        held: Option<InodeId>,
        created_in: Option<InodeId>,
    ) -> Option<LeaseRelease<'_>> {
        let was_recalled = {
            // This code marks the request as finished and records the delegation without releasing the lock in between.
            // A concurrent recall therefore finds either the in-flight request or the delegation, and cannot miss both.
            let mut cache = self.shared.leases.lock();
            let was_recalled = cache.exclusive_answered(in_flight, held);
            if let Some(directory) = held.filter(|_| !was_recalled) {
                self.log.lock().held.take(directory, created_in);
            }
            was_recalled
        };
        let directory = held.filter(|_| was_recalled)?;
        Some(self.shared.leases.begin_lease_release(|| {
            // Another request may have acquired and recorded the same delegation in the meantime. That record is
            // removed, because the delegation is about to be released.
            self.log.lock().held.release(directory);
            vec![directory]
        }))
    }

    /// Records the response to a request for leases on existing inodes. `places` has the directory of each inode that
    /// is not a directory itself.
    pub(super) fn record_leases(
        &self,
        in_flight: InFlightRequest,
        held: &[InodeId],
        places: &BTreeMap<InodeId, InodeId>,
    ) {
        // This code holds both locks while it records the leases and marks the request as finished. A concurrent recall
        // therefore finds either the in-flight request or the recorded leases, and cannot miss both.
        let mut cache = self.shared.leases.lock();
        let mut log = self.log.lock();
        for inode in held {
            // If the inode was recalled or opened in the meantime, the code that handles the recall or the open
            // releases the lease.
            if !cache.was_recalled(&in_flight, *inode) {
                match places.get(inode) {
                    Some(directory) => log.held.take_leased(*inode, *directory),
                    None => log.held.take(*inode, None),
                }
            }
        }
        cache.exclusive_answered(in_flight, None);
    }

    /// Records that other clients may know about an inode from now on, because a lease on it has been recalled.
    pub(super) fn mark_seen(&self, inode: InodeId) {
        let now = self.shared.leases.time().now;
        let mut log = self.log.lock();
        log.held.seen(inode);
        log.conflicts.refused(inode, now);
    }

    /// If the mutation renames or links inodes in the cluster, marks those inodes as visible to other clients. The new
    /// name may be in a directory that other clients use.
    pub(super) fn mark_moved_as_seen(&self, mutation: &Mutation, inodes: &[InodeId]) {
        if matches!(
            mutation,
            Mutation::Rename { .. } | Mutation::Link { .. } | Mutation::Publish(_) | Mutation::PublishFile { .. }
        ) {
            let mut log = self.log.lock();
            inodes.iter().for_each(|inode| log.held.seen(*inode));
        }
    }

    /// Hands over the exclusive lease on a file that an application is opening. From then on, the file's own state
    /// tracks the lease. The handover applies to a lease that the client has acquired, or is requesting, in order to
    /// remove or rename the file.
    pub(super) fn leave_lease_to_file(&self, inode: InodeId) {
        let (mut cache, mut log) = (self.shared.leases.lock(), self.log.lock());
        log.held.open_leased(inode);
        cache.gave_up(inode);
    }

    /// If the recalled inode is delegated, starts to release its directory and the delegations that the other client
    /// probably needs next. From then on, this client makes no changes under those delegations.
    pub(super) fn stop_logged_mutations(&self, recalled: InodeId) -> LeaseRelease<'_> {
        // Without the delegation, each new file would need a flush and a release of its own.
        if self.inspect(|held| held.holds(recalled)) {
            self.new_files().finish();
        }
        self.shared.leases.begin_lease_release(|| {
            let time = self.shared.leases.time();
            let mut log = self.log.lock();
            let Some(directory) = log.held.directory_of(recalled) else { return Vec::new() };
            let is_walk = match log.held.holds(directory) {
                true => log.swept_conflicts(time.now).recalled(directory, time.now),
                false => false,
            };
            // Before a directory moves out of the granted one, the leader recalls just one delegation.
            if self.shared.settings.grant.is_subdirectory {
                return log.held.release_all();
            }
            let mut directories = if is_walk { log.held.around(directory) } else { log.held.below(directory) };
            // Applications are still working in the tree.
            if !is_walk && directories.iter().any(|below| log.newest_of(*below).is_some()) {
                directories.clear();
            }
            directories.retain(|other| !log.order.follows_close(*other));
            directories.insert(directory);
            log.held.release_with_files(&directories)
        })
    }

    /// Starts to release the delegation of a directory, if the directory is delegated to this client.
    pub(super) fn begin_release(&self, directory: InodeId) -> LeaseRelease<'_> {
        self.shared
            .leases
            .begin_lease_release(|| Vec::from_iter(self.log.lock().held.release(directory).then_some(directory)))
    }

    /// Starts to release all delegations.
    pub(super) fn begin_release_of_all(&self) -> LeaseRelease<'_> {
        self.shared.leases.begin_lease_release(|| self.log.lock().held.release_all())
    }

    /// Returns whether the client has a delegation, or an exclusive lease that came with one.
    pub(super) fn holds_any(&self) -> bool {
        !self.log.lock().held.is_empty()
    }

    /// Starts to release the oldest delegations if the client holds too many, and all of them if it has stored its
    /// operations and has had no use for them for a while. If the client fell silent, other clients would have
    /// to wait for them.
    pub(super) fn begin_surplus_release(&self) -> LeaseRelease<'_> {
        self.shared.leases.begin_lease_release(|| {
            let mut log = self.log.lock();
            let is_unused = log.held.unused_for(self.shared.leases.time().now)
                >= UNUSED_FOR.max(self.shared.settings.flush_interval);
            if is_unused && log.unsent() == 0 { log.held.release_all() } else { log.held.release_surplus() }
        })
    }

    /// Returns the files that can still be stored together with their creates.
    pub(super) fn new_files(&self) -> NewFiles<'_> {
        NewFiles { shared: &self.shared, log: &self.log }
    }

    /// Returns the closed files that later names must follow.
    pub(super) fn closes(&self) -> Closes<'_> {
        Closes { shared: &self.shared, log: &self.log }
    }

    /// See [`OperationLog::hurry`].
    pub(super) fn hurry<'f, L>(&self, lock: FileLock<'f, L>) -> impl Future<Output = Locked<'f, L>> {
        self.log.hurry(lock)
    }

    /// See [`OperationLog::settling`].
    #[must_use = "older responses could otherwise overwrite the response to the flush"]
    pub(super) fn settling(&self, inode: InodeId) -> impl Send {
        self.log.settling(inode)
    }
}
