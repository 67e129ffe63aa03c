//! Handles reads of blocks that the leader has replaced, either to convert them to another pool or to defragment them.
//! The file's bytes and data version stay the same, so the client may still have the old extents.

use std::collections::HashSet;
use std::pin::pin;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{DataVersion, RequestId};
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
/// The client checks repeatedly whether the blocks of a slow read have been replaced. If the file was overwritten, the
/// read is not restarted until this many checks have been made, which takes 5 s. If the read were restarted at once, a
/// reader on a slow link could never finish while another client keeps writing.
const CHECKS_BEFORE_RESTART: u32 = 4;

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
        let version = file.lock().version();
        let converted = pin!(async {
            for round in 1.. {
                tokio::time::sleep(SLOW_READ * round).await;
                let only_in = version.filter(|_| round < CHECKS_BEFORE_RESTART);
                if let Ok(true) = self.are_converted(request, file, extents, only_in).await {
                    break;
                }
            }
        });
        tokio::select! {
            biased;
            read = reading => match read {
                Err(ClientError::NoReplica { .. }) => match self.are_converted(request, file, extents, None).await {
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

    /// Queries the current extents for the file range that `extents` covers. Returns true if any block of `extents` is
    /// no longer used in that range. If `only_in` is given and the file now has a different data version, returns
    /// false.
    async fn are_converted(
        &self,
        request: RequestId,
        file: &FileState,
        extents: &[Extent],
        only_in: Option<DataVersion>,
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
            if only_in.is_some_and(|version| version != page.version()) {
                return Ok(false);
            }
            now.extend(blocks(page.extents()));
            from = page.covered().end;
        }
        Ok(blocks(extents).any(|old| !now.contains(&old)))
    }
}

fn blocks(extents: &[Extent]) -> impl Iterator<Item = BlockId> {
    extents.iter().filter_map(|extent| match extent.content {
        ExtentContent::Block(reference) => Some(reference.block),
        ExtentContent::Inline(_) | ExtentContent::Unwritten => None,
    })
}
