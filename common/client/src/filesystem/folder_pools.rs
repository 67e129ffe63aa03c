//! Supports directories that have their own replication factor. This module selects the pool for new blocks, and
//! handles reads of blocks that the leader has converted to another pool. Neither needs a lease: a block in the wrong
//! pool is converted or rejected, and a block's contents are the same in every pool.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use crate::cluster::ClientError;
use cairn_proto::block::BlockId;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{PoolId, RequestId};
use cairn_proto::protocol::folder_replicas::MAX_POOL_OF_INODES;
use cairn_proto::protocol::metadata::Query;
use tokio::time::Instant;

use super::Filesystem;
use crate::backend::unexpected;
use crate::extent_page::ExtentPage;
use crate::open_files::extent_map::ExtentMap;
use crate::open_files::file_state::FileState;

/// The time for which the client caches the pool that the leader has chosen for a file's new blocks.
const POOL_TTL: Duration = Duration::from_secs(2);
/// The time after which a read is suspected of waiting for a former owner that is down, or for a pool that no longer
/// exists.
const SLOW_READ: Duration = Duration::from_millis(500);

impl Filesystem {
    /// Returns the pool for new blocks of a file.
    pub(super) async fn pool_of(&self, request: RequestId, file: &FileState) -> PoolId {
        if !self.backend.has_folder_pools() {
            return PoolId::DEFAULT;
        }
        let mut known = file.pool.lock().await;
        if let Some((pool, _)) = known.filter(|(_, since)| since.elapsed() < POOL_TTL) {
            return pool;
        }
        // The cluster may not know the file or its directory yet, so the request also lists the ancestors.
        let (mut inodes, made_in) = (vec![file.inode], file.lock().made_in);
        if let Some(directory) = made_in {
            inodes.extend(self.leases.lock().ancestors(directory).take(MAX_POOL_OF_INODES - 1));
        }
        known.insert((self.backend.pool_of(request, inodes).await, Instant::now())).0
    }

    /// Waits for a read of these extents. Returns `None`, and drops the cached extents, if their data has moved to
    /// other blocks.
    pub(super) async fn unless_converted(
        &self,
        request: RequestId,
        file: &FileState,
        extents: &[Extent],
        reading: impl Future<Output = Result<(), ClientError>>,
    ) -> Option<Result<(), ClientError>> {
        let converted = pin!(async {
            for round in 1.. {
                tokio::time::sleep(SLOW_READ * round).await;
                if let Ok(true) = self.are_converted(request, file, extents).await {
                    break;
                }
            }
        });
        tokio::select! {
            biased;
            read = reading => match read {
                Err(ClientError::NoReplica { .. }) => match self.are_converted(request, file, extents).await {
                    Ok(true) => {}
                    Ok(false) => return Some(read),
                    // Without a leader, the client cannot conclude that the data is lost.
                    Err(error) => return Some(Err(error)),
                },
                read => return Some(read),
            },
            () = converted => {}
        }
        self.leases.lock().forget_extents(file.inode);
        file.lock().extents = ExtentMap::default();
        None
    }

    /// Returns whether some blocks of these extents have been replaced by identical blocks in another pool.
    async fn are_converted(
        &self,
        request: RequestId,
        file: &FileState,
        extents: &[Extent],
    ) -> Result<bool, ClientError> {
        let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(false) };
        let (mut now, mut from) = (HashSet::new(), first.offset);
        while from < last.end() {
            let query = Query::Extents { inode: file.inode, from, to: last.end() };
            // `Self::query` is not used here, because it may store the operation log and must not be cancelled.
            let Ok(result) = self.backend.query(request, query.clone(), false).await?.result else { return Ok(false) };
            let page = ExtentPage::of(&query, &result).ok_or_else(|| unexpected("a query for extents"))?;
            now.extend(blocks(page.extents()));
            from = page.covered().end;
        }
        let hashes: HashSet<_> = now.iter().map(|block| block.hash).collect();
        Ok(blocks(extents).any(|old| hashes.contains(&old.hash) && !now.contains(&old)))
    }
}

fn blocks(extents: &[Extent]) -> impl Iterator<Item = BlockId> {
    extents.iter().filter_map(|extent| match extent.content {
        ExtentContent::Block(reference) => Some(reference.block),
        ExtentContent::Inline(_) | ExtentContent::Unwritten => None,
    })
}
