//! Handles get requests, which return ranges of blocks with their proofs. A client verifies the data and reports
//! corrupt replicas, so the server does not hash what it sends to a client. Another chunk server verifies the data too,
//! but reports nothing. Data for such a peer is therefore verified here.

use std::sync::Arc;

use bytes::Bytes;
use cairn_net::transport::Answer;
use cairn_proto::ids::DiskId;
use cairn_proto::limits::{MAX_BLOCK_BYTES, MAX_PAYLOAD_BYTES, VERIFY_GROUP_BYTES};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::{ChunkReply, GetRange, GotRange};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_runtime::telemetry::metric_names;

use super::{ChunkService, ending};
use crate::block_store::health_reports::BlockHealth;
use crate::block_store::{Accepted, ClientReads, DiskStore, ReadOutcome};

impl ChunkService {
    pub(super) async fn get(
        &self,
        role: Role,
        ranges: Vec<GetRange>,
        accepted: Accepted,
    ) -> Result<Answer, ServiceError> {
        let stores: Vec<_> = ranges.iter().map(|range| self.disks.store(range.disk)).collect();
        let table = self.tables.current();
        // Client reads keep all their data in memory at once, so they are used only if the ranges fit into a response.
        if role != Role::Mount || most_bytes(&ranges) > MAX_PAYLOAD_BYTES {
            let read = move |store: &DiskStore, range: &GetRange| {
                store.read_as(&range.block, range.offset, range.length, accepted)
            };
            return self.on_reading_thread(move || respond(role, &table, &ranges, &stores, read)).await?;
        }
        let mut reads = ClientReads::default();
        for (range, store) in ranges.iter().zip(&stores) {
            if let Some(store) = store {
                reads.push(store.clone(), range.block, range.offset, range.length, accepted);
            }
        }
        reads.poll().await;
        let outcomes =
            if reads.is_complete() { reads.finish() } else { self.on_reading_thread(|| reads.finish()).await? };
        let mut outcomes = outcomes.into_iter();
        respond(role, &table, &ranges, &stores, |_, _| outcomes.next().unwrap_or(ReadOutcome::Failed))
    }

    /// Returns a range of a shard with all chaining values. The data is verified here as far as possible, because such
    /// reads are rare, and the reader may not be able to tell which shard was wrong.
    pub(super) async fn get_shard(&self, role: Role, range: GetRange) -> Result<Answer, ServiceError> {
        if range.block.pool.shard().is_none() {
            return Err(ServiceError::Invalid { reason: format!("{} is not the name of a shard", range.block) });
        }
        let (stores, table) = ([self.disks.store(range.disk)], self.tables.current());
        let read = |store: &DiskStore, range: &GetRange| store.read_shard(&range.block, range.offset, range.length);
        self.on_reading_thread(move || respond(role, &table, &[range], &stores, read)).await?
    }

    async fn on_reading_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServiceError> {
        // The semaphore is never closed.
        let _turn = self.reads.acquire().await.map_err(|error| ServiceError::Internal { reason: error.to_string() })?;
        cairn_runtime::blocking::run(work).await.map_err(ending)
    }
}

/// Returns the maximum size of the groups that cover the ranges.
pub(super) fn most_bytes(ranges: &[GetRange]) -> usize {
    ranges.iter().map(|range| (range.length as usize).min(MAX_BLOCK_BYTES) + 2 * VERIFY_GROUP_BYTES).sum()
}

/// Builds the response. `read` is called in order for each range whose disk is available.
fn respond(
    role: Role,
    table: &PartitionTable,
    ranges: &[GetRange],
    stores: &[Option<Arc<DiskStore>>],
    mut read: impl FnMut(&DiskStore, &GetRange) -> ReadOutcome,
) -> Result<Answer, ServiceError> {
    let mut got = Vec::with_capacity(ranges.len());
    let mut payload: Vec<Bytes> = Vec::with_capacity(ranges.len() * 2);
    let mut payload_bytes = 0;
    for (range, store) in ranges.iter().zip(stores) {
        let Some(store) = store else {
            got.push(GotRange::NoDisk);
            continue;
        };
        let mut found = |got: GotRange, is_whole: bool, pieces: [Bytes; 2]| {
            payload_bytes += got.payload_bytes();
            payload.extend(pieces.into_iter().filter(|piece| !piece.is_empty()));
            (if is_whole { "whole" } else { "part" }, got)
        };
        let (outcome, answer) = match read(store, range) {
            ReadOutcome::Found { block_bytes, data_offset, data, proof } => {
                let (data_bytes, proof_bytes) = (data.len() as u32, proof.len() as u32);
                let got = GotRange::Found { block_bytes, data_offset, data_bytes, proof_bytes };
                found(got, data_bytes == block_bytes, [data, proof])
            }
            ReadOutcome::Compressed { block_bytes, data_offset, data_bytes, data, proof } => {
                let (compressed_bytes, proof_bytes) = (data.len() as u32, proof.len() as u32);
                let got = GotRange::Compressed { block_bytes, data_offset, data_bytes, compressed_bytes, proof_bytes };
                found(got, data_bytes == block_bytes, [data, proof])
            }
            ReadOutcome::Missing => {
                // Peers request only blocks that a file references, so a disk that owns the partition should have the
                // block. The server therefore reports the missing block to the leader as damaged, so that the block
                // gets repaired. If the block has arrived by the time the leader orders a repair, the server reports
                // the block as repaired.
                if matches!(role, Role::Mount | Role::Chunk) && owns(table, range) {
                    store.health_reports().add(range.block, BlockHealth::Damaged);
                }
                ("missing", GotRange::Missing)
            }
            ReadOutcome::Damaged => ("damaged", GotRange::Damaged),
            ReadOutcome::Failed => ("failed", GotRange::NoDisk),
        };
        if payload_bytes > MAX_PAYLOAD_BYTES {
            let reason = format!("the requested ranges exceed {MAX_PAYLOAD_BYTES} bytes: request fewer ranges at once");
            return Err(ServiceError::Invalid { reason });
        }
        metrics::counter!(metric_names::CHUNK_GETS, "outcome" => outcome).increment(1);
        got.push(answer);
    }
    metrics::counter!(metric_names::CHUNK_READ_BYTES).increment(payload_bytes as u64);
    Answer::with_payload(&ChunkReply::Got(got), payload)
}

/// Returns whether the disk is a current owner of the block. A disk does not count if the block's partition is still
/// moving to it.
fn owns(table: &PartitionTable, range: &GetRange) -> bool {
    let has = |owners: &[DiskId]| owners.contains(&range.disk);
    table.row_of(&range.block).is_some_and(|row| has(&row.current))
}
