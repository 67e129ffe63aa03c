//! Handles the requests with which a block crosses the client's link only once. The client stages the block in the
//! memory of one owner, the first owner. It then asks every owner to store the staged block, and the other owners get
//! the data from the first owner. Each server hashes the block once, and confirms only its own replica.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_net::transport::{Answer, request};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId, TableEpoch};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutBlock, PutOutcome};
use cairn_proto::protocol::{Service, ServiceError};
use cairn_proto::typed;

use super::put::{check_length, count_refused, cut, from_client, owns, refuse_shard};
use super::{ChunkService, ending};
use crate::block_store::{Peer, PreparedBlock};

/// How long a server waits for the first owner while no data arrives from it.
const FIRST_OWNER_TIMEOUT: Duration = Duration::from_secs(1);

impl ChunkService {
    /// Verifies a block and keeps it in memory for those of `takers` that own it. Returns the reason if it refuses.
    pub(super) async fn stage(
        &self,
        epoch: TableEpoch,
        put: PutBlock,
        takers: &[DiskId],
        payload: Bytes,
    ) -> Result<Result<(), PutOutcome>, ServiceError> {
        cut(std::slice::from_ref(&put), &payload)?;
        refuse_shard(&put.block)?;
        let table = self.confirm_table(epoch).await?;
        let checked = match self.owning_store(&table, put.disk, &put.block) {
            Ok(_) => verify(&put, payload).await?.ok_or(PutOutcome::HashMismatch),
            Err(refusal) => Err(refusal),
        };
        let mut owners = table.row_of(&put.block).map_or_else(|| vec![put.disk], |row| row.write_set());
        owners.retain(|disk| takers.contains(disk));
        count_refused(usize::from(checked.is_err()));
        Ok(checked.map(|block| self.staging.insert(block, owners)))
    }

    /// Stores a block that is staged on the server of the disk `from`. Returns `None` if that server does not supply
    /// the block.
    pub(super) async fn store_staged(
        &self,
        peer: Peer,
        id: RequestId,
        epoch: TableEpoch,
        put: PutBlock,
        at_least: Generation,
        from: DiskId,
    ) -> Result<Option<(PutOutcome, Generation)>, ServiceError> {
        check_length(&put, MAX_BLOCK_BYTES)?;
        refuse_shard(&put.block)?;
        // The request is small, so the transport's budget does not cover the block. A holder of these permits waits
        // only for its disk and for `get_staged`, which needs none.
        let Some(queues) = self.writable_store(put.disk).map(|store| store.queues()) else {
            count_refused(1);
            return Ok(Some((PutOutcome::NoDisk, Generation(0))));
        };
        let _room = queues.storing.acquire(peer, put.stored_bytes as usize).await;
        let newest = self.generations.newest();
        let table = self.confirm_table(epoch).await?;
        let stored = match self.owning_store(&table, put.disk, &put.block) {
            Ok(store) => {
                let block = match self.obtain(id, &table, &put, from).await {
                    Ok(block) => from_client(block, &put, &table).stamped(newest, at_least),
                    Err(reason) => {
                        tracing::debug!(request = %id, block = %put.block, %from, reason, "cannot get a staged block");
                        return Ok(None);
                    }
                };
                store.put_for(peer, vec![block]).await.pop().unwrap_or((PutOutcome::NoDisk, Generation(0)))
            }
            Err(refusal) => (refusal, Generation(0)),
        };
        count_refused(usize::from(stored.0 != PutOutcome::Durable));
        Ok(Some(stored))
    }

    /// Sends a staged block to another owner.
    pub(super) fn get_staged(&self, block: BlockId, taker: DiskId) -> Result<Answer, ServiceError> {
        let data = self.staging.take(block, taker).map(|staged| staged.data().clone());
        Answer::with_payload(&ChunkReply::GotStaged(data.is_some()), Vec::from_iter(data))
    }

    /// Returns the verified block from this server's memory or from the first owner. The client names only a disk, so
    /// it cannot make the server connect to an address that is not in the partition table.
    async fn obtain(
        &self,
        id: RequestId,
        table: &PartitionTable,
        put: &PutBlock,
        from: DiskId,
    ) -> Result<PreparedBlock, String> {
        let block = match self.staging.take(put.block, put.disk) {
            Some(block) => block,
            None => {
                let owner = table.disks.get(&from).filter(|_| owns(table, from, &put.block));
                self.pull(id, put, from, owner.ok_or("the disk does not own the block")?.address).await?
            }
        };
        let has_length = block.data().len() == put.stored_bytes as usize;
        has_length.then_some(block).ok_or_else(|| "the block has another length than the request says".to_owned())
    }

    async fn pull(
        &self,
        id: RequestId,
        put: &PutBlock,
        from: DiskId,
        address: SocketAddr,
    ) -> Result<PreparedBlock, String> {
        let sources = self.sources().map_err(|error| error.to_string())?;
        let (transport, timeout) = (sources.transport(), FIRST_OWNER_TIMEOUT);
        let time_limit = || TransferTimeout::new(transport, Some(address), timeout);
        let silence = || format!("{address} sent no data for {timeout:?}");
        let get = typed!(ChunkRequest::GetStaged { block: put.block, taker: put.disk });
        let asking = request(transport, address, Service::Chunk, id, timeout, &get.message, Vec::new());
        let (reply, data) = time_limit().wait(asking).await.ok_or_else(silence)?.map_err(|error| error.to_string())?;
        if !get.expected.of(reply).map_err(|error| error.to_string())? {
            // The first owner was short of memory. By now it has usually stored its own replica.
            return time_limit().wait(sources.fetch(put.block, put.block.pool, from)).await.ok_or_else(silence)?;
        }
        let verified = verify(put, data).await.map_err(|error| error.to_string())?;
        verified.ok_or_else(|| format!("{address} sent data that does not match the block hash"))
    }
}

async fn verify(put: &PutBlock, data: Bytes) -> Result<Option<PreparedBlock>, ServiceError> {
    let PutBlock { block, encoding, logical_bytes, .. } = *put;
    let check = move || PreparedBlock::check(block, encoding, logical_bytes, data);
    cairn_runtime::blocking::run(check).await.map_err(ending)
}
