//! A run of bytes that became a block: put once, again only after a failure, or when its owners have changed or
//! its replicas may have been deleted before it was committed. What was acknowledged to a program is charged, and
//! finds room on full disks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_common::block::{BlockHash, BlockId};
use cairn_common::client::{Charge, ClientError, Placed, PutRoom, PutTerms};
use cairn_common::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_common::ids::{Generation, PoolId, RequestId, TableEpoch};
use cairn_common::limits::CALL_TIMEOUT;
use cairn_common::protocol::FsError;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::discards::Discards;
use super::upload_slots::UploadSlots;
use crate::backend::Backend;

/// Blocks above this length, in bytes, are hashed on the blocking pool: about 0.1 ms.
const HASH_INLINE_BYTES: usize = 256 << 10;

/// How often a session that was cut off is looked at again.
const CUT_OFF_TICK: Duration = Duration::from_millis(50);

/// Bytes that do not change any more, on their way into the cluster.
#[derive(Debug)]
pub struct Upload {
    bytes: Bytes,
    /// The bytes travel in the commit itself; no chunk server sees them.
    inline: bool,
    /// Given back when nothing can put these bytes any more, also when newer ones have taken their place.
    charge: Charge,
    state: Mutex<State>,
    /// A file refers to it, or did.
    is_committed: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    stored: Arc<OnceCell<Stored>>,
    /// What the last refusal of a commit asks for.
    terms: PutTerms,
    /// A commit was refused that a folder pool may be the reason for.
    needs_default_pool: bool,
    /// Where to leave word if it is never committed.
    discards: Option<Arc<Discards>>,
}

#[derive(Debug)]
struct Stored {
    block: BlockId,
    placed: Placed,
}

impl Upload {
    /// Bytes to be put, or (`inline`) to be committed as they are. With a charge they were acknowledged to a
    /// program already.
    pub fn new(bytes: Bytes, inline: bool, charge: Charge) -> Arc<Self> {
        Arc::new(Self { bytes, inline, charge, state: Mutex::default(), is_committed: AtomicBool::new(false) })
    }

    /// Bytes charged for it; none if it was not acknowledged to a program.
    pub fn charged(&self) -> u64 {
        self.charge.bytes()
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Never, in practice: a run has at least one byte.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether a commit may name it.
    pub fn is_stored(&self) -> bool {
        self.inline || self.state.lock().stored.initialized()
    }

    /// Makes the block durable on a write quorum, once; several callers share the work. What a folder's pool does not
    /// take at once goes to the default one, which does without a server and has the write reserve; the leader converts it.
    ///
    /// # Errors
    /// `NoSpace` of bytes without a charge says that nothing was changed. With one it says that the write
    /// reserve is used up, which only others than mounts can have done.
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
        let (stored, terms, needs_default_pool) = {
            let mut state = self.state.lock();
            state.discards.get_or_insert_with(|| discards.clone());
            (state.stored.clone(), state.terms, state.needs_default_pool)
        };
        let put = || async {
            let _slot = slots.take(self.bytes.len()).await;
            let hash = hash(self.bytes.clone()).await?;
            let (mut block, begun, mut placed) = (BlockId { pool, hash }, Instant::now(), None);
            if pool != PoolId::DEFAULT && !needs_default_pool {
                placed = backend.try_put(request, block, self.bytes.clone(), terms.at_least).await;
                if placed.is_none() {
                    discards.add(block);
                }
            }
            let placed = match placed {
                Some(placed) => placed,
                None => {
                    block.pool = PoolId::DEFAULT;
                    self.put(backend, request, block, terms).await?
                }
            };
            slots.stored(self.bytes.len(), begun.elapsed());
            backend.write_grant().set_limit(slots.buffered_bytes_max());
            Ok(Stored { block, placed })
        };
        stored.get_or_try_init(put).await.map(|_| ())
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
            return put(PutRoom::Free).await;
        }
        let grant = backend.write_grant();
        if !grant.is_full() {
            match put(PutRoom::Free).await {
                Err(ClientError::NoSpace { reason }) => {
                    // Before any of the reserve is used: from here on nothing is added to what may need it.
                    if grant.mark_full(backend.leases().now()) {
                        tracing::warn!(%request, reason, "the disks are full: writes are not buffered any more");
                    }
                }
                other => return other,
            }
        }
        until_renewed(backend).await?;
        put(PutRoom::Reserve).await
    }

    /// The block, once it is durable.
    pub fn block(&self) -> Option<(BlockId, Bytes)> {
        let stored = self.state.lock().stored.clone();
        stored.get().map(|stored| (stored.block, self.bytes.clone()))
    }

    /// A commit of it was carried out.
    pub fn committed(&self) {
        self.is_committed.store(true, Ordering::Relaxed);
    }

    /// A commit was refused for that reason: [`Self::store`] puts it again.
    pub fn put_again(&self, refusal: Refusal) {
        let mut state = self.state.lock();
        let Some((block, table, generation)) =
            state.stored.get().map(|stored| (stored.block, stored.placed.table, stored.placed.generation))
        else {
            return;
        };
        match refusal {
            Refusal::OtherOwners => (state.terms.newer_than, state.needs_default_pool) = (Some(table), true),
            Refusal::TooFewReplicas if block.pool != PoolId::DEFAULT => state.needs_default_pool = true,
            Refusal::TooOld(newest) if generation < newest => state.terms.at_least = newest,
            // Another block of the commit is meant.
            Refusal::TooOld(_) | Refusal::TooFewReplicas => return,
        }
        if let Some(discards) = &state.discards
            && state.needs_default_pool
            && block.pool != PoolId::DEFAULT
        {
            discards.add(block);
        }
        state.stored = Arc::default();
    }

    /// The extent for `length` bytes from `block_offset` of these bytes on, which belong to `offset`
    /// of the file, and how new its replicas are. None while the block is not durable.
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

/// An extent with the bytes in it, as a commit names it.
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

/// Why a commit of stored blocks was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Their owners have changed.
    OtherOwners,
    /// Replicas older than this may be deleted.
    TooOld(Generation),
    /// The file is to have more replicas than their pool has.
    TooFewReplicas,
}

impl Refusal {
    /// The refusal in an answer, if it is one.
    pub fn of(error: &ClientError) -> Option<Self> {
        match error {
            ClientError::Fs(FsError::PutAgain) => Some(Self::OtherOwners),
            ClientError::Fs(FsError::PutNewer(newest)) => Some(Self::TooOld(*newest)),
            ClientError::Fs(FsError::TooFewReplicas) => Some(Self::TooFewReplicas),
            _ => None,
        }
    }
}

/// Waits until the session is known to live: when it is over, its part of the reserve is others'.
async fn until_renewed(backend: &dyn Backend) -> Result<(), ClientError> {
    let leases = backend.leases();
    let begun = leases.now();
    while !leases.read().exclusive_valid() {
        if backend.is_fenced() {
            return Err(ClientError::SessionFenced { session: backend.session() });
        }
        let waited = leases.now().saturating_sub(begun);
        if waited >= CALL_TIMEOUT {
            let tried = "the disks are full, and no leader renews the session".into();
            return Err(ClientError::TimedOut { what: "put a block", waited, tried });
        }
        tokio::time::sleep(CUT_OFF_TICK).await;
    }
    Ok(())
}

async fn hash(bytes: Bytes) -> Result<BlockHash, ClientError> {
    if bytes.len() <= HASH_INLINE_BYTES {
        return Ok(BlockHash::of(&bytes));
    }
    cairn_common::blocking::run(move || BlockHash::of(&bytes))
        .await
        .map_err(|error| ClientError::Protocol { reason: format!("hashing a block: {error}") })
}
