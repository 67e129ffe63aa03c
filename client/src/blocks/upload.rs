//! Uploads a contiguous range of bytes as a block. A block is normally uploaded once. The upload is repeated only if it
//! failed, if the block's owners have changed, or if the block's replicas may have been deleted before the commit. If
//! the client has already acknowledged a write to an application, the write is charged to the space reservation. The
//! write can then be stored even when the disks are full.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::cluster::{Charge, ClientError, Placed, PutTerms, SpaceAllowance};
use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{Generation, PoolId, RequestId, TableEpoch};
use cairn_proto::limits::CALL_TIMEOUT;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::FsError;
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::discards::Discards;
use super::upload_slots::UploadSlots;
use crate::backend::Backend;

/// Blocks that are longer than this many bytes are hashed on the blocking thread pool. Hashing this many bytes takes
/// about 0.1 ms.
const HASH_INLINE_BYTES: usize = 256 << 10;

/// The interval at which a disconnected client checks whether its session has been renewed.
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Immutable bytes that are being stored in the cluster.
#[derive(Debug)]
pub struct Upload {
    bytes: Bytes,
    /// Whether the bytes are sent in the commit itself instead of to chunk servers.
    inline: bool,
    /// The space that is reserved for these bytes. The space stays reserved while a task may still upload the bytes.
    /// This holds even if an application has already overwritten that range of the file.
    charge: Charge,
    state: Mutex<State>,
    /// Whether a file references the block, or has referenced it.
    is_committed: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    stored: Arc<OnceCell<Stored>>,
    /// The extra conditions for the next upload of the block. They are set when a commit of the block is rejected.
    terms: PutTerms,
    /// Whether the next upload must go to the fallback pool. This is set if a commit was rejected and the directory's
    /// pool may have been the cause.
    needs_fallback: bool,
    /// The list to which the block is added if it is never committed.
    discards: Option<Arc<Discards>>,
}

#[derive(Debug)]
struct Stored {
    block: BlockId,
    placed: Placed,
    /// Whether the block is in the fallback pool.
    is_fallback: bool,
}

impl Upload {
    /// Creates an upload. If `inline` is set, the bytes are sent in the commit instead of as a block. A non-empty
    /// `charge` means that the write has already been acknowledged to an application.
    pub fn new(bytes: Bytes, inline: bool, charge: Charge) -> Arc<Self> {
        Arc::new(Self { bytes, inline, charge, state: Mutex::default(), is_committed: AtomicBool::new(false) })
    }

    /// Returns the number of bytes charged, which is 0 if the data was not acknowledged to an application.
    pub fn charged(&self) -> u64 {
        self.charge.bytes()
    }

    /// Returns the length in bytes.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether a commit may reference this upload.
    pub fn is_stored(&self) -> bool {
        self.inline || self.state.lock().stored.initialized()
    }

    /// Makes the block durable on a write quorum. Concurrent callers share one upload. If the directory's pool does not
    /// accept the block promptly, the block goes to the [fallback pool](PartitionTable::fallback_pool). That pool
    /// tolerates the loss of a server, and has the write reserve (disk space that is set aside for acknowledged
    /// writes). The leader later moves the block to the directory's pool.
    ///
    /// # Errors
    /// For bytes that are not charged to the space reservation, `NoSpace` means that nothing was changed. For charged
    /// bytes, the error means that the write reserve is exhausted. Clients that keep to their space reservations cannot
    /// exhaust it.
    pub async fn store(
        &self,
        backend: &dyn Backend,
        slots: &UploadSlots,
        discards: &Arc<Discards>,
        request: RequestId,
        pool: PoolId,
    ) -> Result<(), ClientError> {
        if self.inline {
            return Ok(());
        }
        let (stored, terms, needs_fallback) = {
            let mut state = self.state.lock();
            state.discards.get_or_insert_with(|| discards.clone());
            (state.stored.clone(), state.terms, state.needs_fallback)
        };
        let put = || async {
            let slot = slots.take(self.bytes.len()).await;
            let hash = hash(self.bytes.clone()).await?;
            let (mut block, begun, mut placed) = (BlockId { pool, hash }, Instant::now(), None);
            let pools = self.directory_pools(&backend.partition_table(), pool);
            for pool in pools.filter(|_| !needs_fallback) {
                block.pool = pool;
                placed = backend.try_put(request, block, self.bytes.clone(), terms.at_least).await;
                if placed.is_some() {
                    break;
                }
                discards.add(block);
            }
            let is_fallback = placed.is_none();
            let placed = match placed {
                Some(placed) => placed,
                None => loop {
                    block.pool = backend.partition_table().fallback_pool();
                    let placed = self.put(backend, request, block, terms).await;
                    // A directory pool can be removed during the put.
                    if placed.is_ok() || block.pool == PoolId::DEFAULT || backend.partition_table().contains(block.pool)
                    {
                        break placed?;
                    }
                },
            };
            slots.stored(&slot, self.bytes.len(), begun.elapsed());
            backend.space_reservation().set_limit(slots.buffered_bytes_max());
            Ok(Stored { block, placed, is_fallback })
        };
        stored.get_or_try_init(put).await.map(|_| ())
    }

    /// Returns the pools to try before the fallback pool. Only a full block is written as shards, because a shorter one
    /// is likely to be merged or replaced soon.
    fn directory_pools(&self, table: &PartitionTable, wanted: PoolId) -> impl Iterator<Item = PoolId> + use<> {
        let is_suitable = wanted.code().is_none() || self.bytes.len() as u64 >= tunables().block_bytes;
        let replicated = wanted.code().map(|_| wanted.replicated(table.replicas));
        let fallback = table.fallback_pool();
        is_suitable.then_some(wanted).into_iter().chain(replicated).filter(move |pool| *pool != fallback)
    }

    async fn put(
        &self,
        backend: &dyn Backend,
        request: RequestId,
        block: BlockId,
        terms: PutTerms,
    ) -> Result<Placed, ClientError> {
        let put = |room| backend.put(request, block, self.bytes.clone(), terms, room);
        if self.charged() == 0 {
            return put(SpaceAllowance::Free).await;
        }
        let grant = backend.space_reservation();
        if !grant.is_full() {
            match put(SpaceAllowance::Free).await {
                Err(ClientError::NoSpace { reason }) => {
                    // The client stops buffering writes before it uses any of the write reserve. Otherwise it would
                    // acknowledge more data that can be stored only in the reserve.
                    if grant.mark_full(backend.leases().now()) {
                        tracing::warn!(%request, reason, "the disks are full; writes are no longer buffered");
                    }
                }
                other => return other,
            }
        }
        until_renewed(backend).await?;
        put(SpaceAllowance::Reserve).await
    }

    /// Returns the block's ID and contents, or `None` if the block is not durable yet.
    pub fn block(&self) -> Option<(BlockId, Bytes)> {
        let stored = self.state.lock().stored.clone();
        stored.get().map(|stored| (stored.block, self.bytes.clone()))
    }

    /// Records that a commit that references the block has succeeded.
    pub fn committed(&self) {
        self.is_committed.store(true, Ordering::Relaxed);
    }

    /// Returns the partition table under which the block was stored.
    fn table(&self) -> Option<TableEpoch> {
        self.state.lock().stored.get().map(|stored| stored.placed.table)
    }

    /// Records why a commit was rejected, so that [`Self::store`] uploads the block again if necessary.
    fn put_again(&self, refusal: Refusal) {
        let mut state = self.state.lock();
        let Some(&Stored { block, placed: Placed { table, generation, .. }, is_fallback }) = state.stored.get() else {
            return;
        };
        match refusal {
            Refusal::OtherOwners => (state.terms.newer_than, state.needs_fallback) = (Some(table), true),
            Refusal::TooFewReplicas if !is_fallback => state.needs_fallback = true,
            Refusal::OldReplicas(newest) if generation < newest => state.terms.at_least = newest,
            // The commit was rejected because of a different block, so this block need not be uploaded again.
            Refusal::OldReplicas(_) | Refusal::TooFewReplicas => return,
        }
        if let Some(discards) = &state.discards
            && state.needs_fallback
            && !is_fallback
        {
            discards.add(block);
        }
        state.stored = Arc::default();
    }

    /// Returns the extent that maps `length` bytes, starting at `block_offset` in this upload, to `offset` in the file.
    /// Also returns the garbage collection generation of the replicas. Returns `None` while the block is not durable.
    pub fn extent(&self, offset: u64, block_offset: u32, length: u64) -> Option<(NewExtent, Generation)> {
        if self.inline {
            let from = block_offset as usize;
            return Some(inline_extent(offset, self.bytes.slice(from..from + length as usize)));
        }
        let stored = self.state.lock().stored.clone();
        let stored = stored.get()?;
        let reference = BlockReference { block: stored.block, block_offset, block_length: self.bytes.len() as u32 };
        let extent = Extent { offset, length, content: ExtentContent::Block(reference) };
        let new = NewExtent { extent, missed: stored.placed.missed.clone(), table: stored.placed.table };
        Some((new, stored.placed.generation))
    }
}

/// Returns an extent that contains its bytes inline, in the form that a commit needs.
pub(crate) fn inline_extent(offset: u64, bytes: Bytes) -> (NewExtent, Generation) {
    let extent = Extent { offset, length: bytes.len() as u64, content: ExtentContent::Inline(bytes) };
    (NewExtent { extent, missed: Vec::new(), table: TableEpoch::default() }, Generation::default())
}

impl Drop for Upload {
    fn drop(&mut self) {
        let State { stored, discards, .. } = self.state.get_mut();
        if let (Some(stored), Some(discards), false) = (stored.get(), discards, *self.is_committed.get_mut()) {
            discards.add(stored.block);
        }
    }
}

/// The reason why a commit of uploaded blocks was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The owners of the blocks have changed.
    OtherOwners,
    /// Garbage collection may delete replicas that are older than this generation.
    OldReplicas(Generation),
    /// The file requires a higher replication factor than the blocks' pool provides.
    TooFewReplicas,
}

impl Refusal {
    /// Returns the rejection that an error represents, if any.
    pub fn of(error: &ClientError) -> Option<Self> {
        match error {
            ClientError::Fs(FsError::PutAgain) => Some(Self::OtherOwners),
            ClientError::Fs(FsError::PutNewer(newest)) => Some(Self::OldReplicas(*newest)),
            ClientError::Fs(FsError::TooFewReplicas) => Some(Self::TooFewReplicas),
            _ => None,
        }
    }

    /// Marks the uploads of the rejected commit that must be stored again. If owners have changed, these are the ones
    /// with the oldest partition table. The others may have used the current table, and a newer one may never come.
    pub fn apply_to<'u>(self, uploads: impl Iterator<Item = &'u Arc<Upload>> + Clone) {
        let oldest = uploads.clone().filter_map(|upload| upload.table()).min();
        for upload in uploads {
            if !matches!(self, Self::OtherOwners) || upload.table() == oldest {
                upload.put_again(self);
            }
        }
    }
}

/// Waits until the leader has confirmed that the session is alive. A client must not use the write reserve after its
/// session has ended. The leader then gives the session's share of the reserve to other clients.
async fn until_renewed(backend: &dyn Backend) -> Result<(), ClientError> {
    let leases = backend.leases();
    let begun = cairn_runtime::pauses::Stopwatch::start();
    // A replay has no leases yet.
    while !leases.read().exclusive_valid() && (leases.is_session_uncertain() || backend.has_session_ended()) {
        if backend.has_session_ended() {
            return Err(ClientError::SessionEnded { session: backend.session() });
        }
        let waited = begun.elapsed();
        if waited >= CALL_TIMEOUT {
            let tried = "the disks are full, and no leader has renewed the session".into();
            return Err(ClientError::TimedOut { what: "put a block", waited, tried });
        }
        tokio::time::sleep(RENEWAL_POLL_INTERVAL).await;
    }
    Ok(())
}

async fn hash(bytes: Bytes) -> Result<BlockHash, ClientError> {
    if bytes.len() <= HASH_INLINE_BYTES {
        return Ok(BlockHash::of(&bytes));
    }
    cairn_runtime::blocking::run(move || BlockHash::of(&bytes))
        .await
        .map_err(|error| ClientError::Protocol { reason: format!("the task that hashes a block failed: {error}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored_under(table: u64) -> Arc<Upload> {
        let upload = Upload::new(Bytes::new(), false, Charge::default());
        let placed = Placed { table: TableEpoch(table), missed: Vec::new(), generation: Generation(0) };
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&upload.bytes) };
        let stored = Stored { block, placed, is_fallback: true };
        upload.state.lock().stored.set(stored).unwrap();
        upload
    }

    #[test]
    fn a_block_of_the_current_table_does_not_wait_for_a_newer_one() {
        let uploads = [11, 8, 9, 8].map(stored_under);
        let waits_beyond = || uploads.each_ref().map(|upload| upload.state.lock().terms.newer_than.map(|it| it.0));
        Refusal::OtherOwners.apply_to(uploads.iter());
        assert_eq!(waits_beyond(), [None, Some(8), None, Some(8)]);
        assert_eq!(uploads.each_ref().map(|upload| upload.is_stored()), [true, false, true, false]);
        Refusal::OtherOwners.apply_to(uploads.iter());
        assert_eq!(waits_beyond(), [None, Some(8), Some(9), Some(8)]);
        Refusal::OldReplicas(Generation(1)).apply_to(uploads.iter());
        assert!(!uploads[0].is_stored(), "other refusals concern every table");
    }
}
