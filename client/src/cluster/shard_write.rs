//! Writes a block as shards. There is no quorum: the write succeeds only if every owner of every shard has stored it.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::chunk_client::Shared;
use super::put_queue::PutJob;
use cairn_net::transport::TransportError;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::BlockTree;
use cairn_proto::erasure::Shard;
use cairn_proto::ids::{Generation, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::PutOutcome;

/// Makes one attempt to store all shards of a block, unless an owner is suspected of being down or slow. Returns the
/// oldest generation among the shards.
pub(super) async fn try_put(
    shared: &Arc<Shared>,
    request: RequestId,
    (block, bytes): (BlockId, Bytes),
    at_least: Generation,
    table: &PartitionTable,
    timeout: std::time::Duration,
) -> Option<Generation> {
    let code = block.pool.code().filter(|_| table.contains(block.pool))?;
    let mut owners = Vec::new();
    for (name, disk) in table.owners(block) {
        let address = table.disks.get(&disk).map(|at| at.address).filter(|at| !shared.health.is_suspect(*at))?;
        owners.push((name, disk, address));
    }
    let may_compress = shared.settings.compresses;
    let encode = move || Shard::all(code, &bytes, &BlockTree::of(&bytes), may_compress);
    let shards = cairn_runtime::blocking::run(encode).await.ok()??;

    let (mut pending, mut answers) = (Vec::new(), FuturesUnordered::new());
    for (name, shard) in block.parts().zip(shards) {
        owners.iter().find(|owner| owner.0 == name)?;
        for (_, disk, address) in owners.iter().copied().filter(|owner| owner.0 == name) {
            let ((outcome, answer), content) = (oneshot::channel(), shard.clone().into());
            let job =
                PutJob { request, table: table.epoch, block: name, disk, content, reserve: false, at_least, outcome };
            shared.puts.push(address, job);
            pending.push(address);
            answers.push(async move { (address, answer.await) });
        }
    }

    let (time_limit, mut oldest) = (TransferTimeout::new(&*shared.transport, None, timeout), Generation(u64::MAX));
    while !answers.is_empty() {
        let Some((address, answer)) = time_limit.wait(answers.next()).await.flatten() else {
            pending.into_iter().for_each(|address| shared.health.lags(address));
            return None;
        };
        match answer.ok()? {
            Ok((PutOutcome::Durable, generation)) => oldest = oldest.min(generation),
            // Another writer's shard of the same block differs, which says nothing about the server.
            Ok((PutOutcome::HashMismatch, _)) => return None,
            Ok((PutOutcome::NotOwner, _))
            | Err(TransportError::Refused { error: ServiceError::StaleTable { .. }, .. }) => {
                let _ = tokio::time::timeout(timeout, shared.tables.refresh(table.epoch)).await;
                return None;
            }
            refusal => {
                tracing::debug!(%request, %block, %address, ?refusal, "cannot store a shard");
                shared.health.lags(address);
                return None;
            }
        }
        pending.swap_remove(pending.iter().position(|other| *other == address)?);
    }
    Some(oldest)
}
