//! Handles get requests, which return ranges of blocks with their proofs. A client verifies the data and reports
//! corrupt replicas, so the server does not hash what it sends to a client. Another chunk server verifies the data too,
//! but reports nothing. Data for such a peer is therefore verified here.

use std::sync::Arc;

use bytes::Bytes;
use cairn_net::transport::Answer;
use cairn_proto::ids::DiskId;
use cairn_proto::limits::{MAX_BLOCK_BYTES, MAX_PAYLOAD_BYTES, VERIFY_GROUP_BYTES};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, GetRange, GotRange};
use cairn_runtime::telemetry::metric_names;

use super::{ChunkService, unfinished};
use crate::block_store::health_reports::BlockHealth;
use crate::block_store::{Accepted, ClientReads, DiskStore, Peer, QueueError, ReadOutcome};

impl ChunkService {
    pub(super) async fn get(&self, peer: Peer, ranges: Vec<GetRange>) -> Result<Answer, ServiceError> {
        let stores: Vec<_> = ranges.iter().map(|range| self.disks.store(range.disk)).collect();
        let table = self.tables.current();
        // Client reads keep all their data in memory at once, so they are used only if the ranges fit into a response.
        let verifies = peer == Peer::Servers || most_bytes(&ranges) > MAX_PAYLOAD_BYTES;
        let (mut outcomes, mut start, mut bytes) = (Vec::new(), 0, 0);
        // A request usually names only one disk.
        while let Some(first) = ranges.get(start) {
            let count = ranges[start..].iter().take_while(|range| range.disk == first.disk).count();
            if let Some(store) = &stores[start] {
                let of_disk = &ranges[start..start + count];
                let read = match verifies {
                    true => read_verified(peer, store.clone(), of_disk.to_vec(), bytes).await,
                    false => read_for_client(peer, store, of_disk).await,
                };
                let read = failed_if_stalled(read, count)?;
                bytes += read.iter().map(size_in_payload).sum::<usize>();
                outcomes.extend(read);
            }
            start += count;
        }
        respond(&table, &ranges, &stores, outcomes)
    }

    /// Returns a range of a shard with all chaining values. The data is verified here as far as possible, because such
    /// reads are rare, and the reader may not be able to tell which shard was wrong.
    pub(super) async fn get_shard(&self, peer: Peer, range: GetRange) -> Result<Answer, ServiceError> {
        if range.block.pool.shard().is_none() {
            return Err(ServiceError::Invalid { reason: format!("{} is not the name of a shard", range.block) });
        }
        let (stores, table) = ([self.disks.store(range.disk)], self.tables.current());
        let mut outcomes = Vec::new();
        if let Some(store) = stores[0].clone() {
            let (queues, GetRange { block, offset, length, .. }) = (store.queues(), range.clone());
            let read = move || vec![store.read_shard(&block, offset, length)];
            outcomes = failed_if_stalled(queues.reads.run(peer, read).await, 1)?;
        }
        respond(&table, &[range], &stores, outcomes)
    }
}

type Outcomes = Result<Vec<ReadOutcome>, QueueError>;

async fn read_for_client(peer: Peer, store: &Arc<DiskStore>, ranges: &[GetRange]) -> Outcomes {
    let mut reads = ClientReads::default();
    for range in ranges {
        reads.push(store.clone(), range.block, range.offset, range.length);
    }
    reads.poll().await;
    if reads.is_complete() { Ok(reads.finish()) } else { store.queues().reads.run(peer, || reads.finish()).await }
}

/// Reads for a response that already has `bytes`. Nothing more is read once the response is too large to be sent.
async fn read_verified(peer: Peer, store: Arc<DiskStore>, ranges: Vec<GetRange>, mut bytes: usize) -> Outcomes {
    let queues = store.queues();
    let read = move |range: GetRange| {
        if bytes > MAX_PAYLOAD_BYTES {
            return ReadOutcome::Failed;
        }
        let outcome = store.read_as(&range.block, range.offset, range.length, Accepted::Any);
        bytes += size_in_payload(&outcome);
        outcome
    };
    queues.reads.run(peer, move || ranges.into_iter().map(read).collect()).await
}

/// Reports a stalled disk for each range. An error for the request would make the client avoid the whole server.
fn failed_if_stalled(outcomes: Outcomes, count: usize) -> Result<Vec<ReadOutcome>, ServiceError> {
    match outcomes {
        Err(QueueError::Stalled) => Ok(vec![ReadOutcome::Failed; count]),
        other => other.map_err(unfinished),
    }
}

fn size_in_payload(outcome: &ReadOutcome) -> usize {
    match outcome {
        ReadOutcome::Found { data, proof, .. } | ReadOutcome::Compressed { data, proof, .. } => {
            data.len() + proof.len()
        }
        ReadOutcome::Missing | ReadOutcome::Damaged | ReadOutcome::Failed => 0,
    }
}

/// Returns the maximum size of the groups that cover the ranges.
pub(super) fn most_bytes(ranges: &[GetRange]) -> usize {
    ranges.iter().map(|range| (range.length as usize).min(MAX_BLOCK_BYTES) + 2 * VERIFY_GROUP_BYTES).sum()
}

/// Builds the response. `outcomes` has one entry for each range whose disk is available.
fn respond(
    table: &PartitionTable,
    ranges: &[GetRange],
    stores: &[Option<Arc<DiskStore>>],
    outcomes: Vec<ReadOutcome>,
) -> Result<Answer, ServiceError> {
    let mut outcomes = outcomes.into_iter();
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
        let (outcome, answer) = match outcomes.next().unwrap_or(ReadOutcome::Failed) {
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
                if owns(table, range) {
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
