//! Reads a range of a block from the best replica and verifies it against the block hash. If a replica is corrupt,
//! missing or slow, the client tries the next one. A data shard is read like a replica of its part of the block.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::chunk_client::{Shared, VerifiedRange};
use cairn_net::transport::TransportError;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_part::BlockPart;
use cairn_proto::block_tree;
use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::partition_table::{DiskLocation, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{GetRange, GotRange};
use cairn_runtime::telemetry::metric_names::{
    MOUNT_FAILOVERS, MOUNT_GET_BYTES, MOUNT_SAME_MACHINE_READ_BYTES, MOUNT_VERIFICATION_FAILURES,
};

/// A server that has sent nothing for this long is suspected of hanging.
const HANG_THRESHOLD: Duration = Duration::from_secs(1);
/// Ranges of more than this many bytes are hashed on the blocking pool. Hashing this much takes about 0.1 ms.
const HASH_INLINE_BYTES: usize = 256 << 10;

/// The pair `(factor, margin)` that defines a distant server. A server counts as distant if its round-trip time exceeds
/// `factor * nearest + margin`, where `nearest` is the round-trip time to the block's nearest owner.
const FAR: (u32, Duration) = (3, Duration::from_millis(3));

/// The parameters of a read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRequest {
    pub(super) request: RequestId,
    pub(super) block: BlockId,
    pub(super) block_bytes: u32,
    pub(super) offset: u32,
    pub(super) length: u32,
}

/// The reason why a replica could not serve a read.
#[derive(Debug)]
pub(super) enum Miss {
    /// The replica is missing or corrupt. It is reported for repair, and another replica must serve the read.
    Bad(String),
    /// The read attempt failed, but the replica may be intact.
    Unsure(String),
    /// The server does not authorize the client's certificate to read.
    Forbidden(String),
}

/// Tries the block's owners in order until an owner returns the correct bytes. If an owner is slow, the client sends a
/// parallel request to the next owner.
pub(super) async fn read_round(
    shared: &Arc<Shared>,
    wanted: ReadRequest,
    table: &PartitionTable,
    time_limit: &TransferTimeout<'_>,
) -> Result<VerifiedRange, Vec<Miss>> {
    let mut candidates = candidates(shared, table, &wanted.block).into_iter();
    let mut in_flight = FuturesUnordered::new();
    let mut misses = Vec::new();
    let mut try_next = true;
    let mut last = None;
    loop {
        if std::mem::take(&mut try_next)
            && let Some((disk, location)) = candidates.next()
        {
            last = Some(location.address);
            in_flight.push(async move { (disk, read_replica(shared, wanted, disk, &location).await) });
        }
        if in_flight.is_empty() {
            return Err(misses);
        }
        let has_more = candidates.len() > 0;
        let next = match last {
            Some(address) if has_more => until_slow(shared, wanted, address, in_flight.next()).await,
            _ => time_limit.wait(in_flight.next()).await,
        };
        match next {
            Some(Some((_, Ok(range)))) => return Ok(range),
            Some(Some((disk, Err(miss)))) => {
                metrics::counter!(MOUNT_FAILOVERS, "kind" => "chunk").increment(1);
                tracing::debug!(request = %wanted.request, block = %wanted.block, %disk, ?miss, "cannot read from \
                     this replica");
                misses.push(miss);
                try_next = true;
            }
            Some(None) => try_next = true,
            None if time_limit.left().is_zero() => {
                misses.push(Miss::Unsure("no answer from the other servers".into()));
                return Err(misses);
            }
            None => {
                if let Some(address) = last.take() {
                    shared.health.lags(address);
                }
                try_next = true;
            }
        }
    }
}

/// Waits for a server's response. Returns `None` when the caller should also send the request to a second server (a
/// hedged read). Normally a read is hedged when the first server is slower than usual. If the budget for hedged reads
/// is used up, a read is hedged only when the first server sends nothing at all.
pub(super) async fn until_slow<T>(
    shared: &Shared,
    wanted: ReadRequest,
    server: SocketAddr,
    answer: impl Future<Output = T>,
) -> Option<T> {
    let mut answer = pin!(answer);
    let time_limit = shared.hedges.time_limit(shared.settings.hedge_after, wanted.length);
    if let Ok(answer) = tokio::time::timeout(time_limit, &mut answer).await {
        return Some(answer);
    }
    if shared.hedges.take(wanted.length) {
        return None;
    }
    TransferTimeout::new(&*shared.transport, Some(server), HANG_THRESHOLD).wait(answer).await
}

/// Returns the owners of a block in the order in which they should be asked.
pub(super) fn candidates(shared: &Shared, table: &PartitionTable, block: &BlockId) -> Vec<(DiskId, DiskLocation)> {
    let Some(row) = table.row_of(block) else { return Vec::new() };
    let round_trip = |location: &DiskLocation| shared.transport.round_trip(location.address);
    let near = row.write_set().iter().filter_map(|disk| round_trip(table.disks.get(disk)?)).min();
    let is_far = |location: &DiskLocation| {
        near.zip(round_trip(location)).is_some_and(|(near, this)| this > near * FAR.0 + FAR.1)
    };
    let mut ranked: Vec<_> = row
        .write_set()
        .into_iter()
        .filter_map(|disk| table.disks.get(&disk).map(|location| (disk, location.clone())))
        .map(|(disk, location)| {
            let (trouble, reads) = shared.health.rank(location.address);
            let is_backfilling = !row.current.contains(&disk);
            let (is_remote, is_far) = (!shared.is_here(location.address), is_far(&location));
            ((trouble, is_backfilling, is_remote, is_far, reads, rand::random::<u16>()), disk, location)
        })
        .collect();
    ranked.sort_by_key(|(rank, ..)| *rank);
    ranked.into_iter().map(|(_, disk, location)| (disk, location)).collect()
}

/// Makes one attempt to read from one replica, and verifies the result.
async fn read_replica(
    shared: &Arc<Shared>,
    wanted: ReadRequest,
    disk: DiskId,
    location: &DiskLocation,
) -> Result<VerifiedRange, Miss> {
    let ReadRequest { request, block, block_bytes, offset, length } = wanted;
    let address = location.address;
    let say = |what: &str| format!("{} (disk {disk}): {what}", location.name);
    let (reading, begun) = (shared.health.reading(address), Instant::now());
    let range = GetRange { block, disk, offset, length };
    let (got, mut payload) = match shared.gets.get(address, request, range, reading.reads).await {
        Ok(response) => response,
        Err(TransportError::Refused { error: ServiceError::Forbidden { reason }, .. }) => {
            return Err(Miss::Forbidden(say(&reason)));
        }
        Err(error) => {
            shared.health.failed(address);
            return Err(Miss::Unsure(say(&error.to_string())));
        }
    };
    shared.health.answered(address);
    // Direct reads from local files count plain bytes too, and so does the budget for hedged reads.
    let plain_bytes = match got {
        GotRange::Compressed { data_bytes, proof_bytes, .. } => u64::from(data_bytes) + u64::from(proof_bytes),
        _ => payload.len() as u64,
    };
    metrics::counter!(MOUNT_GET_BYTES).increment(plain_bytes);
    if shared.is_here(address) {
        metrics::counter!(MOUNT_SAME_MACHINE_READ_BYTES).increment(plain_bytes);
    }
    shared.hedges.answered(plain_bytes, begun.elapsed());
    let bad = |what: &str| {
        tracing::warn!(%request, %block, %disk, server = location.name, what, "bad replica; reading from another one");
        shared.report_damage(block, disk);
        Err(Miss::Bad(say(what)))
    };
    match got {
        GotRange::Missing => {
            // The client reports the missing replica but logs no warning. A replica can be missing simply because the
            // block was just written or deleted. The leader checks for those two causes, and logs a warning if neither
            // applies.
            shared.report_damage(block, disk);
            Err(Miss::Bad(say("block is missing")))
        }
        GotRange::Damaged => bad("block is damaged"),
        GotRange::NoDisk => Err(Miss::Unsure(say("disk is not available"))),
        GotRange::Found { .. } | GotRange::Compressed { .. } => {
            let end = u64::from(block_bytes).min(u64::from(offset) + u64::from(length));
            let covers =
                |part: &BlockPart| part.offset <= offset && u64::from(part.offset) + u64::from(part.plain_bytes) >= end;
            let verified = match got.take(&mut payload).filter(|part| payload.is_empty() && covers(part)) {
                // The block length comes from the client's own extent, never from the server.
                Some(part) => verify(block.hash, block_bytes, part).await,
                None => Err("the response is not the requested range".to_owned()),
            };
            verified.or_else(|error| {
                metrics::counter!(MOUNT_VERIFICATION_FAILURES).increment(1);
                bad(&error)
            })
        }
    }
}

async fn verify(hash: BlockHash, block_bytes: u32, part: BlockPart) -> Result<VerifiedRange, String> {
    let small = part.plain_bytes as usize <= HASH_INLINE_BYTES;
    let check = move || {
        let bytes = part.plain().ok_or("the data cannot be decompressed")?;
        block_tree::verify(&hash, block_bytes, part.offset, &bytes, &part.proof).map_err(|error| error.to_string())?;
        Ok(VerifiedRange { offset: part.offset, bytes, proof: part.proof })
    };
    if small {
        return check();
    }
    cairn_runtime::blocking::run(check).await.unwrap_or_else(|error| Err(error.to_string()))
}
