//! Names that the kernel may have cached. When the lease on a directory goes, exactly these have to be looked up again,
//! and what is mounted on them, runs from them or lies under an overlay stays.
//!
//! The notification about a name waits for the directory's lock. A create or a rename there holds that until it is
//! answered, which may take until another mount has had its recall answered. So no recall waits for the notification.
//! Instead the directory's attributes are invalidated, for which the kernel takes no lock, and which it requests before
//! it goes through the directory again. That GETATTR is answered when the names have expired. Whoever sent it may hold
//! the lock itself, so it waits no longer than the names' TTL.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_common::ids::InodeId;
use cairn_common::name::Name;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::Notify;

use super::caller_task::sees_callers;
use super::recent_replies::TAKES_EFFECT_WITHIN;

/// After a GETATTR has waited in vain, names of its directory get no TTL for so long.
const DISTRUST: Duration = Duration::from_secs(60);
/// Names of a directory, and directories, that are kept before old ones are looked for.
const TIDY_AT: usize = 1024;

/// Who reads an answer that brings a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// The kernel holds the directory's lock until it has read the answer.
    HoldsDirectory,
    /// This thread, which may hold nothing; 0: one that cannot be seen.
    Thread(u32),
}

/// A moment before the leases were read that allow a name to be cached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Moment(u64);

/// What the kernel may have cached of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NameTtl {
    /// None: that it does not exist.
    pub(super) stands_for: Option<InodeId>,
    /// When it ends by itself, at the latest.
    pub(super) until: Instant,
}

/// What is to be done when the lease on a directory's names goes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Forget {
    /// The kernel has no name in it cached.
    Nothing,
    /// An earlier call has to do with these names still.
    Begun,
    /// These names, after these threads have read their answers. [`NameTtls::forgotten`] ends it.
    Names(Vec<Name>, Vec<u32>),
}

/// Names by directory.
#[derive(Debug, Default)]
pub(super) struct NameTtls {
    directories: Mutex<HashMap<InodeId, Directory>>,
    /// Counted under the lock of `directories`, after the lease has gone.
    recalls: AtomicU64,
    /// Calls that are at work.
    at_work: AtomicUsize,
    ended: Notify,
    /// Held while an answer is decided and written.
    answering: RwLock<()>,
}

#[derive(Debug, Default)]
struct Directory {
    names: HashMap<Name, NameTtl>,
    /// Those that calls are at work on.
    forgetting: HashMap<Name, NameTtl>,
    /// Threads that got an answer with one, and when.
    readers: HashMap<u32, Instant>,
    /// Calls that are at work on names in it.
    at_work: u32,
    /// No name of theirs lives longer.
    until: Option<Instant>,
    distrusted_until: Option<Instant>,
}

impl NameTtls {
    /// To be read before the leases are.
    pub(super) fn moment(&self) -> Moment {
        Moment(self.recalls.load(Ordering::SeqCst))
    }

    /// To be held from before an answer is decided until it is written, if a thread without the directory's
    /// lock may read it.
    pub(super) fn answering(&self) -> RwLockReadGuard<'_, ()> {
        self.answering.read()
    }

    /// Until all answers that are decided are written.
    pub(super) fn until_written(&self) {
        drop(self.answering.write());
    }

    /// The kernel is about to get a name for which leases, read after `moment`, allow this `ttl`. Answers the TTL that
    /// it may have.
    pub(super) fn grant(
        &self,
        moment: Moment,
        (directory, name): (InodeId, &Name),
        stands_for: Option<InodeId>,
        reader: Reader,
        ttl: Duration,
    ) -> Duration {
        if ttl.is_zero() || (reader != Reader::HoldsDirectory && !is_seen(reader)) {
            return Duration::ZERO;
        }
        let now = Instant::now();
        let mut directories = self.directories.lock();
        tidy(&mut directories, |_, directory| directory.is_of_use(now));
        let directory = directories.entry(directory).or_default();
        if !directory.may_be_told(now) || self.moment() != moment {
            return Duration::ZERO;
        }
        if let Reader::Thread(thread) = reader {
            tidy(&mut directory.readers, |_, answered| now < *answered + TAKES_EFFECT_WITHIN);
            directory.readers.insert(thread, now);
        }
        tidy(&mut directory.names, |_, cached| now < cached.until);
        directory.names.insert(name.clone(), NameTtl { stands_for, until: now + ttl + TAKES_EFFECT_WITHIN });
        ttl
    }

    /// The lease on a directory's names has gone. Until the names are forgotten no answer about the directory may have
    /// a TTL.
    pub(super) fn forget(&self, directory: InodeId) -> Forget {
        let now = Instant::now();
        let mut directories = self.directories.lock();
        self.recalls.fetch_add(1, Ordering::SeqCst);
        let Some(directory) = directories.get_mut(&directory) else { return Forget::Nothing };
        let names = std::mem::take(&mut directory.names);
        let until = names.values().map(|cached| cached.until).max().filter(|until| *until > now);
        let Some(until) = until else {
            return if directory.at_work == 0 { Forget::Nothing } else { Forget::Begun };
        };
        let readers = directory.fresh_readers(now);
        self.begin(directory, until);
        let which = names.keys().cloned().collect();
        directory.forgetting.extend(names);
        Forget::Names(which, readers)
    }

    /// A rename has moved a cached name to the directory `to`, where no lease covers it. Answers which threads may
    /// still read an answer about it.
    pub(super) fn forget_moved(&self, from: InodeId, to: InodeId, cached: NameTtl) -> Vec<u32> {
        let now = Instant::now();
        let mut directories = self.directories.lock();
        let readers = directories.entry(from).or_default();
        // More names may go the same way.
        readers.distrusted_until = Some(now + DISTRUST);
        let readers = readers.fresh_readers(now);
        self.begin(directories.entry(to).or_default(), cached.until);
        readers
    }

    fn begin(&self, directory: &mut Directory, until: Instant) {
        directory.at_work += 1;
        directory.until = directory.until.max(Some(until));
        self.at_work.fetch_add(1, Ordering::SeqCst);
    }

    /// The kernel has forgotten what a call was to make it forget.
    pub(super) fn forgotten(&self, directory: InodeId) {
        if let Some(directory) = self.directories.lock().get_mut(&directory) {
            directory.at_work = directory.at_work.saturating_sub(1);
            if directory.at_work == 0 {
                (directory.until, directory.forgetting) = (None, HashMap::new());
            }
        }
        self.at_work.fetch_sub(1, Ordering::SeqCst);
        self.ended.notify_waiters();
    }

    /// Whether the kernel is still to forget names in it.
    pub(super) fn is_forgetting(&self, directory: InodeId) -> bool {
        self.at_work.load(Ordering::SeqCst) > 0
            && self.directories.lock().get(&directory).is_some_and(|directory| directory.at_work > 0)
    }

    /// Until it has forgotten them, or they have ended by themselves: then the answer is false.
    pub(super) async fn until_forgotten(&self, inode: InodeId) -> bool {
        while self.is_forgetting(inode) {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            // From here on no end is missed.
            ended.as_mut().enable();
            let until = self.directories.lock().get(&inode).and_then(|directory| directory.until);
            // They have ended by themselves: nobody is held up.
            let Some(until) = until.filter(|until| *until > Instant::now()) else { return true };
            if tokio::time::timeout_at(until.into(), ended).await.is_err() {
                if let Some(directory) = self.directories.lock().get_mut(&inode) {
                    directory.distrusted_until = Some(Instant::now() + DISTRUST);
                }
                return false;
            }
        }
        true
    }

    /// What the kernel may have cached of a name that a rename is about to move.
    pub(super) fn take(&self, (directory, name): (InodeId, &Name)) -> Option<NameTtl> {
        let mut directories = self.directories.lock();
        let directory = directories.get_mut(&directory)?;
        // A call that waits for the rename will not find the name any more.
        let cached = directory.names.remove(name).or_else(|| directory.forgetting.remove(name))?;
        (cached.until > Instant::now()).then_some(cached)
    }

    /// The name stays cached at its new place, where leases cover it that were read after `moment`. Answers false if it
    /// may not.
    pub(super) fn put(&self, moment: Moment, (directory, name): (InodeId, &Name), cached: NameTtl) -> bool {
        let mut directories = self.directories.lock();
        let directory = directories.entry(directory).or_default();
        let may = directory.may_be_told(Instant::now()) && self.moment() == moment;
        if may {
            directory.names.insert(name.clone(), cached);
        }
        may
    }
}

impl Directory {
    fn may_be_told(&mut self, now: Instant) -> bool {
        self.distrusted_until = self.distrusted_until.filter(|until| *until > now);
        self.at_work == 0 && self.distrusted_until.is_none()
    }

    fn is_of_use(&self, now: Instant) -> bool {
        self.at_work > 0
            || self.distrusted_until.is_some_and(|until| until > now)
            || self.names.values().any(|cached| cached.until > now)
    }

    fn fresh_readers(&self, now: Instant) -> Vec<u32> {
        let fresh = self.readers.iter().filter(|(_, answered)| now < **answered + TAKES_EFFECT_WITHIN);
        fresh.map(|(thread, _)| *thread).collect()
    }
}

fn is_seen(reader: Reader) -> bool {
    reader != Reader::Thread(0) && sees_callers()
}

/// Drops what is of no use whenever the map is full.
fn tidy<K: Eq + Hash, V>(map: &mut HashMap<K, V>, is_of_use: impl Fn(&K, &mut V) -> bool) {
    if map.len() >= TIDY_AT && map.len() == map.capacity() {
        map.retain(is_of_use);
        // So much room that the next look is worth its while.
        map.reserve(map.len().max(TIDY_AT));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const ONE: InodeId = InodeId(7);
    const OTHER: InodeId = InodeId(8);
    const TTL: Duration = Duration::from_secs(60);

    fn name(text: &str) -> Name {
        Name::new(text.as_bytes().to_vec()).unwrap()
    }

    fn grant(names: &NameTtls, directory: InodeId, text: &str) -> Duration {
        let (moment, name) = (names.moment(), name(text));
        names.grant(moment, (directory, &name), Some(InodeId(9)), Reader::HoldsDirectory, TTL)
    }

    fn which(forget: Forget) -> Vec<Name> {
        let Forget::Names(mut which, _) = forget else { panic!("{forget:?}") };
        which.sort();
        which
    }

    #[test]
    fn names_of_the_directory_are_forgotten_and_no_others() {
        let names = NameTtls::default();
        assert_eq!(names.forget(ONE), Forget::Nothing);
        for (directory, text) in [(ONE, "a"), (ONE, "b"), (ONE, "a"), (OTHER, "c")] {
            assert_eq!(grant(&names, directory, text), TTL);
        }
        assert_eq!(which(names.forget(ONE)), [name("a"), name("b")]);
        assert!(names.is_forgetting(ONE) && !names.is_forgetting(OTHER));
        assert_eq!(grant(&names, ONE, "a"), Duration::ZERO, "it is not forgotten yet");
        assert_eq!(grant(&names, OTHER, "d"), TTL);
        assert_eq!(names.forget(ONE), Forget::Begun);
        names.forgotten(ONE);
        assert_eq!(names.forget(ONE), Forget::Nothing);
        assert_eq!(grant(&names, ONE, "a"), TTL);
        assert_eq!(which(names.forget(OTHER)), [name("c"), name("d")]);
    }

    #[test]
    fn what_leases_allowed_before_a_recall_is_not_cached_after_it() {
        let names = NameTtls::default();
        let moment = names.moment();
        assert_eq!(names.forget(ONE), Forget::Nothing);
        let late = names.grant(moment, (ONE, &name("a")), None, Reader::HoldsDirectory, TTL);
        assert_eq!((late, names.forget(ONE)), (Duration::ZERO, Forget::Nothing));
    }

    #[test]
    fn who_may_read_an_answer_late_is_known_or_it_may_not_be_cached() {
        let names = NameTtls::default();
        let grant = |thread| names.grant(names.moment(), (ONE, &name("a")), None, Reader::Thread(thread), TTL);
        assert_eq!(grant(0), Duration::ZERO);
        assert_eq!(grant(77), TTL);
        assert_eq!(names.forget(ONE), Forget::Names(vec![name("a")], vec![77]));
    }

    #[test]
    fn a_name_is_followed_to_its_new_place_also_while_it_is_being_forgotten() {
        let names = NameTtls::default();
        grant(&names, ONE, "covered");
        let cached = names.take((ONE, &name("covered"))).unwrap();
        assert_eq!(names.take((ONE, &name("covered"))), None);
        assert!(names.put(names.moment(), (OTHER, &name("new")), cached));
        assert_eq!(which(names.forget(OTHER)), [name("new")]);

        grant(&names, ONE, "recalled");
        assert_eq!(which(names.forget(ONE)), [name("recalled")]);
        let cached = names.take((ONE, &name("recalled"))).expect("the call will look for it in vain");
        assert!(!names.put(names.moment(), (OTHER, &name("newer")), cached), "others are being forgotten there");
        names.forget_moved(ONE, OTHER, cached);
        names.forgotten(OTHER);
        assert!(names.is_forgetting(OTHER), "one of two");
        names.forgotten(OTHER);
        assert!(!names.is_forgetting(OTHER) && names.is_forgetting(ONE));
    }

    #[tokio::test]
    async fn a_getattr_waits_until_names_are_forgotten_or_have_ended() {
        let names = Arc::new(NameTtls::default());
        assert!(names.until_forgotten(ONE).await);
        let getattr = || {
            let names = names.clone();
            tokio::spawn(async move { names.until_forgotten(ONE).await })
        };
        grant(&names, ONE, "a");
        names.forget(ONE);
        let waits = getattr();
        tokio::task::yield_now().await;
        assert!(!waits.is_finished());
        names.forgotten(ONE);
        assert!(waits.await.unwrap());

        names.grant(names.moment(), (ONE, &name("a")), None, Reader::HoldsDirectory, Duration::from_millis(1));
        names.forget(ONE);
        // Whoever is to forget them waits for the sender of the GETATTR.
        assert!(!getattr().await.unwrap());
        names.forgotten(ONE);
        assert_eq!(grant(&names, ONE, "a"), Duration::ZERO, "the same would come again");
    }
}
