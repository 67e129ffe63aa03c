//! Wraps the lease cache with a lock and a clock, so that the client's threads and tasks can share the cache. The
//! cache's lock may be taken while a file's lock is held, but the two locks are never taken in the opposite order. No
//! code waits while holding the cache's lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::cluster::{Answer, LeaseClock, LeaseTime};
use cairn_proto::ids::{CommitSequence, DataVersion, InodeId};
use cairn_proto::protocol::metadata::{LeaseGrant, Query};
use parking_lot::{Mutex, MutexGuard};

use crate::lease::{CacheLimits, Fact, InFlightRequest, LeaseCache};

/// The client's lease cache and lease clock.
#[derive(Debug)]
pub struct LeaseManager {
    cache: Mutex<LeaseCache>,
    clock: Arc<LeaseClock>,
    /// The number of application requests that were served from memory. `misses` counts the queries sent to the
    /// cluster.
    hits: AtomicU64,
    misses: AtomicU64,
}

/// A query that has been sent and has no response yet. Dropping this value abandons the query.
pub struct InFlightQuery<'a> {
    manager: &'a LeaseManager,
    request: Option<InFlightRequest>,
}

/// A guard for exclusive leases that are being released. The client ignores any new lease on these inodes until the
/// guard is dropped. Dropping the guard takes the lock of the [`LeaseManager`].
#[must_use = "to be kept until the cluster has answered"]
pub struct LeaseRelease<'a> {
    manager: &'a LeaseManager,
    inodes: Vec<InodeId>,
}

impl LeaseRelease<'_> {
    /// Returns the inodes whose leases are being released.
    pub fn inodes(&self) -> &[InodeId] {
        &self.inodes
    }
}

impl Drop for LeaseRelease<'_> {
    fn drop(&mut self) {
        let mut cache = self.manager.lock();
        self.inodes.iter().for_each(|inode| cache.end_lease_release(*inode));
    }
}

impl LeaseManager {
    /// Creates an empty cache.
    pub fn new(clock: Arc<LeaseClock>, limits: CacheLimits) -> Self {
        let cache = Mutex::new(LeaseCache::new(limits));
        Self { cache, clock, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    /// Locks the cache.
    pub fn lock(&self) -> MutexGuard<'_, LeaseCache> {
        self.cache.lock()
    }

    /// Returns the current lease epoch, lease expiry and time.
    pub fn time(&self) -> LeaseTime {
        self.clock.read()
    }

    /// Returns the clock that [`Self::time`] reads.
    pub fn clock(&self) -> &Arc<LeaseClock> {
        &self.clock
    }

    /// Runs `read` on the cache and returns the result. `read` also receives the current time, which it needs to check
    /// whether the leases are valid.
    pub fn read_cached<T>(&self, read: impl FnOnce(&mut LeaseCache, &LeaseTime) -> Option<T>) -> Option<T> {
        // The time is read under the lock, so that an entry cannot be served after a recall has dropped it.
        let mut cache = self.cache.lock();
        let time = self.clock.read();
        read(&mut cache, &time)
    }

    /// Returns the length of a file's [prefix](crate::lease::Prefix), if it has the bytes of this data version, or zero.
    pub fn unchanged_since(&self, inode: InodeId, version: DataVersion) -> u64 {
        self.read_cached(|cache, time| cache.prefix(inode, time)).map_or(0, |prefix| prefix.end_in(version))
    }

    /// Counts a request that was served from memory.
    pub fn hit(&self) {
        self.hits.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts several requests that were served from memory.
    pub fn hits(&self, count: u64) {
        self.hits.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the number of requests served from memory and the number of queries sent.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// Registers a query. Must be called before the query is sent.
    pub fn begin_query(&self) -> InFlightQuery<'_> {
        self.misses.fetch_add(1, Ordering::Relaxed);
        InFlightQuery { manager: self, request: Some(self.cache.lock().begin_request()) }
    }

    /// Starts to release exclusive leases. `choose` selects the leases while the cache is locked, so no new lease can
    /// arrive between the selection and the start of the release.
    pub fn begin_lease_release(&self, choose: impl FnOnce() -> Vec<InodeId>) -> LeaseRelease<'_> {
        let mut cache = self.lock();
        let inodes = choose();
        inodes.iter().for_each(|inode| cache.begin_lease_release(*inode));
        LeaseRelease { manager: self, inodes }
    }
}

impl InFlightQuery<'_> {
    /// Caches the contents of the response.
    pub fn answered(self, query: &Query, answer: &Answer) {
        self.cache(answer.grant.as_ref(), answer.sequence, Fact::of(query, &answer.result));
    }

    /// Caches those facts of the response that its grant covers.
    pub fn cache(mut self, grant: Option<&LeaseGrant>, sequence: CommitSequence, facts: Vec<Fact>) {
        if let Some(request) = self.request.take() {
            self.manager.lock().answered(request, grant, sequence, facts);
        }
    }
}

impl Drop for InFlightQuery<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take() {
            self.manager.lock().abandoned(request);
        }
    }
}
