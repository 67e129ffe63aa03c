//! Acquires exclusive leases on existing files and directories. An application that removes or renames several entries
//! of a directory usually continues with the remaining entries, as `rm -r` and `mv *` do. The client then uses one
//! mutation to lease all the inodes that a tree walk would visit next, and removes or renames those inodes locally. If the
//! removed names are numbered, it leases the next numbers instead. In a directory that it cannot lease, it announces them
//! to the leader, which recalls other clients' leases on them in one batch.

use std::pin::pin;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NodeKind, Query, TakenFor};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::DelegationPolicy;
use crate::cluster::ClientError;
use crate::filesystem::access_pattern::AccessPattern;
use crate::filesystem::lookups::numbered_names::{Guess, Run, Runs, uncached};
use crate::lease::{DelegatedInodes, ListingEntry, moved_bytes};

/// For this long after a successful request for leases, the client may send the next request immediately. It does not
/// wait for a new burst of removals or renames. The next request may also ask for more leases.
const RECENT_SUCCESS: Duration = Duration::from_secs(1);
/// The number of inodes in the first request for leases. The number is small because other clients may need those
/// inodes. Later requests grow to a full batch.
const LEASES_AT_FIRST: usize = 64;
/// The number of leases that each removal or rename adds to the budget for requesting leases. The client requests
/// leases in the order of the directory listing. If an application visits the entries in another order, few of those
/// leases are used. Without the budget, every call of such an application would request a whole new batch of leases and
/// wait for the response.
const LEASES_PER_CHANGE: usize = 4;
/// The number of directory entries that can be listed for about the cost of acquiring one lease.
const LISTED_PER_LEASE: usize = 8;

/// Tracks this client's recent removals and renames, to decide when to request leases.
#[derive(Debug, Default)]
pub(super) struct ChangedNames(Mutex<Changes>);

#[derive(Debug, Default)]
struct Changes {
    directories: AccessPattern,
    removed: AccessPattern<Runs>,
    /// The time of the last successful request for leases, and the number of leases that were requested.
    held: Option<(Instant, usize)>,
    /// The amount by which the budget is overdrawn, measured in leases. Each request for leases increases this debt,
    /// and each removal or rename reduces it.
    debt: usize,
}

/// The inodes on which leases will be requested.
#[derive(Debug, Default)]
struct Candidates {
    directories: Vec<InodeId>,
    /// The inodes that are not directories, each with the directory that contains it.
    others: Vec<(InodeId, InodeId)>,
    /// The number of directory entries that were listed to find the candidates.
    listed: usize,
}

/// One directory in the tree walk.
struct Level {
    directory: InodeId,
    entries: std::vec::IntoIter<ListingEntry>,
    /// The cookie after which the next page of entries begins.
    next_page: Option<u64>,
}

impl Level {
    /// Skips to the first entry for which `is_it` returns true. If the current page has no such entry, the directory is
    /// large and the entry is on a later page. This function does not search later pages, and skips the whole directory
    /// instead.
    fn skip_to(&mut self, is_it: impl Fn(&ListingEntry) -> bool) {
        match self.entries.as_slice().iter().position(is_it) {
            Some(0) => {}
            Some(place) => drop(self.entries.nth(place - 1)),
            None => (self.entries, self.next_page) = (Vec::new().into_iter(), None),
        }
    }
}

impl ChangedNames {
    /// Counts a mutation, whether the client or the cluster carries it out.
    fn count(&self, mutation: &Mutation) {
        if matches!(mutation, Mutation::Unlink { .. } | Mutation::RemoveDirectory { .. } | Mutation::Rename { .. }) {
            let mut changes = self.0.lock();
            changes.debt = changes.debt.saturating_sub(LEASES_PER_CHANGE);
        }
    }

    /// Records the removal of a file, and returns what its name suggests. A window stays due until it is announced.
    fn guess(&self, mutation: &Mutation) -> Option<(InodeId, Guess)> {
        let Mutation::Unlink { parent, name } = mutation else { return None };
        let mut changes = self.0.lock();
        let runs = &mut changes.removed.record(*parent)?.state;
        let guess = runs.guess(name, |_| false);
        runs.note(name.clone());
        if let Guess::Due(run) = &guess {
            runs.repeat_after(run, 0);
        }
        Some((*parent, guess))
    }

    fn announced(&self, directory: InodeId, run: &Run) {
        if let Some(removals) = self.0.lock().removed.get(directory) {
            removals.state.repeat_after(run, usize::MAX);
        }
    }

    /// Records the cost of an attempt to lease these inodes.
    fn charge(&self, wanted: &Candidates) {
        self.0.lock().debt += wanted.count() + wanted.listed / LISTED_PER_LEASE;
    }

    /// Counts a removal or rename in a directory. `is_held` says whether the directory is already delegated to this
    /// client. Returns the number of leases to request, or `None` if no request should be made.
    fn add(&self, directory: InodeId, is_held: bool) -> Option<usize> {
        let mut changes = self.0.lock();
        // The budget for lease requests may be overdrawn by a limited amount. The overdraft lets the client lease all
        // entries of a small directory, regardless of the order in which the application visits the entries.
        if changes.debt > 2 * tunables().held_inodes {
            return None;
        }
        let recent = changes.held.filter(|(at, _)| at.elapsed() < RECENT_SUCCESS);
        if let Some((_, count)) = recent {
            // If the directory is not delegated, the application may have left the tree that it was removing. The
            // request then stays small, so that this client does not take leases on unrelated inodes away from other
            // clients.
            return Some(if is_held { (count * 4).min(tunables().operations_per_batch) } else { LEASES_AT_FIRST });
        }
        changes.directories.record(directory)?.is_sustained().then_some(LEASES_AT_FIRST)
    }

    /// Records how many leases were requested and whether any were obtained.
    fn answered(&self, count: usize, is_given: bool) {
        self.0.lock().held = is_given.then(|| (Instant::now(), count));
    }
}

impl Candidates {
    fn count(&self) -> usize {
        self.directories.len() + self.others.len()
    }

    /// Adds an inode unless the client already holds its exclusive lease.
    fn add(&mut self, held: &DelegatedInodes, inode: InodeId, directory: Option<InodeId>) {
        match directory {
            Some(directory) if !held.is_unseen(inode, directory) => self.others.push((inode, directory)),
            None if !held.holds(inode) => self.directories.push(inode),
            _ => {}
        }
    }
}

impl DelegationPolicy {
    /// Submits a removal or rename, which the client performs locally if it has or can acquire the necessary leases.
    /// `expected_dentries` is explained at [`crate::filesystem::router::Router::route`].
    pub(crate) async fn submit_expecting(
        &self,
        request: RequestId,
        mutation: Mutation,
        expected_dentries: Vec<TakenFor>,
    ) -> Result<MutationResult, ClientError> {
        self.changed_names.count(&mutation);
        let guess = self.changed_names.guess(&mutation);
        let run = match &guess {
            Some((_, Guess::Due(run) | Guess::Within(run))) => Some(run),
            _ => None,
        };
        let acquire = async {
            let is_given = self.acquire_existing(request, &mutation, run).await;
            if let Some((parent, Guess::Due(run))) = &guess
                && !self.delegations.inspect(|held| held.holds(*parent))
            {
                self.announce_removals(*parent, run);
            }
            is_given
        };
        self.router.route(request, &mutation, expected_dentries, pin!(acquire)).await
    }

    /// Tells the leader which files the application will probably remove after the current one. Nothing waits for the
    /// response, and errors are ignored, because each removal still recalls what is left.
    fn announce_removals(&self, parent: InodeId, run: &Run) {
        self.changed_names.announced(parent, run);
        let query =
            Query::Lookups { parent, names: run.names().skip(1).collect(), attributes: false, for_removal: true };
        let backend = self.shared.backend.clone();
        cairn_runtime::task::spawn_on(&self.shared.runtime, async move {
            drop(backend.query(RequestId::random(), query, false).await);
        });
    }

    /// Decides whether to acquire leases for a removal or rename. With the leases, the client can perform the operation
    /// locally instead of sending it to the cluster. Returns whether the caller should try again to perform the
    /// operation locally.
    async fn acquire_existing(&self, request: RequestId, mutation: &Mutation, run: Option<&Run>) -> bool {
        let (parent, name, to) = match mutation {
            Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => (*parent, name, None),
            Mutation::Rename { parent, name, new_parent, new_name, mode } if !mode.keeps_old_name() => {
                (*parent, name, Some((*new_parent, new_name)))
            }
            _ => return false,
        };
        if !self.shared.settings.delays_names || !self.delegations.start_log() {
            return false;
        }
        let (named, replaced) = {
            let cache = self.shared.leases.lock();
            let known = |parent, name| cache.guess(parent, name).and_then(|inode| cache.remembered(inode));
            (known(parent, name), to.and_then(|(parent, name)| known(parent, name)))
        };
        let Some(named) = named else { return false };
        let is_too_large = moved_bytes(&named).is_none_or(|bytes| bytes > tunables().log_added_bytes);
        let needs_leader =
            (named.kind == NodeKind::Directory || is_too_large) && to.is_some_and(|(to, _)| to != parent);
        let has_others = [Some(named), replaced].into_iter().flatten();
        if needs_leader || has_others.clone().any(|known| known.kind != NodeKind::Directory && known.links > 1) {
            return false;
        }
        if has_others.clone().any(|known| self.shared.files.get(known.inode).is_some()) {
            return false;
        }
        let mut wanted = Candidates::default();
        let is_held = self.delegations.inspect(|held| {
            wanted.add(held, parent, None);
            if let Some((to, _)) = to.filter(|(to, _)| *to != parent) {
                wanted.add(held, to, None);
            }
            for (known, directory) in has_others.zip([parent, to.map_or(parent, |(to, _)| to)]) {
                wanted.add(held, known.inode, (known.kind != NodeKind::Directory).then_some(directory));
            }
            held.holds(parent)
        });
        // Requesting leases does not help if the client already holds the leases on all of these inodes. In that case,
        // something else prevents the local change.
        if wanted.count() == 0 {
            return false;
        }
        let directories = [Some(parent), to.map(|(to, _)| to).filter(|to| *to != parent)].into_iter().flatten();
        let pauses = Vec::from_iter(directories.clone().map(|it| self.delegations.record_unleased_change(it)));
        let is_eager = self.shared.settings.leases_eagerly;
        if pauses.contains(&None) && !is_eager {
            return false;
        }
        let Some(most) = self.changed_names.add(parent, is_held).or(is_eager.then_some(LEASES_AT_FIRST)) else {
            return false;
        };
        let most = most.min(tunables().operations_per_batch);
        if let Some(rest_of_look) = pauses.into_iter().flatten().max().filter(|pause| !pause.is_zero()) {
            tokio::time::sleep(rest_of_look).await;
        }
        let search = match run {
            Some(run) if self.find_numbered(request, (parent, name), run, most, &mut wanted).await => Ok(()),
            _ => self.find_next_names(request, (parent, name), most, &mut wanted).await,
        };
        self.changed_names.charge(&wanted);
        let is_given = match search {
            Ok(()) => self.lease_in_advance(request, wanted).await,
            Err(error) => {
                tracing::debug!(
                    %request, %error,
                    "cannot list the directory; not requesting leases on further entries"
                );
                false
            }
        };
        self.changed_names.answered(most, is_given);
        for directory in directories {
            if !is_given || !self.delegations.inspect(|held| held.holds(directory)) {
                self.delegations.record_refusal(directory);
            }
        }
        is_given
    }

    /// Adds the files that follow this name in its run. Returns false and adds nothing if a tree walk serves better,
    /// because it covers the whole directory or because the run ends soon.
    async fn find_numbered(
        &self,
        request: RequestId,
        (parent, name): (InodeId, &Name),
        run: &Run,
        most: usize,
        found: &mut Candidates,
    ) -> bool {
        let leases = &self.shared.leases;
        if leases.lock().remembered(parent).is_none_or(|known| known.size <= most as u64) {
            return false;
        }
        let count = most.saturating_sub(found.count()).min(tunables().server_page_entries as usize - 1);
        let next = Vec::from_iter(run.onward().skip(1).take(count));
        let mut names = uncached(leases, parent, next.iter().cloned());
        if !names.is_empty() {
            found.listed += names.len();
            names.insert(0, name.clone());
            let query = Query::Lookups { parent, names, attributes: true, for_removal: false };
            drop(self.router.query(request, query).await);
        }
        let files = {
            let cache = leases.lock();
            let known = next.iter().filter_map(|name| cache.remembered(cache.guess(parent, name)?));
            Vec::from_iter(known.filter(|known| known.kind != NodeKind::Directory && known.links == 1))
        };
        let is_long = 2 * files.len() > count;
        if is_long {
            self.delegations.inspect(|held| files.iter().for_each(|file| found.add(held, file.inode, Some(parent))));
        }
        is_long
    }

    /// Adds the inodes that a tree walk would visit next, starting at this name. The walk ascends only into directories
    /// that are already delegated.
    async fn find_next_names(
        &self,
        request: RequestId,
        (directory, name): (InodeId, &Name),
        most: usize,
        found: &mut Candidates,
    ) -> Result<(), ClientError> {
        let place = self.shared.leases.read_cached(|cache, time| cache.place_of(directory, name, time));
        let mut levels = vec![self.level(request, directory, place.map_or(0, |(after, _)| after), found).await?];
        levels[0].skip_to(|entry| entry.name == *name);
        // The number of steps is limited, because visiting inodes that are already leased also takes time.
        let mut left = 2 * most;
        while left > 0 && found.count() < most {
            left -= 1;
            let Some(level) = levels.last_mut() else { return Ok(()) };
            let directory = level.directory;
            match (level.entries.next(), level.next_page) {
                (Some(entry), _) if entry.kind == NodeKind::Directory => {
                    self.delegations.inspect(|held| found.add(held, entry.inode, None));
                    levels.push(self.level(request, entry.inode, 0, found).await?);
                }
                (Some(entry), _) => self.delegations.inspect(|held| found.add(held, entry.inode, Some(directory))),
                (None, Some(after)) => *level = self.level(request, directory, after, found).await?,
                (None, None) => {
                    levels.pop();
                    if levels.is_empty() {
                        let parent = self.directories.parent(request, directory).await?;
                        if parent == directory || !self.delegations.inspect(|held| held.holds(parent)) {
                            return Ok(());
                        }
                        let mut level = self.level(request, parent, 0, found).await?;
                        level.skip_to(|entry| entry.inode == directory);
                        level.entries.next();
                        levels.push(level);
                    }
                }
            }
        }
        Ok(())
    }

    async fn level(
        &self,
        request: RequestId,
        directory: InodeId,
        after: u64,
        found: &mut Candidates,
    ) -> Result<Level, ClientError> {
        let (entries, next_page) = self.directories.entries_after(request, directory, after).await?;
        found.listed += entries.len();
        Ok(Level { directory, entries: entries.into_iter(), next_page })
    }

    /// Requests the exclusive leases. Returns whether any were obtained.
    async fn lease_in_advance(&self, request: RequestId, mut wanted: Candidates) -> bool {
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        // Files in use are left out of the request, because the code that opens a file manages that file's lease. The
        // request was recorded as in flight before this check. If an application opens a file after the check, the open
        // therefore finds the in-flight request.
        wanted.others.retain(|(inode, _)| self.shared.files.get(*inode).is_none());
        let inodes = wanted.directories.iter().copied().chain(wanted.others.iter().map(|(inode, _)| *inode));
        let inodes = inodes.take(tunables().operations_per_batch).collect();
        let held = match self.router.apply(request, typed!(Mutation::LeaseInAdvance { inodes })).await {
            Ok(inodes) => inodes,
            Err(error) => {
                tracing::debug!(
                    %request, %error,
                    "cannot acquire exclusive leases; sending namespace operations to the cluster individually"
                );
                Vec::new()
            }
        };
        self.delegations.record_leases(in_flight, &held, &wanted.others.into_iter().collect());
        !held.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn others_are_leased_when_several_names_are_changed_and_then_more_of_them() {
        let (changed, directory) = (ChangedNames::default(), InodeId(7));
        let add = |count: u32| (0..count).map(|_| changed.add(directory, true)).collect::<Vec<_>>();
        assert_eq!(add(3), [None, None, Some(64)]);
        changed.answered(64, true);
        assert_eq!(changed.add(InodeId(8), false), Some(64), "the program goes on there");
        assert_eq!(changed.add(InodeId(8), true), Some(256));
        changed.answered(256, true);
        assert_eq!(add(1), [Some(1024)]);
        changed.answered(1024, false);
        assert_eq!(add(1), [Some(64)], "others use them");
    }

    /// Removes 20,000 names and returns the number of requests for leases. `used` returns how many of the leases from
    /// one request are used.
    fn attempts(used: impl Fn(usize) -> usize) -> usize {
        let (changed, parent) = (ChangedNames::default(), InodeId(7));
        let unlink = Mutation::Unlink { parent, name: Name::new(&b"name"[..]).unwrap() };
        let (mut attempts, mut held) = (0, 0);
        for _ in 0..20_000 {
            changed.count(&unlink);
            if held == 0
                && let Some(most) = changed.add(parent, true)
            {
                let others = vec![(InodeId(8), parent); most];
                changed.charge(&Candidates { directories: Vec::new(), others, listed: 2048 });
                changed.answered(most, true);
                (attempts, held) = (attempts + 1, used(most));
            }
            held = held.saturating_sub(1);
        }
        attempts
    }

    #[test]
    fn attempts_become_rare_when_the_leased_inodes_are_not_used() {
        assert_eq!(attempts(|most| most), 22, "in the order of the listing, every name is held");
        assert!(attempts(|_| 1) < 200, "in random order");
    }
}
