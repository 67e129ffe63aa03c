//! Reads a version of a file after the file has changed. A block is named by its hash, so the extents of a version lead
//! to exactly its bytes or to an error. Reading them takes no write access and no space.

use std::ops::Range;

use bytes::Bytes;
use cairn_client::api::{Client, OpenFile};
use cairn_client::cluster::ClientError;
use cairn_proto::block::BlockHash;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::protocol::metadata::{Query, QueryResult};
use futures::{StreamExt, TryStreamExt, stream};

use crate::failure::{Result, contended};
use crate::limits::CALLS_AT_ONCE;

/// Where the data of one version of a file is stored.
pub(super) struct Layout {
    pub(super) version: DataVersion,
    pub(super) size: u64,
    /// The range whose extents are known.
    known: Range<u64>,
    extents: Vec<Extent>,
}

impl Layout {
    /// Fetches the present extents of a range, as far as they fit into one response.
    pub(super) async fn fetch(client: &Client, inode: InodeId, range: Range<u64>) -> Result<Self> {
        let Range { start: from, end: to } = range;
        match client.query_untyped(None, Query::Extents { inode, from, to }).await? {
            QueryResult::Extents { extents, complete_to, size, data_version } => {
                Ok(Self { version: data_version, size, known: from..to.min(complete_to).min(size), extents })
            }
            _ => Err(ClientError::Protocol { reason: "a query for extents returned no extents".to_owned() }.into()),
        }
    }

    /// Reads a range. `file` is the file as it is now.
    pub(super) async fn read(&self, client: &Client, file: &OpenFile, range: Range<u64>) -> Result<Bytes> {
        if range.start < self.known.start || range.end > self.known.end {
            return Err(contended().into());
        }
        let later = &self.extents[self.extents.partition_point(|extent| extent.end() <= range.start)..];
        let parts = later.iter().map_while(|extent| extent.slice(range.start, range.end));
        let reads: Vec<_> = parts.map(|part| read_extent(client, file, part)).collect();
        let mut reads = stream::iter(reads).buffer_unordered(CALLS_AT_ONCE);
        let mut data = vec![0; (range.end - range.start) as usize];
        while let Some((offset, bytes)) = reads.try_next().await? {
            data[(offset - range.start) as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
        Ok(data.into())
    }
}

/// Returns the offset and the data of an extent. There is no data if the extent reads as zeros.
async fn read_extent(client: &Client, file: &OpenFile, extent: Extent) -> Result<(u64, Bytes)> {
    let data = match extent.content {
        ExtentContent::Unwritten => Bytes::new(),
        ExtentContent::Inline(data) => data,
        ExtentContent::Block(reference) => match client.read_block(reference, extent.length as u32).await {
            Err(ClientError::NoReplica { .. }) => {
                let block = moved_block(file, extent.offset, reference).await?;
                block.slice(reference.block_offset as usize..).slice(..extent.length as usize)
            }
            data => data?.into(),
        },
    };
    Ok((extent.offset, data))
}

/// Reads a deleted block from the file. Defragmentation replaces the small blocks of a log, but keeps their bytes.
async fn moved_block(file: &OpenFile, offset: u64, reference: BlockReference) -> Result<Bytes> {
    let start = offset.checked_sub(reference.block_offset.into()).ok_or_else(contended)?;
    let data = file.read(start, reference.block_length).await?;
    if BlockHash::of(&data) == reference.block.hash { Ok(data.into()) } else { Err(contended().into()) }
}
