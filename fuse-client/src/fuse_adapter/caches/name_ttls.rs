//! Tracks the directory entries that the kernel may have cached. When the lease on a directory ends, the kernel must
//! look up exactly these entries again. The entries are expired instead of removed, so that nested mounts, running
//! executables and overlays that use the entries continue to work.
//!
//! The notification that expires an entry waits for the directory's lock in the kernel. A create or rename in that
//! directory holds the lock until the client responds. That response may in turn have to wait until another client
//! releases a recalled lease. To avoid a deadlock, a recall never waits for this notification.
//!
//! Instead, the client invalidates the directory's attributes, which needs no lock. The kernel then sends a GETATTR
//! before resolving the next path through the directory. The client delays that GETATTR until the entries have been
//! invalidated. The process that sent the GETATTR may itself hold the directory's lock, and thereby block the
//! invalidation. If the client cannot recognize such a process, the delay ends when the entries have expired.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::Notify;

use super::recent_replies::TAKES_EFFECT_WITHIN;
use crate::fuse_adapter::callers::procfs::sees_callers;

/// A request can time out while it waits for a directory's entries to be invalidated. For this long afterwards, the
/// client does not let the kernel cache entries of that directory, or of any directory if it cannot see the reason.
const DISTRUST: Duration = Duration::from_secs(60);
/// No delay times out sooner, so an entry that is about to expire does not make a prompt invalidation look blocked.
const SHORTEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum size at which a map of entries or directories is swept for expired items.
const PRUNE_AT: usize = 1024;
/// How long a directory is watched, and how long a record that concerns a single call is kept.
pub(super) const CALL_ENDS_WITHIN: Duration = Duration::from_secs(10);

/// A directory and a name in it.
pub(crate) type Place = (InodeId, Name);

/// The context in which the kernel processes a response that contains a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// The kernel holds the directory's lock until it has processed the response.
    HoldsDirectory,
    /// The thread with this ID processes the response, possibly without the directory's lock. 0 means that the client
    /// cannot see the thread.
    Thread(u32),
}

/// The number of recalls so far. The caller obtains this number before checking whether the leases allow an entry to be
/// cached, so that a recall during the check is detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Moment(u64);

/// A directory entry that the kernel may have cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NameTtl {
    /// The inode that the entry refers to, or None for a negative entry.
    pub(crate) stands_for: Option<InodeId>,
    /// The time by which the entry expires even without a notification.
    pub(crate) until: Instant,
}

/// The action that is required when the lease on a directory's entries ends.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Forget {
    /// The kernel has no cached entries in the directory.
    Nothing,
    /// An earlier invalidation of the entries is still in progress.
    Begun,
    /// The caller must wait until the listed threads have processed their responses, invalidate the listed entries, and
    /// then call [`NameTtls::forgotten`].
    Names(Vec<Name>, Vec<u32>),
}

/// The cached entries of each directory.
#[derive(Debug, Default)]
pub(crate) struct NameTtls {
    directories: Mutex<HashMap<InodeId, Directory>>,
    /// The entries that are being invalidated, by the inodes that they refer to. This is locked after `directories`.
    leaving: Mutex<HashMap<InodeId, Vec<(InodeId, Name)>>>,
    /// The number of recalls. The counter is incremented under the lock of `directories`, after the recalled lease has
    /// ended.
    recalls: AtomicU64,
    /// The number of invalidations and of [`Move`]s in progress.
    at_work: AtomicUsize,
    /// The time until which no entry of the mount gets a TTL. This is locked after `directories`.
    distrusted_until: Mutex<Option<Instant>>,
    ended: Notify,
    /// A thread holds this lock from the time it decides what to respond until it has written the response to the
    /// kernel.
    answering: RwLock<()>,
}

#[derive(Debug, Default)]
struct Directory {
    names: HashMap<Name, NameTtl>,
    /// The entries that are being invalidated.
    forgetting: HashMap<Name, NameTtl>,
    /// The inodes for which [`NameTtls::leaving`] has entries of this directory.
    leaving: Vec<InodeId>,
    /// The threads that received a response with one of the directory's entries, each with the time of that response.
    readers: HashMap<u32, Instant>,
    /// The number of invalidations in progress in this directory.
    at_work: u32,
    /// The number of [`Move`]s into this directory.
    moves: u32,
    /// The latest expiry time of the entries that are being invalidated or moved here.
    until: Option<Instant>,
    distrusted_until: Option<Instant>,
}

/// A rename in progress that moves a cached entry. Until this is dropped, requests for the attributes of the target
/// directory wait. A call that finds the entry under its new name has thus begun before the rename took effect, unless
/// a lease covers that name.
#[derive(Debug)]
pub(crate) struct Move {
    names: Arc<NameTtls>,
    to: InodeId,
    pub(crate) cached: NameTtl,
}

impl Drop for Move {
    fn drop(&mut self) {
        if let Some(directory) = self.names.directories.lock().get_mut(&self.to) {
            directory.moves -= 1;
            directory.until = directory.until.filter(|_| directory.delays());
        }
        self.names.at_work.fetch_sub(1, Ordering::SeqCst);
        self.names.ended.notify_waiters();
    }
}

impl NameTtls {
    /// Returns the number of lease recalls so far (a `Moment`). Call this before checking the leases, so that a recall
    /// during the check can be detected.
    pub(crate) fn moment(&self) -> Moment {
        Moment(self.recalls.load(Ordering::SeqCst))
    }

    /// Returns a guard. The caller must acquire the guard before deciding on a response, and must hold the guard until
    /// the response has been written. The guard is required if the kernel may process the response without holding the
    /// directory's lock.
    pub(crate) fn answering(&self) -> RwLockReadGuard<'_, ()> {
        self.answering.read()
    }

    /// Waits until every holder of an `answering` guard has written its response to the kernel.
    pub(crate) fn until_written(&self) {
        drop(self.answering.write());
    }

    /// Records an entry that is about to be sent to the kernel, and returns the entry's TTL. `ttl` is the longest TTL
    /// that the leases allow, and the caller must have computed it after obtaining `moment`.
    pub(crate) fn grant(
        &self,
        moment: Moment,
        (directory, name): (InodeId, &Name),
        stands_for: Option<InodeId>,
        reader: Reader,
        ttl: Duration,
    ) -> Duration {
        // An exchange could otherwise find the inode under its old and its new name without any request.
        if stands_for.is_some_and(|inode| self.leaving_name(inode, (directory, name)).is_some()) {
            return Duration::ZERO;
        }
        if ttl.is_zero() || matches!(reader, Reader::Thread(thread) if thread == 0 || !sees_callers()) {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let mut directories = self.directories.lock();
        prune(&mut directories, |_, directory| directory.is_needed(now));
        let directory = directories.entry(directory).or_default();
        if self.distrusts_all(now) || !directory.may_be_cached(now) || self.moment() != moment {
            return Duration::ZERO;
        }
        if let Reader::Thread(thread) = reader {
            prune(&mut directory.readers, |_, answered| now < *answered + TAKES_EFFECT_WITHIN);
            directory.readers.insert(thread, now);
        }
        prune(&mut directory.names, |_, cached| now < cached.until);
        directory.names.insert(name.clone(), NameTtl { stands_for, until: now + ttl + TAKES_EFFECT_WITHIN });
        ttl
    }

    /// Returns a name of an inode, other than `place`, that a call may have used without a request before it sent a
    /// LOOKUP at `asked`, and that no lease may cover any more. A rename blocks the invalidation of its entries.
    pub(crate) fn other_name(
        &self,
        inode: InodeId,
        place: (InodeId, &Name),
        asked: Instant,
    ) -> Option<(InodeId, Name)> {
        // Nothing invalidates an entry that has expired while the LOOKUP was waiting.
        let expired = || {
            let (directories, during) = (self.directories.lock(), asked..=Instant::now());
            let mut all = directories.iter().flat_map(|(at, it)| it.names.iter().map(move |entry| (*at, entry)));
            all.find(|(at, (name, it))| {
                it.stands_for == Some(inode) && during.contains(&it.until) && (*at, *name) != place
            })
            .map(|(at, (name, _))| (at, name.clone()))
        };
        self.leaving_name(inode, place).or_else(|| (asked.elapsed() > TAKES_EFFECT_WITHIN / 2).then(expired)?)
    }

    fn leaving_name(&self, inode: InodeId, place: (InodeId, &Name)) -> Option<(InodeId, Name)> {
        let leaving = (self.at_work.load(Ordering::SeqCst) > 0).then(|| self.leaving.lock())?;
        leaving.get(&inode)?.iter().find(|(directory, name)| (*directory, name) != place).cloned()
    }

    fn leaves(&self, directory: &mut Directory, (at, name): (InodeId, &Name), cached: NameTtl) {
        if let Some(inode) = cached.stands_for {
            directory.leaving.push(inode);
            self.leaving.lock().entry(inode).or_default().push((at, name.clone()));
        }
    }

    /// Returns the directories of which the kernel may have cached entries.
    pub(crate) fn directories(&self) -> Vec<InodeId> {
        self.directories.lock().keys().copied().collect()
    }

    /// Starts the invalidation of a directory's entries after the lease on the directory has ended. Until the
    /// invalidation is complete, no response about the directory may have a TTL. `only` limits it to these names.
    pub(crate) fn forget(&self, inode: InodeId, only: Option<&[Name]>) -> Forget {
        let now = Instant::now();
        let mut directories = self.directories.lock();
        self.recalls.fetch_add(1, Ordering::SeqCst);
        let Some(directory) = directories.get_mut(&inode) else { return Forget::Nothing };
        let until = match only {
            Some(only) => only.iter().filter_map(|name| directory.names.get(name)).map(|cached| cached.until).max(),
            None => directory.names.values().map(|cached| cached.until).max(),
        };
        let Some(until) = until.filter(|until| *until > now) else {
            return if directory.at_work == 0 { Forget::Nothing } else { Forget::Begun };
        };
        let names: HashMap<Name, NameTtl> = match only {
            Some(only) => only.iter().filter_map(|name| directory.names.remove_entry(name)).collect(),
            None => std::mem::take(&mut directory.names),
        };
        let readers = directory.fresh_readers(now);
        self.begin(directory, until);
        names.iter().for_each(|(name, cached)| self.leaves(directory, (inode, name), *cached));
        let which = names.keys().cloned().collect();
        directory.forgetting.extend(names);
        Forget::Names(which, readers)
    }

    /// Begins the move of an entry into the directory `to`, if the entry is cached. The caller must then invalidate the
    /// attributes of that directory, before the rename can take effect.
    pub(crate) fn begin_move(self: &Arc<Self>, (from, name): (InodeId, &Name), to: InodeId) -> Option<Move> {
        let mut directories = self.directories.lock();
        let source = directories.get(&from)?;
        let cached = source.names.get(name).or_else(|| source.forgetting.get(name));
        let cached = *cached.filter(|cached| cached.until > Instant::now())?;
        let target = directories.entry(to).or_default();
        target.moves += 1;
        target.until = target.until.max(Some(cached.until));
        self.at_work.fetch_add(1, Ordering::SeqCst);
        Some(Move { names: self.clone(), to, cached })
    }

    /// Starts the invalidation of a cached entry that a rename has moved to `to`, where the entry is not
    /// covered by a lease. Returns the threads that may still be processing a response about the entry.
    pub(crate) fn forget_moved(&self, from: InodeId, to: (InodeId, &Name), cached: NameTtl) -> Vec<u32> {
        let now = Instant::now();
        let mut directories = self.directories.lock();
        let readers = directories.get(&from).map(|from| from.fresh_readers(now)).unwrap_or_default();
        let directory = directories.entry(to.0).or_default();
        self.begin(directory, cached.until);
        self.leaves(directory, to, cached);
        // Another rename may get the lock before the invalidation, and move the entry again.
        directory.forgetting.insert(to.1.clone(), cached);
        readers
    }

    fn begin(&self, directory: &mut Directory, until: Instant) {
        directory.at_work += 1;
        directory.until = directory.until.max(Some(until));
        self.at_work.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that an invalidation in the directory is complete.
    pub(crate) fn forgotten(&self, inode: InodeId) {
        if let Some(directory) = self.directories.lock().get_mut(&inode) {
            directory.at_work = directory.at_work.saturating_sub(1);
            if directory.at_work == 0 {
                directory.until = directory.until.filter(|_| directory.delays());
                directory.forgetting = HashMap::new();
                let mut leaving = self.leaving.lock();
                for left in std::mem::take(&mut directory.leaving) {
                    if let Entry::Occupied(mut places) = leaving.entry(left) {
                        places.get_mut().retain(|(at, _)| *at != inode);
                        if places.get().is_empty() {
                            places.remove();
                        }
                    }
                }
            }
        }
        self.at_work.fetch_sub(1, Ordering::SeqCst);
        self.ended.notify_waiters();
    }

    /// Returns whether entries of the directory are being invalidated, or moved into it.
    pub(crate) fn is_forgetting(&self, directory: InodeId) -> bool {
        self.at_work.load(Ordering::SeqCst) > 0
            && self.directories.lock().get(&directory).is_some_and(Directory::delays)
    }

    /// Gives no TTL for a while to the entries of a directory, or to those of all directories.
    pub(crate) fn distrust(&self, directory: Option<InodeId>) {
        let until = Some(Instant::now() + DISTRUST);
        match directory {
            Some(directory) => self.directories.lock().entry(directory).or_default().distrusted_until = until,
            None => *self.distrusted_until.lock() = until,
        }
    }

    fn distrusts_all(&self, now: Instant) -> bool {
        self.distrusted_until.lock().is_some_and(|until| until > now)
    }

    /// Records that another client uses an inode. If that is a directory, changes on both clients may soon collide in
    /// it or below it. A client that cannot tell which thread has the lock would then stall, so it gives no TTL until
    /// the sharing has ended. Such a client either knows that stacks `are_hidden`, or has already stalled once.
    pub(crate) fn shared(&self, inode: InodeId, is_directory: impl FnOnce() -> bool, are_hidden: bool) {
        // The root has entries, but the kernel has found it under no name.
        let is_directory = || is_directory() || self.directories.lock().contains_key(&inode);
        if (are_hidden || self.distrusts_all(Instant::now())) && is_directory() {
            self.distrust(None);
        }
    }

    /// Waits until the directory's entries are invalidated or have expired. Returns false if an invalidation is blocked.
    pub(crate) async fn until_forgotten(&self, inode: InodeId) -> bool {
        let earliest = Instant::now() + SHORTEST_TIMEOUT;
        while self.is_forgetting(inode) {
            // From this point on, this task is woken by every invalidation that completes.
            let ended = self.ended.notified();
            let until = self.directories.lock().get(&inode).and_then(|directory| directory.until);
            // If the entries have already expired, there is no need to wait.
            let Some(until) = until.filter(|until| *until > Instant::now()) else { return true };
            if tokio::time::timeout_at(until.max(earliest).into(), ended).await.is_err() {
                // A rename that waits for the cluster blocks no invalidation.
                return self.directories.lock().get(&inode).is_none_or(|directory| directory.at_work == 0);
            }
        }
        true
    }

    /// Removes and returns the record of a cached entry that is about to be moved or replaced.
    pub(crate) fn take(&self, (directory, name): (InodeId, &Name)) -> Option<NameTtl> {
        let mut directories = self.directories.lock();
        let directory = directories.get_mut(&directory)?;
        // The entries that are being invalidated (`forgetting`) are searched too. The invalidation of such an entry may
        // be blocked until this rename ends. By then the entry has a new name, so the invalidation of the old name
        // would miss it.
        let cached = directory.names.remove(name).or_else(|| directory.forgetting.remove(name))?;
        (cached.until > Instant::now()).then_some(cached)
    }

    /// Records that an entry stays cached under a new name that is covered by a lease. The caller must have checked the
    /// lease after obtaining `moment`. Returns false if the entry must not stay cached.
    pub(crate) fn put(&self, moment: Moment, (directory, name): (InodeId, &Name), cached: NameTtl) -> bool {
        let mut directories = self.directories.lock();
        let directory = directories.entry(directory).or_default();
        let may = directory.may_be_cached(Instant::now()) && self.moment() == moment;
        if may {
            directory.names.insert(name.clone(), cached);
        }
        may
    }
}

impl Directory {
    fn may_be_cached(&mut self, now: Instant) -> bool {
        self.distrusted_until = self.distrusted_until.filter(|until| *until > now);
        self.at_work == 0 && self.distrusted_until.is_none()
    }

    fn delays(&self) -> bool {
        self.at_work > 0 || self.moves > 0
    }

    fn is_needed(&self, now: Instant) -> bool {
        self.delays()
            || self.distrusted_until.is_some_and(|until| until > now)
            || self.names.values().any(|cached| cached.until > now)
    }

    fn fresh_readers(&self, now: Instant) -> Vec<u32> {
        let fresh = self.readers.iter().filter(|(_, answered)| now < **answered + TAKES_EFFECT_WITHIN);
        fresh.map(|(thread, _)| *thread).collect()
    }
}

/// If the map is full, removes the items that are no longer needed.
pub(super) fn prune<K: Eq + Hash, V>(map: &mut HashMap<K, V>, is_needed: impl Fn(&K, &mut V) -> bool) {
    if map.len() >= PRUNE_AT && map.len() == map.capacity() {
        map.retain(is_needed);
        // Reserve enough capacity to amortize the cost of the next sweep.
        map.reserve(map.len().max(PRUNE_AT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: InodeId = InodeId(7);
    const OTHER: InodeId = InodeId(8);
    const TTL: Duration = Duration::from_secs(60);

    fn name(text: &str) -> Name {
        Name::new(text.as_bytes().to_vec()).unwrap()
    }

    fn grant(names: &NameTtls, directory: InodeId, text: &str) -> Duration {
        let (moment, name) = (names.moment(), name(text));
        names.grant(moment, (directory, &name), Some(inode_of(text)), Reader::HoldsDirectory, TTL)
    }

    fn inode_of(text: &str) -> InodeId {
        InodeId(text.bytes().map(u64::from).sum())
    }

    #[test]
    fn an_inode_has_another_name_while_that_is_being_forgotten_or_has_expired_during_the_lookup() {
        let (names, file, new, asked) = (NameTtls::default(), inode_of("old"), name("new"), Instant::now());
        let other = |asked| names.other_name(file, (OTHER, &new), asked);
        let grant_new = || names.grant(names.moment(), (OTHER, &new), Some(file), Reader::HoldsDirectory, TTL);
        grant(&names, ONE, "old");
        assert_eq!(other(asked), None);
        names.forget(ONE, None);
        assert_eq!((other(asked), grant_new()), (Some((ONE, name("old"))), Duration::ZERO));
        names.forgotten(ONE);
        assert_eq!((other(asked), grant_new()), (None, TTL));
        assert!(names.leaving.lock().is_empty());

        let until = Instant::now();
        names.put(names.moment(), (ONE, &name("old")), NameTtl { stands_for: Some(file), until });
        std::thread::sleep(TAKES_EFFECT_WITHIN);
        assert_eq!(names.forget(ONE, None), Forget::Nothing);
        assert_eq!([other(until), other(until + Duration::from_nanos(1))], [Some((ONE, name("old"))), None]);
    }

    fn which(forget: Forget) -> Vec<Name> {
        let Forget::Names(mut which, _) = forget else { panic!("{forget:?}") };
        which.sort();
        which
    }

    #[test]
    fn names_of_the_directory_are_forgotten_and_no_others() {
        let names = NameTtls::default();
        assert_eq!(names.forget(ONE, None), Forget::Nothing);
        for (directory, text) in [(ONE, "a"), (ONE, "b"), (ONE, "a"), (OTHER, "c")] {
            assert_eq!(grant(&names, directory, text), TTL);
        }
        assert_eq!(which(names.forget(ONE, None)), [name("a"), name("b")]);
        assert!(names.is_forgetting(ONE) && !names.is_forgetting(OTHER));
        assert_eq!(grant(&names, ONE, "a"), Duration::ZERO, "it is not forgotten yet");
        assert_eq!(grant(&names, OTHER, "d"), TTL);
        assert_eq!(names.forget(ONE, None), Forget::Begun);
        names.forgotten(ONE);
        assert_eq!(names.forget(ONE, None), Forget::Nothing);
        assert_eq!(grant(&names, ONE, "a"), TTL);
        assert_eq!(which(names.forget(OTHER, None)), [name("c"), name("d")]);
    }

    #[test]
    fn a_recall_of_some_names_leaves_the_others() {
        let names = NameTtls::default();
        assert_eq!([grant(&names, ONE, "a"), grant(&names, ONE, "b")], [TTL; 2]);
        let moment = names.moment();
        assert_eq!(names.forget(ONE, Some(&[name("new")])), Forget::Nothing);
        assert_eq!(names.grant(moment, (ONE, &name("new")), None, Reader::HoldsDirectory, TTL), Duration::ZERO);
        assert_eq!(which(names.forget(ONE, Some(&[name("a"), name("new")]))), [name("a")]);
        names.forgotten(ONE);
        assert_eq!(which(names.forget(ONE, None)), [name("b")]);
    }

    #[test]
    fn what_leases_allowed_before_a_recall_is_not_cached_after_it() {
        let names = NameTtls::default();
        let moment = names.moment();
        assert_eq!(names.forget(ONE, None), Forget::Nothing);
        let late = names.grant(moment, (ONE, &name("a")), None, Reader::HoldsDirectory, TTL);
        assert_eq!((late, names.forget(ONE, None)), (Duration::ZERO, Forget::Nothing));
    }

    #[test]
    fn who_may_read_an_answer_late_is_known_or_it_may_not_be_cached() {
        let names = NameTtls::default();
        let grant = |thread| names.grant(names.moment(), (ONE, &name("a")), None, Reader::Thread(thread), TTL);
        assert_eq!(grant(0), Duration::ZERO);
        assert_eq!(grant(77), TTL);
        assert_eq!(names.forget(ONE, None), Forget::Names(vec![name("a")], vec![77]));
    }

    #[test]
    fn a_name_is_followed_to_its_new_place_also_while_it_is_being_forgotten() {
        let names = NameTtls::default();
        grant(&names, ONE, "covered");
        let cached = names.take((ONE, &name("covered"))).unwrap();
        assert_eq!(names.take((ONE, &name("covered"))), None);
        assert!(names.put(names.moment(), (OTHER, &name("new")), cached));
        assert_eq!(which(names.forget(OTHER, None)), [name("new")]);

        grant(&names, ONE, "recalled");
        assert_eq!(which(names.forget(ONE, None)), [name("recalled")]);
        let cached = names.take((ONE, &name("recalled"))).expect("the call will look for it in vain");
        assert!(!names.put(names.moment(), (OTHER, &name("newer")), cached), "others are being forgotten there");
        names.forget_moved(ONE, (OTHER, &name("newer")), cached);
        assert_eq!(names.take((OTHER, &name("newer"))), Some(cached), "the next rename may precede the invalidation");
        names.forgotten(OTHER);
        assert!(names.is_forgetting(OTHER), "one of two");
        names.forgotten(OTHER);
        assert!(!names.is_forgetting(OTHER) && names.is_forgetting(ONE));
    }

    #[test]
    fn the_target_directory_waits_from_the_start_of_a_move_until_the_entry_is_covered_or_forgotten() {
        let (names, old, new) = (Arc::new(NameTtls::default()), name("old"), name("new"));
        assert!(names.begin_move((ONE, &old), OTHER).is_none(), "an entry without a TTL delays nothing");
        for is_covered in [true, false] {
            grant(&names, ONE, "old");
            let moving = names.begin_move((ONE, &old), OTHER).unwrap();
            assert!(names.is_forgetting(OTHER) && !names.is_forgetting(ONE));
            let cached = names.take((ONE, &old)).unwrap();
            assert_eq!(cached, moving.cached);
            if is_covered {
                assert!(names.put(names.moment(), (OTHER, &new), cached));
            } else {
                names.forget_moved(ONE, (OTHER, &new), cached);
            }
            drop(moving);
            assert_eq!(names.is_forgetting(OTHER), !is_covered);
            assert_eq!(names.directories.lock()[&OTHER].until.is_some(), !is_covered);
        }
        // The inode that is being forgotten would get no TTL.
        names.grant(names.moment(), (ONE, &old), None, Reader::HoldsDirectory, TTL);
        let _moving = names.begin_move((ONE, &old), OTHER).unwrap();
        names.forgotten(OTHER);
        assert!(names.is_forgetting(OTHER) && names.directories.lock()[&OTHER].until.is_some());
    }

    #[test]
    fn distrust_concerns_one_directory_or_all() {
        let names = NameTtls::default();
        names.distrust(Some(ONE));
        assert_eq!([grant(&names, ONE, "a"), grant(&names, OTHER, "b")], [Duration::ZERO, TTL]);
        names.distrust(None);
        assert_eq!(grant(&names, OTHER, "b"), Duration::ZERO);
        *names.distrusted_until.lock() = Some(Instant::now());
        assert_eq!(grant(&names, OTHER, "b"), TTL);
    }

    #[test]
    fn only_a_client_without_stacks_stops_caching_while_it_shares_directories() {
        let (names, file) = (NameTtls::default(), inode_of("file"));
        let ends_in = |time: Duration| *names.distrusted_until.lock() = Some(Instant::now() + time);
        names.shared(OTHER, || true, false);
        names.shared(file, || false, true);
        assert_eq!(grant(&names, ONE, "a"), TTL);
        for (directory, is_known) in [(OTHER, true), (ONE, false)] {
            names.shared(directory, || is_known, true);
            assert_eq!(grant(&names, ONE, "a"), Duration::ZERO);
            ends_in(Duration::ZERO);
            assert_eq!(grant(&names, ONE, "a"), TTL);
        }

        ends_in(DISTRUST / 2);
        let renewed = Instant::now();
        names.shared(OTHER, || true, false);
        assert!(*names.distrusted_until.lock() >= Some(renewed + DISTRUST), "one stall is enough");
    }

    #[tokio::test(start_paused = true)]
    async fn a_getattr_waits_until_names_are_forgotten_or_have_ended() {
        let names = Arc::new(NameTtls::default());
        assert!(names.until_forgotten(ONE).await);
        let getattr = || {
            let names = names.clone();
            cairn_runtime::task::spawn(async move { names.until_forgotten(ONE).await })
        };
        grant(&names, ONE, "a");
        names.forget(ONE, None);
        let waits = getattr();
        tokio::task::yield_now().await;
        assert!(!waits.is_finished());
        names.forgotten(ONE);
        assert!(waits.await.unwrap());

        names.grant(names.moment(), (ONE, &name("a")), None, Reader::HoldsDirectory, Duration::from_millis(1));
        names.forget(ONE, None);
        // The invalidation never completes, as if it were blocked by the sender of the GETATTR.
        let begun = tokio::time::Instant::now();
        assert!(!getattr().await.unwrap());
        assert!(begun.elapsed() >= SHORTEST_TIMEOUT);

        names.forgotten(ONE);
        grant(&names, OTHER, "old");
        let _slow_rename = names.begin_move((OTHER, &name("old")), ONE).unwrap();
        assert!(getattr().await.unwrap());
    }
}
