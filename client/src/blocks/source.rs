//! Fetches ranges of blocks that are neither in memory nor on a chunk server of this machine: from the disk cache if
//! the client has one, and otherwise from the network.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::block_tree::covering_groups;
use cairn_proto::ids::RequestId;

use crate::backend::Backend;
use crate::cluster::{ClientError, VerifiedRange};
use crate::disk_cache::{BlockRange, DiskCache, Origin};

/// The disk cache and the network.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) disk: Option<DiskCache>,
}

impl Source {
    /// Returns the disk cache, unless the session may have ended. Only the chunk servers can then tell whether this
    /// client may still read.
    pub(crate) fn usable_disk(&self) -> Option<&DiskCache> {
        self.disk
            .as_ref()
            .filter(|_| !self.backend.has_session_ended() && !self.backend.leases().is_session_uncertain())
    }

    /// Returns verified bytes that cover a range of a block. The caller should [offer](Self::offer) them.
    pub(crate) async fn get(
        &self,
        request: RequestId,
        (block, block_length): (BlockId, u32),
        offset: u32,
        length: u32,
    ) -> Result<(VerifiedRange, Origin), ClientError> {
        let network = async { self.backend.get(request, block, block_length, offset, length).await };
        match self.usable_disk().zip(covering_groups(block_length, offset, length)) {
            Some((disk, range)) => disk.read_or(&BlockRange { hash: block.hash, block_length, range }, network).await,
            None => Ok((network.await?, Origin::Network)),
        }
    }

    /// Offers data from the network to the disk cache, and waits at most `max_wait` for room in its queue.
    pub(crate) async fn offer(
        &self,
        (block, block_length): (BlockId, u32),
        (data, origin): &(VerifiedRange, Origin),
        max_wait: Duration,
    ) {
        if let Some(disk) = self.disk.as_ref().filter(|_| *origin == Origin::Network) {
            let range = data.offset..data.offset + data.bytes.len() as u32;
            disk.offer(&BlockRange { hash: block.hash, block_length, range }, data, max_wait).await;
        }
    }
}
