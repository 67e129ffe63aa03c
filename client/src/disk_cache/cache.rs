//! The asynchronous side of a cache. It limits the work that waits for the disk, and the time that a read waits.

use std::fmt;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockHash;
use cairn_proto::tunables::tunables;
use cairn_runtime::telemetry::metric_names::MOUNT_DISK_CACHE_USED_BYTES;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::disk::{Disk, Executor, Queue};
use super::entry::{Entry, Found};
use super::health::{Health, NO_RESPONSE};
use super::store::{Store, TOUCH_INTERVAL, is_full};
use super::threads::Threads;
use super::types::{CacheError, CacheStatus, DiskCacheSettings, Scope};
use crate::cluster::{ClientError, VerifiedRange};

/// A read also asks the network after this time, plus the time that a slow disk needs for the reads before it.
pub(super) const HEDGE_DELAY: Duration = Duration::from_millis(100);
pub(super) const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The speed of that slow disk, which is 50 MB/s.
const NANOS_PER_BYTE: u64 = 20;
/// The most bytes of reads that may wait for the disk. Further reads use the network.
pub(super) const READ_QUEUE_BYTES: usize = 256 << 20;
/// The most bytes of writes that may wait for the disk. Further writes are dropped.
pub(super) const WRITE_QUEUE_BYTES: usize = 64 << 20;
/// The most bytes that all calls of `warm` have in memory.
pub(super) const WARM_QUEUE_BYTES: usize = 32 << 20;
/// A job takes at least this much of its queue, so that the number of jobs is limited too.
pub(super) const JOB_BYTES_MIN: usize = 16 << 10;
/// How long `warm` and `cached_share` wait for one job.
pub(super) const JOB_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between two rounds of maintenance, or between two probes of a suspended cache.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// A range of whole groups of a block.
#[derive(Clone, Debug)]
pub(crate) struct BlockRange {
    pub(crate) hash: BlockHash,
    pub(crate) block_length: u32,
    pub(crate) range: Range<u32>,
}

/// Where a range has come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Disk,
    Network,
}

/// A disk cache, as one scope sees it. Clones share the threads, the queues and the counters.
#[derive(Clone)]
pub struct DiskCache {
    shared: Arc<Shared>,
    scope: Scope,
}

struct Shared {
    executor: Arc<dyn Executor>,
    store: Store,
    health: Mutex<Health>,
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
    warming: Arc<Semaphore>,
    /// One round of maintenance and one probe can be in progress.
    maintenance: Arc<Semaphore>,
    probes: Arc<Semaphore>,
}

impl fmt::Debug for DiskCache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("DiskCache").field(self.settings()).finish()
    }
}

impl DiskCache {
    /// Creates a cache. This starts no thread and does not use the disk, which happens when a session begins.
    pub fn new(settings: DiskCacheSettings) -> Self {
        Self::on(Arc::new(Threads::new(settings.directory.clone())), settings)
    }

    pub(super) fn on(executor: Arc<dyn Executor>, settings: DiskCacheSettings) -> Self {
        let limits = [READ_QUEUE_BYTES, WRITE_QUEUE_BYTES, WARM_QUEUE_BYTES, 1, 1];
        let [reads, writes, warming, maintenance, probes] = limits.map(|limit| Arc::new(Semaphore::new(limit)));
        let (store, health) = (Store::new(settings), Mutex::default());
        let shared = Shared { executor, store, health, reads, writes, warming, maintenance, probes };
        Self { shared: Arc::new(shared), scope: Scope::default() }
    }

    /// Returns the same cache with the entries of another scope.
    #[must_use]
    pub fn in_scope(&self, scope: Scope) -> Self {
        Self { shared: self.shared.clone(), scope }
    }

    /// Returns the settings.
    pub fn settings(&self) -> &DiskCacheSettings {
        &self.shared.store.settings
    }

    /// Returns the state of the cache, without waiting for the disk.
    pub fn status(&self) -> CacheStatus {
        let (settings, used_bytes) = (self.settings(), self.shared.store.used_bytes());
        let status = self.shared.health.lock().status.clone();
        let (directory, is_disk_full) = (settings.directory.to_string_lossy().into(), self.shared.store.is_disk_full());
        let (limit_bytes, cached_files) = (settings.size_bytes, tunables().cached_inodes as u64);
        CacheStatus { directory, limit_bytes, used_bytes, is_disk_full, cached_files, ..status }
    }

    /// Maintains the cache for as long as `is_needed` returns true.
    pub(crate) async fn maintain(self, is_needed: impl Fn() -> bool) {
        let mut has_warned = false;
        while is_needed() {
            if self.shared.store.is_disk_full() && !std::mem::replace(&mut has_warned, true) {
                let percent = self.settings().free_percent;
                tracing::warn!(
                    "the disk cache cannot grow, because it must leave {percent}% of its disk free (cache_free)"
                );
            }
            self.shared.health.lock().check_progress();
            metrics::gauge!(MOUNT_DISK_CACHE_USED_BYTES).set(self.shared.store.used_bytes() as f64);
            if !self.is_suspended() {
                if let Ok(permit) = self.shared.maintenance.clone().try_acquire_owned() {
                    self.submit(Queue::Writes, permit, Store::maintain, |health, result| {
                        if let Err(error) = result {
                            health.failed(error.to_string());
                        }
                    });
                }
            } else if let Ok(permit) = self.shared.probes.clone().try_acquire_owned() {
                // The probe waits behind the reads, so it cannot succeed while all readers hang.
                self.submit(
                    Queue::Reads,
                    permit,
                    |_, disk| disk.probe(),
                    |health, result| match result {
                        Err(error) if !is_full(error) => health.failed(error.to_string()),
                        _ => health.resume(),
                    },
                );
            }
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    /// Returns a range from the disk. If the disk lacks it, fails or is slow, returns the result of `network`.
    pub(crate) async fn read_or(
        &self,
        wanted: &BlockRange,
        network: impl Future<Output = Result<VerifiedRange, ClientError>>,
    ) -> Result<(VerifiedRange, Origin), ClientError> {
        let mut from_disk = pin!(async {
            let permit = self.shared.reads.clone().try_acquire_many_owned(weight(wanted.range.len())).ok()?;
            match self.is_suspended() {
                true => None,
                false => self.submit_read(wanted, TOUCH_INTERVAL, permit).await.ok()?.ok()?,
            }
        });
        let queued = READ_QUEUE_BYTES - self.shared.reads.available_permits() + wanted.range.len();
        let delay = (HEDGE_DELAY + Duration::from_nanos(queued as u64 * NANOS_PER_BYTE)).min(HEDGE_DELAY_MAX);
        let (data, origin) = match timeout(delay, &mut from_disk).await {
            Ok(Some(data)) => (data, Origin::Disk),
            Ok(None) => (network.await?, Origin::Network),
            Err(_) => {
                self.shared.health.lock().has_overdue_read = true;
                tokio::select! {
                    biased;
                    Some(data) = from_disk => (data, Origin::Disk),
                    data = network => (data?, Origin::Network),
                }
            }
        };
        match origin {
            Origin::Disk => self.shared.health.lock().count_hit(data.bytes.len() as u64),
            Origin::Network => self.shared.health.lock().count_miss(data.bytes.len() as u64),
        }
        Ok((data, origin))
    }

    /// Offers a range that has come from the network. The call waits at most `max_wait` for room in the queue, and
    /// never for the write.
    pub(crate) async fn offer(&self, block: &BlockRange, data: &VerifiedRange, max_wait: Duration) {
        if !self.shared.store.admits() {
            return;
        }
        let (writes, weight) = (&self.shared.writes, weight(data.bytes.len()));
        let permit = match writes.clone().try_acquire_many_owned(weight) {
            _ if self.is_suspended() => None,
            Ok(permit) => Some(permit),
            Err(_) if max_wait.is_zero() => None,
            Err(_) => timeout(max_wait, writes.clone().acquire_many_owned(weight)).await.ok().and_then(Result::ok),
        };
        match permit {
            Some(permit) => drop(self.submit_write(block, data.clone(), permit)),
            None => self.shared.health.lock().count_dropped_write(),
        }
    }

    /// Stores the result of `network`, unless the disk has an intact copy of the range. Waits for the disk.
    pub(crate) async fn warm(
        &self,
        wanted: &BlockRange,
        network: impl Future<Output = Result<VerifiedRange, ClientError>>,
    ) -> Result<Origin, CacheError> {
        let mut permit = self.room_to_warm(wanted.range.len()).await?;
        // Every hit counts as a use, or the rest of the same run could evict it as the oldest file.
        let read = self.submit_read(wanted, Duration::ZERO, permit.split(1).expect("a job has a weight"));
        if self.finished(read).await?.is_some() {
            return Ok(Origin::Disk);
        }
        let is_stored = self.finished(self.submit_write(wanted, network.await?, permit)).await?;
        if is_stored { Ok(Origin::Network) } else { Err(CacheError::DoesNotFit) }
    }

    /// Returns how many bytes of each range the disk lacks, without verifying the others.
    pub(crate) async fn missing(&self, ranges: &[BlockRange]) -> Result<Vec<u64>, CacheError> {
        // Short jobs let the reads of applications pass.
        let batches = try_join_all(ranges.chunks(64).map(|batch| async {
            let permit = self.room_to_warm(batch.len() * 4 * JOB_BYTES_MIN).await?;
            let batch = Vec::from_iter(batch.iter().map(|one| (self.entry(one), one.range.clone())));
            let work = move |store: &Store, disk: &dyn Disk| -> io::Result<Vec<u64>> {
                batch.iter().map(|(entry, range)| store.missing(disk, entry, range)).collect()
            };
            self.finished(self.submit(Queue::Reads, permit, work, record)).await
        }));
        Ok(batches.await?.concat())
    }

    /// Waits for room among the jobs of `warm`. The wait is long if the network is slow, so it fails only if the cache
    /// is suspended.
    async fn room_to_warm(&self, bytes: usize) -> Result<OwnedSemaphorePermit, CacheError> {
        let mut room = pin!(self.shared.warming.clone().acquire_many_owned(weight(bytes)));
        loop {
            self.shared.health.lock().check()?;
            if let Ok(permit) = timeout(MAINTENANCE_INTERVAL, &mut room).await {
                return Ok(permit.expect("the semaphore is never closed"));
            }
        }
    }

    async fn finished<T>(&self, job: oneshot::Receiver<io::Result<T>>) -> Result<T, CacheError> {
        match timeout(JOB_TIMEOUT, job).await {
            Ok(Ok(result)) => result.map_err(|error| CacheError::DiskFailing { reason: error.to_string() }),
            Ok(Err(_)) | Err(_) => {
                self.shared.health.lock().suspend(NO_RESPONSE.to_owned());
                Err(CacheError::DiskFailing { reason: NO_RESPONSE.to_owned() })
            }
        }
    }

    fn is_suspended(&self) -> bool {
        self.shared.health.lock().status.is_suspended
    }

    fn entry(&self, block: &BlockRange) -> Entry {
        Entry::new(&self.scope, block.hash, block.block_length)
    }

    fn submit_read(
        &self,
        wanted: &BlockRange,
        touch_interval: Duration,
        permit: OwnedSemaphorePermit,
    ) -> oneshot::Receiver<io::Result<Option<VerifiedRange>>> {
        let (entry, range, shared) = (self.entry(wanted), wanted.range.clone(), self.shared.clone());
        let (sender, receiver) = oneshot::channel();
        self.shared.executor.run(
            Queue::Reads,
            Box::new(move |disk| {
                // The network may have served the read already.
                let found = (!sender.is_closed()).then(|| shared.store.read(disk, &entry, &range, touch_interval));
                Box::new(move || {
                    drop(permit);
                    let Some(found) = found else { return };
                    let mut health = shared.health.lock();
                    health.has_completed_read = true;
                    record(&mut health, &found);
                    if matches!(found, Ok(Found::Corrupt)) {
                        tracing::warn!(file = %entry.name, "a file of the disk cache was corrupt and has been removed");
                        health.count_corrupt_file();
                    }
                    drop(health);
                    let _ =
                        sender.send(found.map(|found| if let Found::Data(data) = found { Some(data) } else { None }));
                })
            }),
        );
        receiver
    }

    fn submit_write(
        &self,
        block: &BlockRange,
        data: VerifiedRange,
        permit: OwnedSemaphorePermit,
    ) -> oneshot::Receiver<io::Result<bool>> {
        let entry = self.entry(block);
        self.submit(
            Queue::Writes,
            permit,
            move |store, disk| store.write(disk, &entry, &data),
            |health, result| {
                record(health, result);
                if !matches!(result, Ok(true)) {
                    health.count_dropped_write();
                }
            },
        )
    }

    /// Runs `work` on the disk and then `note` on its result, even if the receiver is dropped.
    fn submit<T: Send + 'static>(
        &self,
        queue: Queue,
        permit: OwnedSemaphorePermit,
        work: impl FnOnce(&Store, &dyn Disk) -> io::Result<T> + Send + 'static,
        note: fn(&mut Health, &io::Result<T>),
    ) -> oneshot::Receiver<io::Result<T>> {
        let (shared, (sender, receiver)) = (self.shared.clone(), oneshot::channel());
        self.shared.executor.run(
            queue,
            Box::new(move |disk| {
                let result = work(&shared.store, disk);
                Box::new(move || {
                    drop(permit);
                    note(&mut shared.health.lock(), &result);
                    let _ = sender.send(result);
                })
            }),
        );
        receiver
    }
}

fn record<T>(health: &mut Health, result: &io::Result<T>) {
    match result {
        Ok(_) => health.succeeded(),
        Err(error) => health.failed(error.to_string()),
    }
}

/// Returns how much of its queue a job takes.
fn weight(bytes: usize) -> u32 {
    bytes.clamp(JOB_BYTES_MIN, WARM_QUEUE_BYTES) as u32
}
