//! Reads blocks directly from the files of chunk servers on the same machine ([`cairn_net::short_circuit`]). If such a read
//! fails for any reason, the caller reads over the network.

use std::sync::Arc;

use super::chunk_client::ChunkClient;
use cairn_net::short_circuit::{LocalBlock, LocalBlocks, Replica};
use cairn_proto::block::BlockId;
use cairn_runtime::telemetry::metric_names::{MOUNT_GET_BYTES, MOUNT_LOCAL_READ_BYTES};

impl ChunkClient {
    /// Fills `target` from `offset` in a block if that is possible without waiting. Returns whether it succeeded.
    pub fn read_local_now(&self, block: &BlockId, offset: u32, target: &mut [u8]) -> bool {
        let known = self.shared.local.as_ref().and_then(|local| local.known(block));
        known.is_some_and(|known| known.read(offset, target, false)) && count(target)
    }

    /// Like `read_local_now`, but waits for the disk for as long as a read would wait for a healthy server.
    pub async fn read_local(&self, block: BlockId, block_bytes: u32, offset: u32, target: &mut [u8]) -> bool {
        let Some((local, replicas)) = self.local_replicas(&block) else { return false };
        local.connect(&replicas).await;
        let length = target.len();
        let reading = cairn_runtime::blocking::run(move || {
            let mut bytes = vec![0; length];
            let read = |bytes: &mut [u8]| Some(local.find(block, block_bytes, &replicas)?.read(offset, bytes, true));
            if !read(&mut bytes)? {
                // The block may have been moved, which leaves a hole at its old location.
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
                count(target)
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

    /// Starts to prefetch the whole block into memory. Returns false if the block is not on this machine.
    pub fn expect_local(&self, block: BlockId, block_bytes: u32) -> bool {
        let Some((local, replicas)) = self.local_replicas(&block) else { return false };
        if !local.known(&block).is_some_and(|known| known.is_expected()) {
            tokio::spawn(async move {
                local.connect(&replicas).await;
                let expect = move || local.find(block, block_bytes, &replicas).as_deref().map(LocalBlock::expect);
                cairn_runtime::blocking::run(expect);
            });
        }
        true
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

/// Counts a local read in the metrics, including the total of bytes read from chunk servers. Always returns true.
fn count(read: &[u8]) -> bool {
    metrics::counter!(MOUNT_GET_BYTES).increment(read.len() as u64);
    metrics::counter!(MOUNT_LOCAL_READ_BYTES).increment(read.len() as u64);
    true
}
