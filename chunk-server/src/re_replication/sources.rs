//! Fetches blocks and shards from other servers, and computes shards from the other shards of their block. Everything
//! is verified against the block hash, except for parity that is merely copied.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::shards::{ShardFault, ShardOwner, ShardReader};
use cairn_net::transport::{Transport, request};
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::BlockTree;
use cairn_proto::erasure::Shard;
use cairn_proto::ids::{DiskId, PoolId, RequestId};
use cairn_proto::protocol::chunk::{ChunkRequest, GetRange, GotRange};
use cairn_proto::protocol::{Service, Typed};
use cairn_proto::typed;
use cairn_runtime::blocking;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::block_store::PreparedBlock;
use crate::report::TableKeeper;

/// The timeout for fetching a whole block or shard from one source.
const SOURCE_BOUND: Duration = Duration::from_secs(10);
/// One more shard is requested whenever none has arrived for this long.
const HEDGE_AFTER: Duration = Duration::from_millis(500);
/// For this long, a disk that was slow or has failed is asked for a shard only if the other shards do not suffice.
const AVOIDED_FOR: Duration = Duration::from_secs(10);
const ENDING: &str = "the server is shutting down";

/// The other chunk servers, as sources of data.
pub(crate) struct Sources {
    transport: Arc<dyn Transport>,
    tables: Arc<TableKeeper>,
    /// The time of each disk's last fault.
    avoided: Mutex<HashMap<DiskId, Instant>>,
}

impl Sources {
    pub(super) fn new(transport: Arc<dyn Transport>, tables: Arc<TableKeeper>) -> Self {
        Self { transport, tables, avoided: Mutex::default() }
    }

    /// Returns the transport to the other chunk servers.
    pub(crate) fn transport(&self) -> &dyn Transport {
        &*self.transport
    }

    /// Fetches a block's data from a disk that has a replica in `pool`, or a shard from a disk that has that shard.
    pub(crate) async fn fetch(&self, block: BlockId, pool: PoolId, disk: DiskId) -> Result<PreparedBlock, String> {
        let whole = GetRange { block: BlockId { pool, ..block }, disk, offset: 0, length: u32::MAX };
        let (got, mut payload) = match pool.shard() {
            Some(_) => self.ask(disk, typed!(ChunkRequest::GetShard(whole)), SOURCE_BOUND).await?,
            None => self.get(disk, vec![whole], SOURCE_BOUND).await?,
        };
        let part = got.first().and_then(|got| got.take(&mut payload));
        let part = part.ok_or_else(|| format!("{} responded with {got:?}", self.server_of(disk)))?;
        let prepare = move || {
            let (block_bytes, encoding) = (part.block_bytes, part.encoding);
            match pool.shard() {
                Some(_) => {
                    PreparedBlock::of_shard(block, Shard { block_bytes, groups: part.proof, encoding, data: part.data })
                }
                None => PreparedBlock::check(block, encoding, block_bytes, part.data),
            }
        };
        let prepared = blocking::run(prepare).await.map_err(|_| ENDING)?;
        prepared.ok_or_else(|| format!("{} sent data that does not match the block hash", self.server_of(disk)))
    }

    /// Requests ranges of blocks from a disk. The caller must verify the data.
    pub(crate) async fn get(
        &self,
        disk: DiskId,
        ranges: Vec<GetRange>,
        timeout: Duration,
    ) -> Result<(Vec<GotRange>, Bytes), String> {
        self.ask(disk, typed!(ChunkRequest::Get { ranges }), timeout).await
    }

    /// Restores the block that `name` belongs to from its shards. If `name` is a shard, that shard is asked for last.
    pub(crate) async fn restore(&self, name: BlockId) -> Result<(Bytes, BlockTree), String> {
        let (table, block) = (self.tables.current(), name.whole());
        let (transport, request) = (&*self.transport, RequestId::random());
        let reader = ShardReader { transport, table: &table, request, timeout: SOURCE_BOUND, hedge_after: HEDGE_AFTER };
        let is_avoided = |owner: &ShardOwner| {
            owner.name == name || self.avoided.lock().get(&owner.disk).is_some_and(|at| at.elapsed() < AVOIDED_FOR)
        };
        let read = reader.read(block, (0, u32::MAX), is_avoided).await;
        let faulty = read.faults.iter().filter(|(_, fault, _)| *fault != ShardFault::Bad);
        self.avoided.lock().extend(faulty.map(|(owner, ..)| (owner.disk, Instant::now())));
        let Some(restored) = read.restored else {
            let reasons: Vec<String> = read.faults.into_iter().map(|(.., reason)| reason).collect();
            return Err(format!("the available shards do not yield block {block}: {}", reasons.join("; ")));
        };
        let join = move || {
            let tree = BlockTree { hash: block.hash, groups: restored.groups.as_chunks().0.to_vec() };
            Some((restored.range(0..restored.stripe.block_bytes)?, tree))
        };
        blocking::run(join)
            .await
            .map_err(|_| ENDING)?
            .ok_or_else(|| format!("the shards of block {block} are too short"))
    }

    /// Computes a shard from the other shards of its block.
    pub(crate) async fn rebuild(&self, name: BlockId) -> Result<PreparedBlock, String> {
        let (code, position) = name.pool.shard().ok_or_else(|| format!("{name} is not a shard"))?;
        let (block, tree) = self.restore(name).await?;
        let compute = move || PreparedBlock::of_shard(name, Shard::one(code, position, &block, &tree)?);
        blocking::run(compute).await.map_err(|_| ENDING)?.ok_or_else(|| format!("cannot compute the shard {name}"))
    }

    async fn ask(
        &self,
        disk: DiskId,
        get: Typed<ChunkRequest, Vec<GotRange>>,
        timeout: Duration,
    ) -> Result<(Vec<GotRange>, Bytes), String> {
        let address = self.tables.current().disks.get(&disk).ok_or("not in the partition table")?.address;
        let id = RequestId::random();
        let response = request(&*self.transport, address, Service::Chunk, id, timeout, &get.message, Vec::new());
        let (reply, data) = response.await.map_err(|error| error.to_string())?;
        Ok((get.expected.of(reply).map_err(|error| format!("{}: {error}", self.server_of(disk)))?, data))
    }

    /// Names the server of a disk in an error message.
    fn server_of(&self, disk: DiskId) -> String {
        let table = self.tables.current();
        table.disks.get(&disk).map_or_else(|| "the server".to_owned(), |at| format!("{} ({})", at.name, at.address))
    }
}
