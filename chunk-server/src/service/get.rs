//! Handles get requests, which return ranges of blocks with their proofs. Data that fails verification in the block
//! store is never sent.

use std::sync::Arc;

use bytes::Bytes;
use cairn_net::transport::Answer;
use cairn_proto::ids::DiskId;
use cairn_proto::limits::MAX_PAYLOAD_BYTES;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::{ChunkReply, GetRange, GotRange};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_runtime::telemetry::metric_names;

use super::{ChunkService, ending};
use crate::block_store::health_reports::BlockHealth;
use crate::block_store::{DiskStore, ReadOutcome};

impl ChunkService {
    pub(super) async fn get(&self, role: Role, ranges: Vec<GetRange>) -> Result<Answer, ServiceError> {
        let stores: Vec<_> = ranges.iter().map(|range| self.disks.store(range.disk)).collect();
        // The semaphore is never closed.
        let _turn = self.reads.acquire().await.map_err(|error| ServiceError::Internal { reason: error.to_string() })?;
        let table = self.tables.current();
        cairn_runtime::blocking::run(move || read(role, &table, &ranges, &stores)).await.map_err(ending)?
    }
}

fn read(
    role: Role,
    table: &PartitionTable,
    ranges: &[GetRange],
    stores: &[Option<Arc<DiskStore>>],
) -> Result<Answer, ServiceError> {
    let mut got = Vec::with_capacity(ranges.len());
    let mut payload: Vec<Bytes> = Vec::with_capacity(ranges.len() * 2);
    let mut payload_bytes = 0;
    for (range, store) in ranges.iter().zip(stores) {
        let Some(store) = store else {
            got.push(GotRange::NoDisk);
            continue;
        };
        let (outcome, answer) = match store.read(&range.block, range.offset, range.length) {
            ReadOutcome::Found { block_bytes, data_offset, data, proof } => {
                let found = GotRange::Found {
                    block_bytes,
                    data_offset,
                    data_bytes: data.len() as u32,
                    proof_bytes: proof.len() as u32,
                };
                payload_bytes += data.len() + proof.len();
                if payload_bytes > MAX_PAYLOAD_BYTES {
                    return Err(ServiceError::Invalid {
                        reason: format!(
                            "the requested ranges exceed {MAX_PAYLOAD_BYTES} bytes: request fewer ranges at once"
                        ),
                    });
                }
                let outcome = if data.len() == block_bytes as usize { "whole" } else { "part" };
                payload.extend([data, proof].into_iter().filter(|piece| !piece.is_empty()));
                (outcome, found)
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
