//! Reads a range of a block from the best replica and verifies it against the block hash. If a replica is corrupt,
//! missing or slow, the client tries the next one. A read never returns bytes that differ from the block's content.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::chunk_client::{ChunkClient, Shared, VerifiedRange};
use super::error::ClientError;
use bytes::Bytes;
use cairn_net::short_circuit::{LocalBlock, LocalBlocks, Replica};
use cairn_net::transport::TransportError;
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_tree;
use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::partition_table::{DiskLocation, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{GetRange, GotRange};
use cairn_runtime::backoff::Backoff;
use cairn_runtime::telemetry::metric_names::{
    MOUNT_FAILOVERS, MOUNT_GET_BYTES, MOUNT_LOCAL_READ_BYTES, MOUNT_SAME_MACHINE_READ_BYTES,
    MOUNT_VERIFICATION_FAILURES,
};

/// The initial and the maximum delay between two rounds. In one round, the client tries each replica.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
/// A server that has sent nothing for this long is suspected of hanging.
const HANG_THRESHOLD: Duration = Duration::from_secs(1);
/// Ranges of more than this many bytes are hashed on the blocking pool. Hashing this much takes about 0.1 ms.
const HASH_INLINE_BYTES: usize = 256 << 10;

/// The pair `(factor, margin)` that defines a distant server. A server counts as distant if its round-trip time exceeds
/// `factor * nearest + margin`, where `nearest` is the round-trip time to the block's nearest owner.
const FAR: (u32, Duration) = (3, Duration::from_millis(3));

/// The parameters of a read.
#[derive(Clone, Copy, Debug)]
struct ReadRequest {
    request: RequestId,
    block: BlockId,
    block_bytes: u32,
    offset: u32,
    length: u32,
}

/// The reason why a replica could not serve a read.
#[derive(Debug)]
enum Miss {
    /// The replica is missing or corrupt. It is reported for repair, and another replica must serve the read.
    Bad(String),
    /// The read attempt failed, but the replica may be intact.
    Unsure(String),
    /// The server does not authorize the client's certificate to read.
    Forbidden(String),
}

impl ChunkClient {
    /// Reads the verification groups that cover `[offset, offset + length)` of a block that is `block_bytes` long. The
    /// read times out if it makes no progress for `call_timeout`. It fails with `NoReplica` if every owner responded
    /// but no owner returned the correct bytes. It fails with `Refused` if no owner returned the bytes and most owners
    /// denied access.
    pub async fn read(
        &self,
        request: RequestId,
        block: BlockId,
        block_bytes: u32,
        offset: u32,
        length: u32,
    ) -> Result<VerifiedRange, ClientError> {
        let wanted = ReadRequest { request, block, block_bytes, offset, length };
        let waited = self.shared.settings.call_timeout;
        let time_limit = TransferTimeout::new(&*self.shared.transport, None, waited);
        let mut backoff = BACKOFF;
        let mut rounds_with_all_bad = 0;
        loop {
            let table = self.shared.tables.table();
            let (tried, all_bad) = match read_round(&self.shared, wanted, &table, &time_limit).await {
                Ok(range) => return Ok(range),
                Err(misses) => {
                    let all_bad = !misses.is_empty() && misses.iter().all(|miss| matches!(miss, Miss::Bad(_)));
                    // The read counts as forbidden only if most owners deny access, because a single server may have an
                    // outdated access list.
                    let forbidden = misses.iter().filter(|miss| matches!(miss, Miss::Forbidden(_))).count();
                    let is_forbidden = table.row_of(&block).is_some_and(|row| forbidden > row.write_set().len() / 2);
                    let said: Vec<String> = misses
                        .into_iter()
                        .map(|miss| match miss {
                            Miss::Bad(said) | Miss::Unsure(said) | Miss::Forbidden(said) => said,
                        })
                        .collect();
                    if is_forbidden {
                        return Err(ClientError::Refused { reason: said.join("; ") });
                    }
                    (said.join("; "), all_bad)
                }
            };
            if all_bad {
                rounds_with_all_bad += 1;
                if rounds_with_all_bad > 1 {
                    return Err(ClientError::NoReplica { block, tried });
                }
            }
            let left = time_limit.left();
            if left.is_zero() {
                return Err(ClientError::TimedOut { what: "read a block", waited, tried });
            }
            let delay = backoff.next_delay().min(left);
            // If every owner reported a bad replica, the client retries without a delay, because only a newer partition
            // table can help.
            if !all_bad {
                tracing::warn!(%request, %block, tried, "no replica has answered yet");
                tokio::time::sleep(delay).await;
            }
            let left = time_limit.left();
            if let Ok(Err(error)) = tokio::time::timeout(left, self.shared.tables.refresh(table.epoch)).await {
                match error {
                    ClientError::SessionFenced { .. } | ClientError::Refused { .. } => return Err(error),
                    other => tracing::debug!(%request, error = %other, "cannot fetch a newer partition table"),
                }
            }
        }
    }
}

/// Tries the block's owners in order until an owner returns the correct bytes. If an owner is slow, the client sends a
/// parallel request to the next owner.
async fn read_round(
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
async fn until_slow<T>(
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
fn candidates(shared: &Shared, table: &PartitionTable, block: &BlockId) -> Vec<(DiskId, DiskLocation)> {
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
    let (got, payload) = match shared.gets.get(address, request, range, reading.reads).await {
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
    metrics::counter!(MOUNT_GET_BYTES).increment(payload.len() as u64);
    if shared.is_here(address) {
        metrics::counter!(MOUNT_SAME_MACHINE_READ_BYTES).increment(payload.len() as u64);
    }
    shared.hedges.answered(payload.len() as u64, begun.elapsed());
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
        GotRange::Found { data_offset, data_bytes, proof_bytes, .. } => {
            let (data_end, end) = (data_bytes as usize, data_bytes as usize + proof_bytes as usize);
            let covers = data_offset <= offset
                && u64::from(data_offset) + u64::from(data_bytes)
                    >= u64::from(block_bytes).min(u64::from(offset) + u64::from(length));
            if end != payload.len() || !covers {
                metrics::counter!(MOUNT_VERIFICATION_FAILURES).increment(1);
                return bad("the response is not the requested range");
            }
            let (data, proof) = (payload.slice(..data_end), payload.slice(data_end..));
            // The block length comes from the client's own extent, never from the server.
            match verify(block.hash, block_bytes, data_offset, data.clone(), proof.clone()).await {
                Ok(()) => Ok(VerifiedRange { offset: data_offset, bytes: data, proof }),
                Err(error) => {
                    metrics::counter!(MOUNT_VERIFICATION_FAILURES).increment(1);
                    bad(&error)
                }
            }
        }
    }
}

async fn verify(hash: BlockHash, block_bytes: u32, data_offset: u32, data: Bytes, proof: Bytes) -> Result<(), String> {
    let small = data.len() <= HASH_INLINE_BYTES;
    let check = move || block_tree::verify(&hash, block_bytes, data_offset, &data, &proof).map_err(|e| e.to_string());
    if small {
        return check();
    }
    cairn_runtime::blocking::run(check).await.unwrap_or_else(|error| Err(error.to_string()))
}

/// Direct reads from the files of chunk servers on the same machine ([`cairn_net::short_circuit`]). If such a read fails
/// for any reason, the caller reads over the network.
impl ChunkClient {
    /// Fills `target` from `offset` in a block if that is possible without waiting. Returns whether it succeeded.
    pub fn read_local_now(&self, block: &BlockId, offset: u32, target: &mut [u8]) -> bool {
        let known = self.shared.local.as_ref().and_then(|local| local.known(block));
        known.is_some_and(|known| known.read(offset, target, false)) && count_local(target)
    }

    /// Works like `read_local_now`, but waits for the disk. The call times out after the delay at which a network read
    /// would ask a second server.
    pub async fn read_local(&self, block: BlockId, block_bytes: u32, offset: u32, target: &mut [u8]) -> bool {
        let Some((local, replicas)) = self.local_replicas(&block) else { return false };
        local.connect(&replicas).await;
        let length = target.len();
        let reading = cairn_runtime::blocking::run(move || {
            let mut bytes = vec![0; length];
            let read = |bytes: &mut [u8]| Some(local.find(block, block_bytes, &replicas)?.read(offset, bytes, true));
            if !read(&mut bytes)? {
                // The chunk server may have moved the block, which leaves a hole at the old location. The client
                // therefore looks up the location again and retries once.
                let old = local.forget(&block)?;
                if !read(&mut bytes)? {
                    return Some(Err(old.replica().0));
                }
            }
            Some(Ok(bytes))
        });
        let time_limit = self.shared.hedges.time_limit(self.shared.settings.hedge_after, length as u32);
        match tokio::time::timeout(time_limit, reading).await {
            Ok(Ok(Some(Ok(bytes)))) => {
                target.copy_from_slice(&bytes);
                count_local(target)
            }
            Ok(Ok(Some(Err(disk)))) => {
                self.shared.report_damage(block, disk);
                false
            }
            Ok(_) => false,
            Err(_) => {
                if let Some(slow) = self.shared.local.as_ref().and_then(|local| local.known(&block)) {
                    self.shared.health.lags(slow.replica().1);
                }
                false
            }
        }
    }

    /// Starts to load the whole block into the kernel's page cache. Returns false if no server on this machine hands over
    /// its file in time, which a server never does for a client with a restricted grant.
    pub async fn expect_local(&self, block: BlockId, block_bytes: u32) -> bool {
        let Some((local, replicas)) = self.local_replicas(&block) else { return false };
        if local.known(&block).is_some_and(|known| known.is_expected()) {
            return true;
        }
        local.connect(&replicas).await;
        let expect = move || local.find(block, block_bytes, &replicas).as_deref().map(LocalBlock::expect);
        let time_limit = self.shared.hedges.time_limit(self.shared.settings.hedge_after, block_bytes);
        matches!(tokio::time::timeout(time_limit, cairn_runtime::blocking::run(expect)).await, Ok(Ok(Some(()))))
    }

    /// Returns the replicas of a block that are on healthy servers and may be on this machine.
    fn local_replicas(&self, block: &BlockId) -> Option<(Arc<LocalBlocks>, Vec<Replica>)> {
        let local = self.shared.local.clone()?;
        let table = self.shared.tables.table();
        let owners = table.row_of(block)?.current.iter();
        let replicas = owners.filter_map(|disk| Some((*disk, table.disks.get(disk)?.address)));
        let here = |(_, server): &Replica| local.may_be_here(*server) && !self.shared.health.is_suspect(*server);
        let replicas: Vec<Replica> = replicas.filter(here).collect();
        (!replicas.is_empty()).then_some((local, replicas))
    }
}

/// Adds a local read to the metrics, including the metrics that also count network reads. Always returns true.
fn count_local(read: &[u8]) -> bool {
    metrics::counter!(MOUNT_GET_BYTES).increment(read.len() as u64);
    metrics::counter!(MOUNT_SAME_MACHINE_READ_BYTES).increment(read.len() as u64);
    metrics::counter!(MOUNT_LOCAL_READ_BYTES).increment(read.len() as u64);
    true
}
