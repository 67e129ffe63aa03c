//! Reads a range of a block, and retries until that succeeds or is hopeless. A read never returns bytes that differ from
//! the block's content.

use std::sync::Arc;
use std::time::Duration;

use super::chunk_client::{ChunkClient, VerifiedRange};
use super::error::ClientError;
use super::replica_read::{self, Miss, ReadRequest};
use super::shard_read;
use cairn_net::short_circuit::{LocalBlock, LocalBlocks, Replica};
use cairn_net::transport::transfer_timeout::TransferTimeout;
use cairn_proto::block::BlockId;
use cairn_proto::ids::RequestId;
use cairn_runtime::backoff::Backoff;
use cairn_runtime::telemetry::metric_names::{MOUNT_GET_BYTES, MOUNT_LOCAL_READ_BYTES, MOUNT_SAME_MACHINE_READ_BYTES};

/// The initial and the maximum delay between two rounds. In one round, the client tries each replica.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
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
        // Whether all replicas were bad in an earlier round, and the leader has confirmed the table since.
        let mut is_confirmed = false;
        loop {
            let table = self.shared.tables.table();
            let round = match block.pool.code() {
                // The pool was removed after its blocks had been converted, or the table is outdated.
                _ if table.contains(table.pool) && !table.contains(block.pool) => {
                    Err(vec![Miss::Bad(format!("pool {} is not in the partition table", block.pool))])
                }
                Some(code) => shard_read::read_round(&self.shared, wanted, code, &table, &time_limit).await,
                None => replica_read::read_round(&self.shared, wanted, &table, &time_limit).await,
            };
            let (tried, all_bad) = match round {
                Ok(range) => return Ok(range),
                Err(misses) => {
                    let all_bad = !misses.is_empty() && misses.iter().all(|miss| matches!(miss, Miss::Bad(_)));
                    // The read counts as forbidden only if most owners deny access, because a single server may have an
                    // outdated access list.
                    let forbidden = misses.iter().filter(|miss| matches!(miss, Miss::Forbidden(_))).count();
                    let is_forbidden = forbidden > table.owners(block).count() / 2;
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
            if all_bad && is_confirmed {
                return Err(ClientError::NoReplica { block, tried });
            }
            let left = time_limit.left();
            if left.is_zero() {
                return Err(ClientError::TimedOut { what: "read a block", waited, tried });
            }
            let (is_first, delay) = (backoff == BACKOFF, backoff.next_delay().min(left));
            // If every owner reported a bad replica, the client retries without a delay, because only a newer partition
            // table can help.
            if !all_bad {
                if is_first {
                    tracing::warn!(%request, %block, tried, "no replica has answered yet");
                }
                tokio::time::sleep(delay).await;
            }
            let left = time_limit.left();
            match tokio::time::timeout(left, self.shared.tables.refresh(table.epoch)).await {
                Ok(Ok(_)) => is_confirmed |= all_bad,
                Ok(Err(error @ (ClientError::SessionEnded { .. } | ClientError::Refused { .. }))) => return Err(error),
                Ok(Err(error)) => {
                    tracing::debug!(%request, %error, "cannot fetch a newer partition table");
                    tokio::time::sleep(delay).await;
                }
                Err(_) => {}
            }
        }
    }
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
