//! What a mount of the cluster in memory reaches: metadata through the real client, blocks in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::backend::Backend;
use cairn_client::cluster::{Answer, ClientError, MetadataClient, Placed, PutTerms, SpaceAllowance, VerifiedRange};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_tree::{self, BlockTree, covering_groups};
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{Generation, RequestId, SnapshotId, TableEpoch};
use cairn_proto::protocol::metadata::{Query, QueryResult};

use super::MemoryCluster;

/// The hash of a block that no disk has.
const DELETED: BlockHash = BlockHash([0; 32]);

fn took(counter: &AtomicU32) -> bool {
    counter.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
}

fn timed_out() -> ClientError {
    ClientError::TimedOut { what: "test", waited: Duration::ZERO, tried: "told to fail".into() }
}

/// The backend of one mount.
pub(super) struct MemoryBackend {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) metadata: MetadataClient,
}

#[async_trait]
impl Backend for MemoryBackend {
    async fn query(&self, request: RequestId, query: Query, lease: bool) -> Result<Answer, ClientError> {
        assert!(!took(&self.cluster.defects_when_asking), "told to panic");
        if took(&self.cluster.failing_reads) {
            return Err(timed_out());
        }
        self.metadata.query(request, query, lease).await
    }

    async fn query_at(
        &self,
        request: RequestId,
        snapshot: SnapshotId,
        query: Query,
    ) -> Result<QueryResult, ClientError> {
        let mut result = self.metadata.query_at(request, snapshot, query).await?;
        if let QueryResult::Extents { extents, .. } = &mut result
            && self.cluster.snapshots_name_deleted_blocks.load(Ordering::SeqCst)
        {
            for extent in extents {
                if let ExtentContent::Block(reference) = &mut extent.content {
                    reference.block.hash = DELETED;
                }
            }
        }
        Ok(result)
    }

    async fn put(
        &self,
        _: RequestId,
        block: BlockId,
        bytes: Bytes,
        terms: PutTerms,
        room: SpaceAllowance,
    ) -> Result<Placed, ClientError> {
        match self.cluster.put_ms.load(Ordering::SeqCst) {
            0 => tokio::task::yield_now().await,
            millis => tokio::time::sleep(Duration::from_millis(millis.into())).await,
        }
        drop(self.cluster.block_writes.lock().await);
        if self.cluster.reserve_is_gone.load(Ordering::SeqCst)
            || (self.cluster.disks_are_full.load(Ordering::SeqCst) && room == SpaceAllowance::Free)
        {
            return Err(ClientError::NoSpace { reason: "told to be full".into() });
        }
        if took(&self.cluster.refused_puts) {
            return Err(ClientError::Refused { reason: "told to refuse".into() });
        }
        if room == SpaceAllowance::Reserve {
            self.cluster.reserve_bytes.fetch_add(bytes.len() as u64, Ordering::SeqCst);
        }
        if took(&self.cluster.failing_puts) {
            return Err(timed_out());
        }
        assert_eq!(BlockHash::of(&bytes), block.hash);
        self.cluster.puts.fetch_add(1, Ordering::SeqCst);
        self.cluster.blocks.lock().insert(block, bytes);
        let table = TableEpoch(terms.newer_than.map_or(1, |refused| refused.0 + 1));
        Ok(Placed { table, missed: Vec::new(), generation: terms.at_least.max(Generation(1)) })
    }

    async fn discard(&self, blocks: Vec<BlockId>) -> Result<(), ClientError> {
        self.cluster.discards.fetch_add(blocks.len() as u32, Ordering::SeqCst);
        self.metadata.discard(blocks).await
    }

    async fn get(
        &self,
        _: RequestId,
        block: BlockId,
        block_bytes: u32,
        offset: u32,
        length: u32,
    ) -> Result<VerifiedRange, ClientError> {
        match self.cluster.get_ms.load(Ordering::SeqCst) {
            0 => tokio::task::yield_now().await,
            millis => tokio::time::sleep(Duration::from_millis(millis.into())).await,
        }
        if took(&self.cluster.failing_reads) {
            return Err(timed_out());
        }
        if block.hash == DELETED || self.cluster.block(&block).is_empty() {
            drop(self.cluster.deleted_block_reads.lock().await);
            return Err(ClientError::NoReplica { block, tried: "it was deleted".into() });
        }
        drop(self.cluster.block_reads.lock().await);
        let bytes = self.cluster.block(&block);
        assert_eq!(bytes.len(), block_bytes as usize);
        let range = covering_groups(block_bytes, offset, length).expect("a range within the block");
        self.cluster.gets.fetch_add(1, Ordering::SeqCst);
        self.cluster.got_bytes.fetch_add((range.end - range.start).into(), Ordering::SeqCst);
        let mut trees = self.cluster.trees.lock();
        let tree = trees.entry(block).or_insert_with(|| BlockTree::of(&bytes));
        let proof = block_tree::proof(&tree.groups, block_bytes, &range).into();
        Ok(VerifiedRange { offset: range.start, bytes: bytes.slice(range.start as usize..range.end as usize), proof })
    }

    fn read_local_now(&self, block: &BlockId, offset: u32, target: &mut [u8]) -> bool {
        let bytes = self.cluster.blocks_are_local.load(Ordering::SeqCst).then(|| self.cluster.block(block));
        let part = bytes.as_ref().and_then(|bytes| bytes.get(offset as usize..offset as usize + target.len()));
        part.map(|part| target.copy_from_slice(part)).is_some()
    }

    fn metadata(&self) -> &MetadataClient {
        &self.metadata
    }

    fn has_session_ended(&self) -> bool {
        assert!(!took(&self.cluster.defects_when_writing), "told to panic");
        *self.metadata.session_ended().borrow()
    }
}
