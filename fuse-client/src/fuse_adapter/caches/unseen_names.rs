//! Does the work of `found_names` for callers in another PID namespace, whose requests have no thread ID.
//!
//! A rename has its source's directory locked from its first lookup to its end. An inode may therefore appear under a
//! new name as soon as that lock has been free since the last response about the old name. This module performs no I/O.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Attributes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::name_ttls::{CALL_ENDS_WITHIN, Place, prune};
use super::recent_replies::TAKES_EFFECT_WITHIN;

/// The names under which such callers have recently found each inode.
#[derive(Debug, Default)]
pub(crate) struct UnseenNames {
    records: Mutex<Records>,
    passed: Notify,
}

#[derive(Debug, Default)]
struct Records {
    names: HashMap<InodeId, Vec<Found>>,
    /// For each directory, a time before which all its renames have finished their lookups.
    free: HashMap<InodeId, Instant>,
    /// The directories of the lookups for which the client is waiting for a lock.
    passes: Vec<InodeId>,
    /// The arrivals of the lookups that wait for the cluster, and still need the names of that time.
    waiting: Vec<Weak<Instant>>,
}

#[derive(Debug)]
struct Found {
    place: Place,
    /// This is unset if the name is not known to be a hard link.
    ctime: Option<Timestamp>,
    at: Instant,
}

impl Found {
    /// Returns whether the rename of a lookup that has arrived at this time may have used the name.
    fn may_be_source(&self, arrived: Instant, free: &HashMap<InodeId, Instant>) -> bool {
        arrived < self.at + CALL_ENDS_WITHIN && free.get(&self.place.0).is_none_or(|free| *free <= self.at)
    }
}

impl UnseenNames {
    /// Keeps the names that a lookup needs, until the result is dropped.
    pub(crate) fn waits(&self, arrived: Instant) -> Arc<Instant> {
        let (guard, waiting) = (Arc::new(arrived), &mut self.records.lock().waiting);
        waiting.retain(|other| other.strong_count() > 0);
        waiting.push(Arc::downgrade(&guard));
        guard
    }

    /// Records that a caller is about to find an inode under a name.
    pub(super) fn found(&self, file: &Attributes, place: Place, now: Instant) {
        let Records { names, free, waiting, .. } = &mut *self.records.lock();
        let oldest = waiting.iter().filter_map(Weak::upgrade).fold(now, |oldest, arrived| oldest.min(*arrived));
        prune(names, |_, names| names.iter().any(|found| found.may_be_source(oldest, free)));
        let names = names.entry(file.inode).or_insert_with(|| Vec::with_capacity(1));
        names.retain(|found| found.place != place && found.may_be_source(oldest, free));
        names.push(Found { place, ctime: Some(file.ctime), at: now });
    }

    /// Records a source of a lookup that has arrived at this time. It may be a hard link that has existed at `ctime`.
    pub(crate) fn keep(&self, inode: InodeId, place: Place, ctime: Option<Timestamp>, arrived: Instant) {
        let Records { names, free, .. } = &mut *self.records.lock();
        let names = names.entry(inode).or_default();
        match names.iter_mut().find(|found| found.place == place && found.may_be_source(arrived, free)) {
            Some(found) => found.ctime = ctime,
            None => names.push(Found { place, ctime, at: arrived }),
        }
    }

    /// Returns the names that may be the source of a rename whose target is being looked up, including the `cached` one.
    pub(super) fn sources(
        &self,
        (target, arrived): (&Place, Instant),
        found: &Attributes,
        cached: Option<Place>,
    ) -> Vec<Place> {
        let records = self.records.lock();
        let may_have_moved = |earlier: &&Found| {
            (earlier.ctime != Some(found.ctime) || found.links == 1)
                && earlier.place != *target
                && earlier.may_be_source(arrived, &records.free)
        };
        let earlier = records.names.get(&found.inode).into_iter().flatten().filter(may_have_moved);
        earlier.map(|earlier| earlier.place.clone()).chain(cached).collect()
    }

    /// Works like [`Self::was_free`] for the renames of one entry.
    pub(super) fn was_unused(&self, inode: InodeId, place: &Place, at: Instant) {
        if let Some(names) = self.records.lock().names.get_mut(&inode) {
            names.retain(|found| found.place != *place || found.at >= at);
        }
    }

    /// Records that no rename was between its lookups in a directory, at this time or later.
    pub(crate) fn was_free(&self, directory: InodeId, at: Instant) {
        let mut records = self.records.lock();
        if !records.names.is_empty() {
            prune(&mut records.free, |_, free| at < *free + CALL_ENDS_WITHIN);
            records.free.entry(directory).and_modify(|free| *free = at.max(*free)).or_insert(at);
        }
    }

    /// Records that the client begins to wait for a lock, on behalf of a lookup in this directory.
    pub(super) fn begin_pass(&self, directory: InodeId) {
        self.records.lock().passes.push(directory);
    }

    pub(super) fn end_pass(&self, directory: InodeId) {
        self.records.lock().passes.extract_if(.., |it| *it == directory).next();
        self.passed.notify_waiters();
    }

    /// Delays a refused call that has started again, which would be refused again until the lock has been passed. The
    /// delay has a limit, because the request may come from the lock's holder instead.
    pub(super) async fn until_passed(&self, directory: InodeId) {
        let deadline = tokio::time::Instant::now() + TAKES_EFFECT_WITHIN;
        loop {
            let passed = self.passed.notified();
            let is_passing = self.records.lock().passes.contains(&directory);
            if !is_passing || tokio::time::timeout_at(deadline, passed).await.is_err() {
                return;
            }
        }
    }
}
