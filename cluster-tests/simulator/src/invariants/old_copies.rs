//! Repair must not revive a condemned block. A replica's generation may exceed the floor only if a writer or the leader
//! requested that, because a newer replica would survive the deletes of its block. The inventory would eventually
//! remove such a replica and hide the bug, so the check runs whenever deletes arrive.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use cairn_chunk::block_store::DiskStore;
use cairn_chunk::collector::Generations;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::block::BlockId;
use cairn_proto::codec;
use cairn_proto::ids::Generation;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use parking_lot::Mutex;

/// A replica that a writer stores may have any generation.
const ANY: Generation = Generation(u64::MAX);

/// Watches the requests to one process of a chunk server.
pub(crate) struct OldCopies {
    service: Arc<dyn RequestHandler>,
    store: Weak<DiskStore>,
    generations: Arc<Generations>,
    /// The highest generation that each block's replica may have, where that exceeds the floor.
    allowed: Mutex<BTreeMap<BlockId, Generation>>,
    /// The `Compose` requests that may have stored a block which no response has named.
    composing: AtomicUsize,
    violation: Arc<Mutex<Option<String>>>,
}

impl OldCopies {
    pub(crate) fn new(
        service: Arc<dyn RequestHandler>,
        store: &Arc<DiskStore>,
        generations: Arc<Generations>,
        violation: Arc<Mutex<Option<String>>>,
    ) -> Self {
        let allowed = Mutex::new(replicas(store).into_iter().map(|(block, _)| (block, ANY)).collect());
        Self { service, store: Arc::downgrade(store), generations, allowed, composing: AtomicUsize::new(0), violation }
    }

    fn allow(&self, block: BlockId, generation: Generation) {
        self.allowed.lock().entry(block).and_modify(|most| *most = generation.max(*most)).or_insert(generation);
    }

    fn check(&self) {
        let Some(store) = self.store.upgrade().filter(|_| self.composing.load(Ordering::Relaxed) == 0) else { return };
        let (allowed, floor) = (self.allowed.lock(), self.generations.floor());
        for (block, generation) in replicas(&store) {
            if generation > floor && allowed.get(&block).is_none_or(|most| generation > *most) {
                let found = format!("old copies: repair gave {block} generation {generation}, the floor is {floor}");
                self.violation.lock().get_or_insert(found);
            }
        }
    }
}

fn replicas(store: &DiskStore) -> Vec<(BlockId, Generation)> {
    let mut all = Vec::new();
    // An index that fails belongs to a disk that has failed.
    let _ = store.for_each(|block, entry| {
        all.push((block, Generation(entry.generation)));
        true
    });
    all
}

#[async_trait]
impl RequestHandler for OldCopies {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        match codec::decode(&incoming.header) {
            Ok(ChunkRequest::Put { blocks, .. }) => {
                blocks.iter().for_each(|put| self.allow(put.block, ANY));
            }
            Ok(
                ChunkRequest::PutShard { shard: put, .. }
                | ChunkRequest::Fetch { block: put, .. }
                | ChunkRequest::StoreStaged { block: put, .. },
            ) => {
                self.allow(put.block, ANY);
            }
            Ok(ChunkRequest::Convert { block, .. }) => self.allow(block, ANY),
            Ok(ChunkRequest::Held { blocks, .. }) => {
                blocks.into_iter().for_each(|(block, at_least)| self.allow(block, at_least))
            }
            Ok(ChunkRequest::Compose { .. }) => {
                self.composing.fetch_add(1, Ordering::Relaxed);
                let answer = self.service.handle(peer, incoming).await?;
                if let Ok(ChunkReply::Composed { block, .. }) = codec::decode(&answer.header) {
                    self.allow(block, ANY);
                    self.composing.fetch_sub(1, Ordering::Relaxed);
                }
                return Ok(answer);
            }
            Ok(ChunkRequest::Collect { .. }) => self.check(),
            Ok(_) | Err(_) => {}
        }
        self.service.handle(peer, incoming).await
    }
}
