//! Notices when a lookup finds an inode that the same system call may have found under another name.
//!
//! A `rename` resolves its source and then its target. If another client moves the file in between, both names lead to
//! one inode. Linux takes them for hard links, and reports success without a request. This module records the previous
//! lookup of each thread, so that the handler can refuse the second one with ESTALE. Linux then repeats the call, but
//! only once, so the repetition is never refused.
//!
//! After a refusal, the directories are *watched*: their attributes get no TTL. Every path through them then begins
//! with a GETATTR, which shows that a refused call has started again. Only a `rename` checks both directories before its
//! two lookups. A lookup in a watched directory that directly follows another one is therefore the target of a rename.
//! Callers without a thread ID need another rule ([`super::unseen_names`]). This module performs no I/O.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::Attributes;
use parking_lot::Mutex;

use super::name_ttls::{CALL_ENDS_WITHIN, Place, prune};
use super::unseen_names::UnseenNames;

/// The requests that have waited during a handover arrive within this time after the first one.
const QUEUE_ENDS_WITHIN: Duration = Duration::from_secs(2);

/// The recent lookups of a mount.
#[derive(Debug, Default)]
pub(crate) struct FoundNames {
    records: Mutex<Records>,
    pub(crate) unseen: UnseenNames,
    watched: Mutex<HashMap<InodeId, Watch>>,
    /// Whether `watched` has entries, for the requests that find it empty.
    watches: AtomicBool,
}

#[derive(Debug, Default)]
struct Records {
    threads: HashMap<u32, Thread>,
    /// When the kernel has last asked to remove an entry from each directory. It held the directory's lock then, so no
    /// rename was between its two lookups.
    changed: HashMap<InodeId, Instant>,
    /// After a handover, the time of the first request and the threads that have sent one.
    adoption: Option<(Option<Instant>, HashSet<u32>)>,
}

#[derive(Debug)]
struct Watch {
    /// The time since which the kernel has had no valid attributes of the directory.
    since: Option<Instant>,
    until: Instant,
}

/// A response to a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Found {
    place: Place,
    inode: InodeId,
    ctime: Timestamp,
    at: Instant,
}

/// The request that has directly preceded a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Before {
    #[default]
    Other,
    Found(Found),
    /// A previous client may have received it.
    Unknown,
}

#[derive(Debug, Default)]
struct Thread {
    /// The entry that the last request has looked up, and the time of that request.
    last: Option<(Place, Instant)>,
    found: Option<Found>,
    before: Before,
    refusal: Option<Refusal>,
}

#[derive(Debug)]
struct Refusal {
    place: Place,
    at: Instant,
    /// Whether the call has started again. If Linux was only revalidating an entry, it ignores the refusal and looks
    /// the name up once more.
    is_repeated: bool,
}

/// A LOOKUP in progress.
#[derive(Clone, Debug)]
pub(crate) struct Lookup {
    pub(crate) thread: u32,
    pub(crate) place: Place,
    pub(crate) arrived: Instant,
    /// Whether the name is certain to be the target of a rename.
    pub(crate) is_target: bool,
    is_repeated: bool,
    before: Before,
}

/// The other name under which the call of a lookup may have found the same inode.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rival {
    At(Place),
    /// Only a previous client could tell.
    Unknown,
    /// The caller has no thread ID, and may be any of those that have found the inode under these names.
    Unseen(Vec<Place>),
}

impl FoundNames {
    /// Records that the next request of a thread may belong to a call that a previous client has served so far.
    pub(crate) fn adopted(&self) {
        self.records.lock().adoption = Some(Default::default());
    }

    /// Records a request about an inode. Those that Linux can send between the lookups of a rename are ignored.
    pub(crate) fn request(&self, thread: u32, operation: &str, inode: InodeId, now: Instant) {
        if matches!(operation, "lookup" | "getxattr" | "read" | "write" | "release" | "releasedir" | "forget") {
            return;
        }
        let mut records = self.records.lock();
        records.is_first(thread, now);
        if matches!(operation, "rename" | "unlink" | "rmdir") {
            prune(&mut records.changed, |_, at| now < *at + CALL_ENDS_WITHIN);
            records.changed.insert(inode, now);
            self.unseen.was_free(inode, now);
        }
        let Some(record) = records.threads.get_mut(&thread) else { return };
        record.advance(now);
        if record.refusal.is_none() || !matches!(operation, "getattr" | "readlink") {
            records.threads.remove(&thread);
        }
    }

    /// Records the arrival of a LOOKUP.
    pub(crate) fn begin(&self, thread: u32, place: Place, now: Instant) -> Lookup {
        let (mut before, mut is_repeated) = (Before::Other, false);
        if thread != 0 {
            let mut records = self.records.lock();
            let is_first = records.is_first(thread, now);
            prune(&mut records.threads, |_, record| record.is_needed(now));
            let record = records.threads.entry(thread).or_default();
            if record.last.as_ref().is_none_or(|(last, _)| *last != place) {
                let other = if is_first { Before::Unknown } else { Before::Other };
                record.before = record.advance(now).map_or(other, Before::Found);
            }
            (record.last, record.found) = (Some((place.clone(), now)), None);
            (before, is_repeated) = (record.before.clone(), record.refusal.as_ref().is_some_and(|it| it.is_repeated));
        }
        let since = self.with_watch(place.0, now, |watch| watch.since).flatten();
        let is_target = matches!(&before, Before::Found(source) if since.is_some_and(|since| since <= source.at));
        Lookup { thread, place, arrived: now, is_target, is_repeated, before }
    }

    /// Returns the name that may make the result of a lookup misleading. `cached` returns another name of the inode that
    /// the kernel may have used without a request, although no lease covers it any more.
    pub(crate) fn rival(
        &self,
        lookup: &Lookup,
        found: &Attributes,
        cached: impl FnOnce() -> Option<Place>,
    ) -> Option<Rival> {
        if lookup.is_repeated && !lookup.is_target {
            return None;
        }
        // Every change of a file's names changes its ctime, so hard links with the same ctime have existed together.
        let has_moved = |earlier: &Found| {
            earlier.inode == found.inode
                && earlier.place != lookup.place
                && (earlier.ctime != found.ctime || found.links == 1)
                && self.records.lock().changed.get(&earlier.place.0).is_none_or(|at| *at < earlier.at)
        };
        match &lookup.before {
            Before::Found(earlier) if has_moved(earlier) => Some(Rival::At(earlier.place.clone())),
            Before::Unknown => Some(Rival::Unknown),
            _ if lookup.is_target => None,
            _ => cached().map(Rival::At),
        }
    }

    /// Records that a thread is about to receive the result of its lookup.
    pub(crate) fn sent(&self, thread: u32, (parent, name): (InodeId, &Name), found: &Attributes, now: Instant) {
        let place = (parent, name.clone());
        if thread == 0 {
            return self.unseen.found(found, place, now);
        }
        let mut records = self.records.lock();
        let record = records.threads.entry(thread).or_default();
        record.refusal.take_if(|refusal| !refusal.is_repeated);
        record.found = Some(Found { place, inode: found.inode, ctime: found.ctime, at: now });
    }

    /// Records that a lookup is about to be refused. The caller must watch its directory.
    pub(crate) fn refused(&self, lookup: &Lookup, now: Instant) {
        let refusal = Refusal { place: lookup.place.clone(), at: now, is_repeated: false };
        self.records.lock().threads.entry(lookup.thread).or_default().refusal = Some(refusal);
    }

    /// Watches a directory. `invalidate` invalidates its attributes, and returns whether the kernel has had it.
    pub(crate) fn watch(&self, directory: InodeId, now: Instant, invalidate: impl FnOnce() -> bool) {
        let (mut watched, until) = (self.watched.lock(), now + CALL_ENDS_WITHIN);
        watched.retain(|_, watch| now < watch.until);
        self.watches.store(true, Ordering::SeqCst);
        let watch = watched.entry(directory).or_insert(Watch { since: None, until });
        watch.until = until;
        watch.since = watch.since.or_else(|| invalidate().then(Instant::now));
    }

    /// Returns whether the attributes of a directory must not get a TTL.
    pub(crate) fn is_watched(&self, directory: InodeId) -> bool {
        self.watches.load(Ordering::SeqCst) && self.with_watch(directory, Instant::now(), |_| ()).is_some()
    }

    fn with_watch<T>(&self, directory: InodeId, now: Instant, read: impl FnOnce(&Watch) -> T) -> Option<T> {
        let mut watched = self.watches.load(Ordering::SeqCst).then(|| self.watched.lock())?;
        if watched.values().all(|watch| watch.until <= now) {
            watched.clear();
            self.watches.store(false, Ordering::SeqCst);
        }
        if watched.get(&directory)?.until <= now {
            // The attributes may get a TTL now, so the next watch must begin anew.
            watched.remove(&directory);
        }
        watched.get(&directory).map(read)
    }
}

impl Records {
    /// Returns whether a request is the first of its thread, and may have waited during a handover.
    fn is_first(&mut self, thread: u32, now: Instant) -> bool {
        self.adoption.take_if(|(first, _)| now >= *first.get_or_insert(now) + QUEUE_ENDS_WITHIN);
        self.adoption.as_mut().is_some_and(|(_, threads)| threads.insert(thread))
    }
}

impl Thread {
    /// Records a request that does not look up the last name again. Returns what the last request has found.
    fn advance(&mut self, now: Instant) -> Option<Found> {
        let (last, found) = (self.last.take(), self.found.take());
        // The repetition has passed the refused name, or has ended at a name that does not exist.
        let is_over = |refusal: &mut Refusal| {
            let has_passed = last.is_some_and(|(last, _)| last == refusal.place || found.is_none());
            (std::mem::replace(&mut refusal.is_repeated, true) && has_passed) || now >= refusal.at + CALL_ENDS_WITHIN
        };
        self.refusal.take_if(is_over);
        found
    }

    fn is_needed(&self, now: Instant) -> bool {
        let (asked, answered) = (self.last.as_ref().map(|(_, at)| *at), self.found.as_ref().map(|found| found.at));
        asked.max(answered).max(self.refusal.as_ref().map(|it| it.at)).is_some_and(|at| now < at + CALL_ENDS_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::DataVersion;
    use cairn_proto::protocol::metadata::{NodeKind, XattrPresence};

    use super::*;

    const DIRECTORY: InodeId = InodeId(7);

    fn place(text: &str) -> Place {
        (DIRECTORY, Name::new(text.as_bytes().to_vec()).unwrap())
    }

    fn file(links: u32, changed: i64) -> Attributes {
        let time = Timestamp { seconds: changed, nanos: 0 };
        Attributes {
            inode: InodeId(9),
            kind: NodeKind::File,
            links,
            mode: 0o644,
            uid: 0,
            gid: 0,
            device: 0,
            size: 0,
            allocated: 0,
            data_version: DataVersion(0),
            xattrs: XattrPresence::default(),
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
        }
    }

    /// Looks a name up as the handler does, and returns what the thread gets.
    fn look_up(names: &FoundNames, thread: u32, name: &str, found: Attributes, cached: Option<&str>) -> &'static str {
        let lookup = names.begin(thread, place(name), Instant::now());
        if names.rival(&lookup, &found, || cached.map(place)).is_none() {
            names.sent(thread, (DIRECTORY, &lookup.place.1), &found, Instant::now());
            return "found";
        }
        names.watch(DIRECTORY, Instant::now(), || true);
        if lookup.is_target {
            return "target";
        }
        names.refused(&lookup, Instant::now());
        "refused"
    }

    fn request(names: &FoundNames, thread: u32, operation: &str) {
        names.request(thread, operation, DIRECTORY, Instant::now());
    }

    #[test]
    fn a_refusal_lasts_until_its_thread_starts_again_and_is_not_repeated() {
        let names = FoundNames::default();
        assert_eq!(look_up(&names, 1, "todo", file(1, 1), None), "found");
        assert_eq!(look_up(&names, 1, "done", file(1, 2), None), "refused");
        request(&names, 2, "getattr");
        assert_eq!(look_up(&names, 2, "done", file(1, 2), None), "found");
        assert_eq!(look_up(&names, 1, "done", file(1, 2), None), "refused", "the first one was a revalidation");
        request(&names, 1, "getattr");
        assert_eq!(look_up(&names, 1, "todo", file(1, 3), Some("done")), "found");
        assert_eq!(look_up(&names, 1, "done", file(1, 4), None), "target");
        request(&names, 1, "getattr");
        assert_eq!(look_up(&names, 1, "done", file(1, 4), Some("todo")), "refused", "this is another call");
    }

    #[test]
    fn a_repetition_ends_at_a_missing_name() {
        let names = FoundNames::default();
        assert_eq!(look_up(&names, 1, "done", file(1, 2), Some("todo")), "refused");
        request(&names, 1, "getattr");
        names.begin(1, place("todo"), Instant::now());
        request(&names, 1, "getattr");
        assert_eq!(look_up(&names, 1, "done", file(1, 2), Some("todo")), "refused");
    }

    #[test]
    fn hard_links_separate_calls_and_the_kernels_own_renames_are_not_refused() {
        let second = |found, between: &[(u32, &str)]| {
            let names = FoundNames::default();
            look_up(&names, 1, "one", file(2, 1), None);
            between.iter().for_each(|(thread, operation)| request(&names, *thread, operation));
            look_up(&names, 1, "other", found, None)
        };
        assert_eq!(second(file(2, 1), &[]), "found");
        assert_eq!(second(file(2, 2), &[(1, "getattr")]), "found");
        assert_eq!(second(file(2, 2), &[(2, "rename")]), "found");
        assert_eq!(second(file(2, 2), &[(2, "getattr"), (1, "release")]), "refused");
    }

    #[test]
    fn callers_without_an_id_are_refused_until_the_old_directorys_lock_has_been_free() {
        let (names, begun) = (FoundNames::default(), Instant::now());
        let at = |milliseconds| begun + Duration::from_millis(milliseconds);
        let sources = |found, now| names.unseen.sources((&place("done"), now), &found, None);
        names.sent(0, (DIRECTORY, &place("todo").1), &file(2, 1), at(2));
        for other in 10..10_000 {
            names.sent(0, (DIRECTORY, &place("other").1), &Attributes { inode: InodeId(other), ..file(1, 1) }, at(2));
        }
        assert_eq!(sources(file(2, 1), at(3)), [], "hard links");
        assert_eq!(sources(file(2, 2), at(1) + CALL_ENDS_WITHIN), [place("todo")]);
        assert_eq!(sources(file(2, 2), at(2) + CALL_ENDS_WITHIN), []);
        names.unseen.was_unused(file(1, 1).inode, &place("other"), at(3));
        names.request(0, "rename", DIRECTORY, at(1));
        names.request(0, "rename", InodeId(8), at(3));
        assert_eq!(sources(file(2, 2), at(4)), [place("todo")]);
        names.request(0, "rename", DIRECTORY, at(3));
        assert_eq!(sources(file(2, 2), at(4)), []);
    }

    #[test]
    fn a_slow_lookup_without_an_id_keeps_its_sources() {
        for waits in [true, false] {
            let (names, begun) = (FoundNames::default(), Instant::now());
            names.sent(0, (DIRECTORY, &place("todo").1), &file(1, 1), begun);
            let _guard = waits.then(|| names.unseen.waits(begun));
            for other in 10..10_000 {
                let other = Attributes { inode: InodeId(other), ..file(1, 1) };
                names.sent(0, (DIRECTORY, &place("other").1), &other, begun + CALL_ENDS_WITHIN);
            }
            assert_eq!(names.unseen.sources((&place("done"), begun), &file(1, 2), None).len(), usize::from(waits));
        }
    }

    #[test]
    fn only_the_first_request_of_a_thread_soon_after_a_handover_is_in_doubt() {
        let (names, now) = (FoundNames::default(), Instant::now());
        names.adopted();
        names.request(1, "getattr", DIRECTORY, now);
        let rival = |thread, at| names.rival(&names.begin(thread, place("done"), at), &file(1, 1), || None);
        let late = now + QUEUE_ENDS_WITHIN;
        assert_eq!([rival(1, now), rival(2, late - Duration::from_millis(1))], [None, Some(Rival::Unknown)]);
        assert_eq!(rival(3, late), None);
    }

    #[test]
    fn watches_and_the_records_of_ended_threads_expire() {
        let (names, now) = (FoundNames::default(), Instant::now());
        names.watch(DIRECTORY, now, || true);
        let is_watched = |at| names.with_watch(DIRECTORY, at, |_| ()).is_some();
        assert!(is_watched(now + CALL_ENDS_WITHIN - Duration::from_millis(1)) && !is_watched(now + CALL_ENDS_WITHIN));
        for thread in 1..20_000 {
            names.begin(thread, place("done"), now + Duration::from_secs(thread.into()));
        }
        assert!(names.records.lock().threads.len() < 4096);
    }
}
