//! Handles reads of blocks that the leader has converted, that is, moved to another pool. Moving a block recalls no
//! lease, because the block's contents are the same in every pool.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::Query;

use super::Reader;
use crate::backend::unexpected;
use crate::cluster::ClientError;
use crate::extent_page::ExtentPage;
use crate::open_files::FileState;
use crate::open_files::extent_map::ExtentMap;

/// When a read takes longer than this, the client suspects that the block has moved. The read may be waiting for a
/// former owner that is down, or for a pool that no longer exists.
const SLOW_READ: Duration = Duration::from_millis(500);

impl Reader {
    /// Waits for a read of these extents. If the data has moved to other blocks, drops the cached extents and returns
    /// `None`.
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
                    // The client could not ask the leader whether the blocks have moved. It returns the error of that
                    // query, because it cannot conclude that the data is lost.
                    Err(error) => return Some(Err(error)),
                },
                read => return Some(read),
            },
            () = converted => {}
        }
        self.shared.leases.lock().forget_extents(file.inode);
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
            // This query may be cancelled, so it goes directly to the backend. `Router::query` must not be cancelled,
            // because that function may be sending the operation log.
            let Ok(result) = self.shared.backend.query(request, query.clone(), false).await?.result else {
                return Ok(false);
            };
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
