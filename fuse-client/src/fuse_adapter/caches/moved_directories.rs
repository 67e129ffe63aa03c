//! Helps the kernel to follow directories that other clients have moved.
//!
//! Linux has one cached entry for a directory. If a lookup finds the directory under another parent, Linux moves that
//! entry, for which it needs the mount's rename lock and the old parent's lock. It does not wait for them, but fails
//! with ESTALE and repeats the system call once. A `rename` holds the rename lock during its own lookups, so it would
//! fail every time.
//!
//! Before the repeated call takes any lock, it requests the attributes of the new parent. The client delays that request
//! until one of its own threads has looked up the directory, which moves the entry.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use parking_lot::Mutex;

use super::own_lookup::Target;
use crate::fuse_adapter::handover::in_flight::InFlight;

/// The time limit of the client's own call on its mount, which may need a lock that the delayed thread holds.
pub(crate) const FOLLOW_WITHIN: Duration = Duration::from_secs(1);
/// That limit while the cluster is slow. A thread's request for the attributes of the new parent is expected as long.
const SLOWLY_WITHIN: Duration = Duration::from_secs(10);

/// The places of the directories in the kernel's cache.
#[derive(Debug, Default)]
pub(crate) struct MovedDirectories {
    places: Mutex<HashMap<InodeId, Place>>,
    retries: Mutex<Vec<Retry>>,
    /// The length of `retries`, for the requests that find it empty.
    expected: AtomicUsize,
    /// The queries and renames in progress. They may hold a lock that the client's own lookup needs.
    pub(crate) calls: InFlight,
}

/// Where the kernel was last told that a directory is.
#[derive(Debug)]
struct Place {
    parent: InodeId,
    name: Name,
    /// The number of responses about the directory that the kernel has not forgotten.
    lookups: u64,
    /// Whether the kernel's entry may still be under an earlier parent.
    may_lag: bool,
}

/// A thread whose lookup of a directory may have failed in the kernel.
#[derive(Debug)]
struct Retry {
    thread: u32,
    parent: InodeId,
    directory: InodeId,
    until: Instant,
}

impl MovedDirectories {
    /// Records a response about a directory. `may_be_known` says whether the kernel may have learned of the directory
    /// from a previous client.
    pub(crate) fn sent(&self, directory: InodeId, (parent, name): (InodeId, &Name), may_be_known: bool) {
        let mut places = self.places.lock();
        let (lookups, may_lag) = match places.get(&directory) {
            Some(old) => (old.lookups + 1, old.may_lag || old.parent != parent),
            None => (1, may_be_known),
        };
        places.insert(directory, Place { parent, name: name.clone(), lookups, may_lag });
    }

    /// Records that the kernel itself has renamed a directory.
    pub(crate) fn renamed(&self, directory: InodeId, (parent, name): (InodeId, &Name)) {
        if let Some(place) = self.places.lock().get_mut(&directory) {
            (place.parent, place.name, place.may_lag) = (parent, name.clone(), false);
        }
    }

    /// Returns whether the kernel was last told that a directory is in this place.
    pub(crate) fn is_at(&self, directory: InodeId, (parent, name): (InodeId, &Name)) -> bool {
        self.places.lock().get(&directory).is_some_and(|place| (place.parent, &place.name) == (parent, name))
    }

    /// Returns whether an inode is a directory that the kernel has found under a name.
    pub(crate) fn knows(&self, inode: InodeId) -> bool {
        self.places.lock().contains_key(&inode)
    }

    /// Records that the kernel has forgotten some responses about an inode.
    pub(crate) fn forgotten(&self, inode: InodeId, lookups: u64) {
        let mut places = self.places.lock();
        match places.get_mut(&inode) {
            Some(place) if place.lookups > lookups => place.lookups -= lookups,
            Some(_) => drop(places.remove(&inode)),
            None => {}
        }
    }

    /// Records that a thread is about to receive the response to its lookup of a directory. Returns whether the lookup
    /// may fail in the kernel. The caller must then invalidate the attributes of the parent.
    pub(crate) fn expect_retry(&self, thread: u32, directory: InodeId, now: Instant) -> bool {
        let lagging = self.places.lock().get(&directory).filter(|place| place.may_lag).map(|place| place.parent);
        let Some(parent) = lagging else { return false };
        self.with_retries(now, |retries| {
            retries.retain(|retry| (retry.thread, retry.directory) != (thread, directory));
            retries.push(Retry { thread, parent, directory, until: now + SLOWLY_WITHIN });
        });
        true
    }

    /// Returns whether some thread must request the attributes of a directory, so that they must not get a TTL.
    pub(crate) fn awaits_request(&self, parent: InodeId) -> bool {
        self.expected.load(Ordering::SeqCst) > 0
            && self.with_retries(Instant::now(), |retries| retries.iter().any(|retry| retry.parent == parent))
    }

    /// Returns the directories that must be looked up before a thread gets the attributes of `parent`.
    pub(crate) fn take_due(&self, thread: u32, parent: InodeId, now: Instant) -> Vec<InodeId> {
        if self.expected.load(Ordering::SeqCst) == 0 {
            return Vec::new();
        }
        self.with_retries(now, |retries| {
            let due = retries.extract_if(.., |retry| (retry.thread, retry.parent) == (thread, parent));
            due.map(|retry| retry.directory).collect()
        })
    }

    /// Returns the entry to look up, unless the kernel is known to have the directory in its place.
    pub(crate) fn target(&self, directory: InodeId) -> Option<Target> {
        let places = self.places.lock();
        let place = places.get(&directory).filter(|place| place.may_lag)?;
        let (mut names, mut at) = (Vec::new(), place.parent);
        // Outdated places can form a cycle.
        while let Some(above) = places.get(&at).filter(|_| names.len() < places.len()) {
            names.push(above.name.clone());
            at = above.parent;
        }
        names.reverse();
        Some(Target { parent: place.parent, path: (at == InodeId::ROOT).then_some(names), name: place.name.clone() })
    }

    /// Records that a lookup of a directory under `parent` has succeeded.
    pub(crate) fn followed(&self, directory: InodeId, parent: InodeId) {
        if let Some(place) = self.places.lock().get_mut(&directory).filter(|place| place.parent == parent) {
            place.may_lag = false;
            self.with_retries(Instant::now(), |retries| retries.retain(|retry| retry.directory != directory));
        }
    }

    /// Waits until calls have been absent for [`FOLLOW_WITHIN`], but at most for [`SLOWLY_WITHIN`].
    pub(crate) async fn time_limit(&self) {
        let (step, mut idle, begun) = (FOLLOW_WITHIN / 100, Duration::ZERO, tokio::time::Instant::now());
        while idle < FOLLOW_WITHIN && begun.elapsed() < SLOWLY_WITHIN {
            tokio::time::sleep(step).await;
            idle += step * u32::from(self.calls.is_empty());
        }
    }

    fn with_retries<T>(&self, now: Instant, work: impl FnOnce(&mut Vec<Retry>) -> T) -> T {
        let mut retries = self.retries.lock();
        retries.retain(|retry| now < retry.until);
        let result = work(&mut retries);
        self.expected.store(retries.len(), Ordering::SeqCst);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: InodeId = InodeId(7);
    const NEW: InodeId = InodeId(8);
    const JOB: InodeId = InodeId(9);

    fn name(text: &str) -> Name {
        Name::new(text.as_bytes().to_vec()).unwrap()
    }

    fn after_a_move() -> MovedDirectories {
        let moved = MovedDirectories::default();
        moved.sent(NEW, (InodeId::ROOT, &name("work")), false);
        moved.sent(JOB, (OLD, &name("job")), false);
        moved.sent(JOB, (OLD, &name("renamed")), false);
        assert!(!moved.expect_retry(1, JOB, Instant::now()), "a move within one parent needs no lock");
        moved.sent(JOB, (NEW, &name("job")), false);
        moved
    }

    #[test]
    fn only_the_thread_of_the_lookup_waits_and_only_for_a_time() {
        let (moved, now) = (after_a_move(), Instant::now() + Duration::from_secs(3600));
        assert!(moved.expect_retry(1, JOB, now) && moved.expect_retry(2, JOB, now));
        assert!(moved.awaits_request(NEW) && !moved.awaits_request(OLD));
        assert!(moved.take_due(3, NEW, now).is_empty() && moved.take_due(1, OLD, now).is_empty());
        assert_eq!(moved.take_due(1, NEW, now + SLOWLY_WITHIN - Duration::from_millis(1)), [JOB]);
        assert!(moved.take_due(2, NEW, now + SLOWLY_WITHIN).is_empty() && !moved.awaits_request(NEW));
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_of_other_calls_extends_the_limit_up_to_a_bound() {
        for (call, limit) in [(0, 1), (3, 4), (8, 9), (60, 10)] {
            let (moved, begun) = (MovedDirectories::default(), tokio::time::Instant::now());
            tokio::spawn(moved.calls.during(tokio::time::sleep(Duration::from_secs(call))));
            moved.time_limit().await;
            assert_eq!(begun.elapsed().as_secs_f64().round(), f64::from(limit), "a call of {call} s");
        }
    }

    #[test]
    fn a_directory_lags_until_the_kernel_has_followed_or_forgotten_it() {
        let moved = after_a_move();
        assert_eq!(moved.target(JOB), Some(Target { parent: NEW, path: Some(vec![name("work")]), name: name("job") }));
        moved.followed(JOB, OLD);
        moved.forgotten(JOB, 2);
        assert!(moved.target(JOB).is_some());
        assert!(moved.expect_retry(1, JOB, Instant::now()));
        moved.followed(JOB, NEW);
        assert!(moved.target(JOB).is_none() && !moved.awaits_request(NEW));

        let moved = after_a_move();
        moved.forgotten(JOB, 3);
        assert_eq!(moved.places.lock().len(), 1);
        moved.sent(JOB, (OLD, &name("job")), false);
        assert_eq!(moved.target(JOB), None);
    }

    #[test]
    fn a_cycle_of_outdated_places_gives_no_path() {
        let moved = after_a_move();
        moved.sent(NEW, (JOB, &name("work")), false);
        assert_eq!(moved.target(JOB).unwrap().path, None);
    }
}
