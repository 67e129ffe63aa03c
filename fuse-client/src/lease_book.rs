//! The rules of leases with a lock and a clock around them, for the threads and tasks of a mount. Its
//! lock may be taken while a file's lock is held, never the other way round; nothing waits under it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_common::client::{Answer, LeaseClock, LeaseTime};
use cairn_common::ids::InodeId;
use cairn_common::protocol::metadata::Query;
use parking_lot::{Mutex, MutexGuard};

use crate::lease::{CacheLimits, Fact, InFlightRequest, LeaseCache};

/// What a mount remembers, and the time.
#[derive(Debug)]
pub struct LeaseBook {
    cache: Mutex<LeaseCache>,
    clock: Arc<LeaseClock>,
    /// Requests of programs that were answered from memory, and queries sent to the cluster.
    hits: AtomicU64,
    misses: AtomicU64,
}

/// A query that was sent and not answered. Dropped, it is given up.
pub struct InFlightQuery<'a> {
    book: &'a LeaseBook,
    request: Option<InFlightRequest>,
}

/// Exclusive leases on their way back: no grant of them counts until this is dropped, which takes the book's lock.
#[must_use = "to be kept until the cluster has answered"]
pub struct GivingUp<'a> {
    book: &'a LeaseBook,
    inodes: Vec<InodeId>,
}

impl GivingUp<'_> {
    /// Which ones.
    pub fn inodes(&self) -> &[InodeId] {
        &self.inodes
    }
}

impl Drop for GivingUp<'_> {
    fn drop(&mut self) {
        let mut cache = self.book.lock();
        self.inodes.iter().for_each(|inode| cache.end_giving_up(*inode));
    }
}

impl LeaseBook {
    /// An empty book.
    pub fn new(clock: Arc<LeaseClock>, limits: CacheLimits) -> Self {
        let cache = Mutex::new(LeaseCache::new(limits));
        Self { cache, clock, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    /// What is remembered.
    pub fn lock(&self) -> MutexGuard<'_, LeaseCache> {
        self.cache.lock()
    }

    /// Lease epoch, lease expiry and time.
    pub fn time(&self) -> LeaseTime {
        self.clock.read()
    }

    /// The clock behind [`Self::time`].
    pub fn clock(&self) -> &LeaseClock {
        &self.clock
    }

    /// What `read` finds in the cache. It gets the time to see whether the leases are valid.
    pub fn read_cached<T>(&self, read: impl FnOnce(&mut LeaseCache, &LeaseTime) -> Option<T>) -> Option<T> {
        // The time is read under the lock: what a recall has dropped is no answer after it.
        let mut cache = self.cache.lock();
        let time = self.clock.read();
        read(&mut cache, &time)
    }

    /// Counts a request that was answered from memory.
    pub fn hit(&self) {
        self.hits.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts answers from memory.
    pub fn hits(&self, count: u64) {
        self.hits.fetch_add(count, Ordering::Relaxed);
    }

    /// Requests answered from memory, and queries sent.
    pub fn hits_and_misses(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// Before a query is sent.
    pub fn begin_query(&self) -> InFlightQuery<'_> {
        self.misses.fetch_add(1, Ordering::Relaxed);
        InFlightQuery { book: self, request: Some(self.cache.lock().begin_request()) }
    }

    /// Exclusive leases are to go back. `choose` says which, under the lock: no grant comes in between.
    pub fn begin_giving_up(&self, choose: impl FnOnce() -> Vec<InodeId>) -> GivingUp<'_> {
        let mut cache = self.lock();
        let inodes = choose();
        inodes.iter().for_each(|inode| cache.begin_giving_up(*inode));
        GivingUp { book: self, inodes }
    }
}

impl InFlightQuery<'_> {
    /// Caches what the answer says.
    pub fn answered(mut self, query: &Query, answer: &Answer) {
        if let Some(request) = self.request.take() {
            let facts = Fact::of(query, &answer.result);
            self.book.lock().answered(request, answer.grant.as_ref(), answer.sequence, facts);
        }
    }

    /// Takes the request out, for an answer of another kind.
    pub fn into_request(mut self) -> Option<InFlightRequest> {
        self.request.take()
    }
}

impl Drop for InFlightQuery<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take() {
            self.book.lock().abandoned(request);
        }
    }
}
