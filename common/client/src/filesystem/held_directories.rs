//! Acquires and releases directory delegations. A delegation is an exclusive lease on a directory, under which the
//! client performs namespace operations locally. The client gets one for each directory that it creates. It requests
//! one for an existing directory when it creates several entries there and no other client is using the directory.

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NodeKind, Query, QueryResult, RenameMode, TakenFor};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use super::Filesystem;
use super::recent_directories::RecentDirectories;
use crate::lease::InFlightRequest;
use crate::lease_manager::GivingUp;

/// The number of creates in quick succession that justifies a delegation, which costs one mutation and one listing.
const MADE: u32 = 3;

/// The number of entries that this client has recently created through the cluster, per directory.
#[derive(Debug, Default)]
pub(super) struct MadeNames(Mutex<RecentDirectories<u32>>);

impl MadeNames {
    /// Counts a create. Returns whether the client should request a delegation of the directory.
    fn add(&self, directory: InodeId) -> bool {
        let mut directories = self.0.lock();
        let Some(count) = directories.touch(directory) else { return false };
        *count += 1;
        // A refusal means that other clients also use the directory, so the next attempt waits for twice as many
        // creates.
        *count % MADE == 0 && (*count / MADE).is_power_of_two()
    }
}

impl Filesystem {
    /// Records that an application has created an entry, and requests a delegation of the directory if that is
    /// worthwhile.
    pub(super) async fn has_made_name(&self, request: RequestId, directory: InodeId) {
        let may_be_held = || {
            let mut log = self.log.lock();
            !log.held.holds(directory) && log.is_offered()
        };
        let is_wanted = self.settings.delays_names
            && may_be_held()
            && self.made_names.add(directory)
            && !self.recent_recalls.contains(directory, self.leases.time().now);
        if is_wanted
            && self.try_attributes(directory).is_some_and(|known| known.size <= tunables().held_directory_entries)
        {
            self.take_directory(request, directory).await;
        }
    }

    async fn take_directory(&self, request: RequestId, directory: InodeId) {
        let in_flight = self.leases.lock().begin_exclusive_request();
        let answer = self.submit(request, Mutation::AcquireExclusive { inode: directory }).await;
        let is_given = matches!(answer, Ok(MutationResult::Opened { exclusive: true, .. }));
        let mut after = Some(0);
        while let Some(position) = after.filter(|_| is_given) {
            let page = self.fetch_page(request, directory, position, u64::MAX, tunables().page_entries, false).await;
            after = page.ok().and_then(|page| page.next);
        }
        self.directory_answered(in_flight, is_given.then_some(directory)).await;
    }

    /// Applies the response to a request for a delegation. `held` is the directory, if the cluster has delegated it.
    pub(super) async fn directory_answered(&self, in_flight: InFlightRequest, held: Option<InodeId>) {
        let was_recalled = {
            // Both updates happen under one lock, so a concurrent recall finds either the request or the delegation.
            let mut cache = self.leases.lock();
            let was_recalled = cache.exclusive_answered(in_flight, held);
            if let Some(directory) = held.filter(|_| !was_recalled) {
                self.log.lock().held.take(directory);
            }
            was_recalled
        };
        if let Some(directory) = held.filter(|_| was_recalled) {
            let giving_up = self.leases.begin_giving_up(|| {
                // Another request may have acquired the delegation since.
                self.log.lock().held.give_up(directory);
                vec![directory]
            });
            self.give_exclusive_up(RequestId::random(), giving_up).await;
        }
    }

    /// Starts to release all delegations if the recalled inode is one of them, because a client that accesses one inode
    /// is likely to access those near it. From then on, this client makes no changes under those delegations.
    pub(super) fn stop_logged_mutations(&self, recalled: InodeId) -> GivingUp<'_> {
        self.leases.begin_giving_up(|| {
            let mut log = self.log.lock();
            if !log.held.includes(recalled) {
                return Vec::new();
            }
            if let Some(directory) = log.held.place_of(recalled) {
                self.recent_recalls.note(directory, self.leases.time().now);
            }
            log.held.give_up_all()
        })
    }

    /// Marks inodes as visible to other clients if the cluster is renaming or linking them, because the new name may be
    /// in a shared directory.
    pub(super) fn names_leave(&self, mutation: &Mutation, inodes: &[InodeId]) {
        if matches!(mutation, Mutation::Rename { .. } | Mutation::Link { .. }) {
            let mut log = self.log.lock();
            inodes.iter().for_each(|inode| log.held.seen(*inode));
        }
    }

    /// Hands a lease over to a file that an application is opening. This applies to a lease that was acquired, or is
    /// being requested, in order to remove or rename the file.
    pub(super) fn leave_lease_to_file(&self, inode: InodeId) {
        let (mut cache, mut log) = (self.leases.lock(), self.log.lock());
        log.held.open_leased(inode);
        cache.gave_up(inode);
    }

    /// Releases the oldest delegations if the client holds too many.
    pub(super) async fn give_surplus_up(&self) {
        let surplus = self.leases.begin_giving_up(|| self.log.lock().held.give_up_surplus());
        self.give_exclusive_up(RequestId::random(), surplus).await;
    }

    /// Stops local changes in a delegated directory that the cluster is about to remove. Otherwise an application could
    /// create an entry there and lose it. Returns the delegation, which the caller must still release if the removal
    /// fails.
    pub(super) async fn stop_changes_in_removed(
        &self,
        request: RequestId,
        mutation: &Mutation,
        expected: &[TakenFor],
    ) -> Option<GivingUp<'_>> {
        let (parent, name) = match mutation {
            Mutation::RemoveDirectory { parent, name } => (*parent, name),
            Mutation::Rename { parent, name, new_parent, new_name, mode: RenameMode::Replace }
                if !self.is_known_file(*parent, name) =>
            {
                (*new_parent, new_name)
            }
            _ => return None,
        };
        if self.log.lock().held.is_empty() {
            return None;
        }
        let taken = expected.iter().find(|taken| taken.parent == parent && taken.name == *name);
        let known = taken.map(|taken| taken.inode).or_else(|| self.leases.lock().guess(parent, name));
        let removed = match known {
            Some(known) => known,
            // The directory may have just been created in a parent that other clients also use, so its name is not
            // cached.
            None => match self.query(request, Query::Lookup { parent, name: name.clone() }).await {
                Ok(QueryResult::Attributes(attributes)) => attributes.inode,
                _ => return None,
            },
        };
        Some(self.leases.begin_giving_up(|| Vec::from_iter(self.log.lock().held.give_up(removed).then_some(removed))))
    }

    /// Returns whether a name is known to refer to a non-directory, which cannot replace a directory. Most renames move
    /// files, and this check saves them a query.
    fn is_known_file(&self, parent: InodeId, name: &Name) -> bool {
        let cache = self.leases.lock();
        let known = cache.guess(parent, name).and_then(|inode| cache.remembered(inode));
        known.is_some_and(|known| known.kind != NodeKind::Directory)
    }

    /// Stores the whole operation log, and then releases these exclusive leases on directories and their contents.
    pub(super) async fn give_exclusive_up(&self, request: RequestId, leases: GivingUp<'_>) {
        for inodes in leases.inodes().chunks(tunables().leases_per_message) {
            let given_up = self.submit(request, Mutation::GiveUpExclusive { inodes: inodes.to_vec() });
            if let Err(error) = given_up.await {
                tracing::warn!(%request, %error, "cannot release directory delegations");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_worth_its_lease_once_several_names_are_made() {
        let (made, directory) = (MadeNames::default(), InodeId(7));
        let worth = |count: u32| (0..count).map(|_| made.add(directory)).collect::<Vec<_>>();
        assert_eq!(worth(9), [false, false, true, false, false, true, false, false, false]);
        assert!(!made.add(InodeId(8)), "another directory");
        made.0.lock().let_time_pass(directory);
        assert_eq!(worth(3), [false, false, true], "that was long ago");
    }
}
