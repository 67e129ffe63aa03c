//! Folders with their own number of replicas: which pool new blocks go to, and reads of blocks that the leader has brought
//! to another pool. No lease covers either: a wrong pool is converted or refused, and a block's bytes are the same
//! in all.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use cairn_common::block::BlockId;
use cairn_common::client::ClientError;
use cairn_common::extent::{Extent, ExtentContent};
use cairn_common::ids::{PoolId, RequestId};
use cairn_common::protocol::folder_replicas::MAX_POOL_OF_INODES;
use cairn_common::protocol::metadata::Query;
use tokio::time::Instant;

use super::Filesystem;
use crate::backend::unexpected;
use crate::extent_page::ExtentPage;
use crate::open_files::extent_map::ExtentMap;
use crate::open_files::file_state::FileState;

/// So long new blocks of a file go to the pool that the leader has named.
const POOL_TTL: Duration = Duration::from_secs(2);
/// A read that takes so long may wait for a former owner that is down, or for a pool that is gone.
const SLOW_READ: Duration = Duration::from_millis(500);

impl Filesystem {
    /// The pool for new blocks of a file.
    pub(super) async fn pool_of(&self, request: RequestId, file: &FileState) -> PoolId {
        if !self.backend.has_folder_pools() {
            return PoolId::DEFAULT;
        }
        let mut known = file.pool.lock().await;
        if let Some((pool, _)) = known.filter(|(_, since)| since.elapsed() < POOL_TTL) {
            return pool;
        }
        // The cluster may know neither the file nor its directory yet.
        let (mut inodes, made_in) = (vec![file.inode], file.lock().made_in);
        if let Some(directory) = made_in {
            inodes.extend(self.leases.lock().ancestors(directory).take(MAX_POOL_OF_INODES - 1));
        }
        known.insert((self.backend.pool_of(request, inodes).await, Instant::now())).0
    }

    /// Waits for a read of these extents. None: their bytes are in other blocks now, and the extents are forgotten.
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
                    // Without a leader nobody knows that the bytes are lost.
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

    /// Whether the file has some of the same bytes in another pool now.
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
            // Not `Self::query`: that may store the operation log, and must not be dropped.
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
