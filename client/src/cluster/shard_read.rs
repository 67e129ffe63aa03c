//! Reads a range of a coded block. Normally the data shards that contain the range return it. If one of them is
//! unavailable or slow, the range is decoded from other shards, which is a *degraded read*.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;

use super::chunk_client::{Shared, VerifiedRange};
use super::replica_read::{self, Miss, ReadRequest};
use cairn_net::shards::{ShardFault, ShardRead, ShardReader};
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::{covering_groups, joined_proof, proof};
use cairn_proto::erasure::Stripe;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::pools::Code;
use cairn_runtime::telemetry::metric_names::{MOUNT_DEGRADED_READS, MOUNT_GET_BYTES};

/// Makes one attempt to read the range, from as many shards as that takes.
pub(super) async fn read_round(
    shared: &Arc<Shared>,
    wanted: ReadRequest,
    code: Code,
    table: &PartitionTable,
    time_limit: &TransferTimeout<'_>,
) -> Result<VerifiedRange, Vec<Miss>> {
    let stripe = Stripe { code, block_bytes: wanted.block_bytes };
    let range = covering_groups(wanted.block_bytes, wanted.offset, wanted.length)
        .ok_or_else(|| vec![Miss::Bad("the range is outside the block".to_owned())])?;
    if let Some(read) = read_data_shards(shared, wanted, stripe, &range, table, time_limit).await {
        return Ok(read);
    }

    let windows = stripe.split(range.clone()).map(|(position, piece)| {
        let start = stripe.data_range(position).start;
        (piece.start - start, piece.end - start)
    });
    let (start, end) = windows.fold((u32::MAX, 0), |all, one| (all.0.min(one.0), all.1.max(one.1)));
    let (transport, timeout) = (&*shared.transport, shared.settings.get_timeout);
    let hedge_after = shared.hedges.time_limit(shared.settings.hedge_after, range.len() as u32);
    let reader = ShardReader { transport, table, request: wanted.request, timeout, hedge_after };
    let read =
        reader.read(wanted.block, (start, end.saturating_sub(start)), |owner| shared.health.is_suspect(owner.address));
    let read =
        time_limit.wait(read).await.ok_or_else(|| vec![Miss::Unsure("no answer from the servers".to_owned())])?;
    let misses = record_faults(shared, &read);

    let restored = read.restored.ok_or(misses)?;
    // The chaining values fit the block length that the shards have stated, which must be the one of the extent.
    let fits = restored.stripe == stripe;
    let bytes = restored.range(range.clone()).filter(|_| fits);
    let bytes = bytes.ok_or_else(|| vec![Miss::Bad("the shards state a different block length".to_owned())])?;
    metrics::counter!(MOUNT_DEGRADED_READS).increment(restored.is_decoded.into());
    let proof = proof(restored.groups.as_chunks().0, wanted.block_bytes, &range).into();
    Ok(VerifiedRange { offset: range.start, bytes, proof })
}

/// Reads whole verification groups from the data shards. Returns `None` as soon as one of them fails or is slow.
async fn read_data_shards(
    shared: &Arc<Shared>,
    wanted: ReadRequest,
    stripe: Stripe,
    range: &Range<u32>,
    table: &PartitionTable,
    time_limit: &TransferTimeout<'_>,
) -> Option<VerifiedRange> {
    let names: Vec<BlockId> = wanted.block.parts().collect();
    let mut reads = Vec::new();
    for (position, piece) in stripe.split(range.clone()) {
        let block = names[usize::from(position)];
        let wanted = ReadRequest { block, offset: piece.start, length: piece.len() as u32, ..wanted };
        let server = replica_read::candidates(shared, table, &block).first()?.1.address;
        if shared.health.is_suspect(server) {
            return None;
        }
        reads.push(async move {
            let read = replica_read::read_round(shared, wanted, table, time_limit);
            match replica_read::until_slow(shared, wanted, server, read).await {
                Some(Ok(read)) if read.offset == piece.start && read.bytes.len() == piece.len() => Ok(read),
                Some(_) => Err(()),
                None => {
                    shared.health.lags(server);
                    Err(())
                }
            }
        });
    }
    match &try_join_all(reads).await.ok()?[..] {
        [] => None,
        [only] => Some(only.clone()),
        pieces @ [first, .., last] => {
            let bytes: Vec<&[u8]> = pieces.iter().map(|piece| &piece.bytes[..]).collect();
            let proof = joined_proof((first.offset, &first.proof), (last.offset, &last.proof));
            Some(VerifiedRange { offset: first.offset, bytes: Bytes::from(bytes.concat()), proof: proof.into() })
        }
    }
}

/// Reports bad shards, remembers the servers that have failed, and returns why the owners did not contribute.
fn record_faults(shared: &Arc<Shared>, read: &ShardRead) -> Vec<Miss> {
    metrics::counter!(MOUNT_GET_BYTES).increment(read.received_bytes);
    let mut misses = Vec::new();
    for (owner, fault, reason) in &read.faults {
        match fault {
            ShardFault::Bad => shared.report_damage(owner.name, owner.disk),
            ShardFault::Failed => shared.health.failed(owner.address),
            ShardFault::Slow => shared.health.lags(owner.address),
            ShardFault::NoDisk | ShardFault::Forbidden => {}
        }
        misses.push(match fault {
            ShardFault::Forbidden => Miss::Forbidden(reason.clone()),
            _ if read.is_lost => Miss::Bad(reason.clone()),
            _ => Miss::Unsure(reason.clone()),
        });
    }
    if read.is_lost {
        misses.push(Miss::Bad("too few intact shards remain".to_owned()));
    }
    misses
}
