//! Handles compose requests, with which the metadata leader defragments files. The server builds a new block from
//! ranges of existing blocks. It verifies every range against the hash of its block, as a client does.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::{self, covering_groups};
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{DiskId, Generation, PoolId, TableEpoch};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, GetRange, GotRange};
use cairn_runtime::blocking;
use futures::StreamExt;

use super::put::refuse_shard;
use super::{ChunkService, ending};
use crate::block_store::PreparedBlock;
use crate::re_replication::Sources;

/// The maximum number of source blocks that one request reads concurrently.
const PARALLEL_SOURCES: usize = 4;
/// The timeout for reading the ranges of one source block from one of its owners.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// An existing block that contributes to the new block.
struct Source {
    block: BlockId,
    length: u32,
    /// Each needed range of this block, with its offset in the new block.
    parts: Vec<(Range<u32>, usize)>,
}

impl ChunkService {
    /// Builds a block, and stores it if a disk of this server owns it.
    pub(super) async fn compose(
        &self,
        epoch: TableEpoch,
        pool: PoolId,
        pieces: Vec<Extent>,
        at_least: Generation,
    ) -> Result<ChunkReply, ServiceError> {
        let (mut data, sources) = lay_out(&pieces).ok_or_else(|| ServiceError::Invalid {
            reason: format!("the pieces do not form a block of 1 to {MAX_BLOCK_BYTES} bytes"),
        })?;
        let (servers, newest) = (self.sources()?, self.generations.newest());
        let table = self.confirm_table(epoch).await?;
        self.traffic.quiet().await;
        let reads = futures::stream::iter(sources).map(|source| self.read_source(servers, &table, source));
        let mut reads = reads.buffer_unordered(PARALLEL_SOURCES);
        while let Some(parts) = reads.next().await {
            for (at, bytes) in parts.map_err(|reason| ServiceError::Unavailable { reason })? {
                data[at..at + bytes.len()].copy_from_slice(&bytes);
            }
        }
        let compose = move || PreparedBlock::composed(pool, &data.into());
        let prepared = blocking::run(compose).await.map_err(ending)?;
        let block = prepared.block();
        refuse_shard(&block)?;
        let owner = owners(&table, &block).into_iter().find_map(|disk| Some((disk, self.disks.store(disk)?)));
        let Some((disk, store)) = owner else { return Ok(ChunkReply::Composed { block, stored: None }) };
        let outcomes = store.put_stamped(vec![prepared.stamped(newest, at_least)]).await;
        let stored = outcomes.first().map(|(outcome, generation)| (disk, *outcome, *generation));
        Ok(ChunkReply::Composed { block, stored })
    }

    /// Returns the verified parts of a source, each with its offset in the new block. Tries each owner in turn.
    async fn read_source(
        &self,
        servers: &Sources,
        table: &PartitionTable,
        source: Source,
    ) -> Result<Vec<(usize, Bytes)>, String> {
        let (block, length, groups) = (source.block, source.length, source.groups());
        if block.pool.code().is_some() {
            let (data, _) = servers.restore(block).await?;
            return match data.len() == length as usize {
                true => Ok(source.cut(std::slice::from_ref(&(0..length)), &[data])),
                false => Err(format!("block {block} has {} bytes, but an extent says {length}", data.len())),
            };
        }
        let mut disks = owners(table, &block);
        disks.sort_by_key(|disk| self.disks.store(*disk).is_none());
        let mut tried = Vec::new();
        for disk in disks {
            let get = |group: &Range<u32>| GetRange { block, disk, offset: group.start, length: group.len() as u32 };
            let ranges = groups.iter().map(get).collect();
            let read = match servers.get(disk, ranges, SOURCE_TIMEOUT).await {
                Ok((got, payload)) => {
                    let groups = groups.clone();
                    let verify = move || verified(block, length, &groups, &got, payload);
                    blocking::run(verify).await.map_err(|error| error.to_string())?
                }
                Err(reason) => Err(reason),
            };
            match read {
                Ok(data) => return Ok(source.cut(&groups, &data)),
                Err(reason) => tried.push(format!("disk {disk}: {reason}")),
            }
        }
        Err(format!("no owner returned block {block}: {}", tried.join("; ")))
    }
}

fn owners(table: &PartitionTable, block: &BlockId) -> Vec<DiskId> {
    table.row_of(block).map(|row| row.write_set()).unwrap_or_default()
}

/// Returns two values: a buffer for the new block with the inline pieces already filled in, and the source blocks from
/// which the other pieces must be read. Returns `None` unless the pieces are valid, start at offset 0 and follow each
/// other without gaps.
fn lay_out(pieces: &[Extent]) -> Option<(Vec<u8>, Vec<Source>)> {
    let (mut data, mut sources) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    for piece in pieces {
        let at = data.len();
        if piece.offset != at as u64 || !(1..=(MAX_BLOCK_BYTES - at) as u64).contains(&piece.length) {
            return None;
        }
        match &piece.content {
            ExtentContent::Inline(bytes) if bytes.len() as u64 == piece.length => data.extend_from_slice(bytes),
            ExtentContent::Block(source) if source.block_length as usize <= MAX_BLOCK_BYTES => {
                let end = source.block_offset.checked_add(piece.length as u32);
                let range = source.block_offset..end.filter(|end| *end <= source.block_length)?;
                sources.entry((source.block, source.block_length)).or_default().push((range, at));
                data.resize(at + piece.length as usize, 0);
            }
            _ => return None,
        }
    }
    let sources = sources.into_iter().map(|((block, length), parts)| Source { block, length, parts });
    (!data.is_empty()).then(|| (data, sources.collect()))
}

impl Source {
    /// Returns the ranges of whole verification groups that cover the parts. The ranges are ascending and do not touch,
    /// so they always fit into one request.
    fn groups(&self) -> Vec<Range<u32>> {
        let covering = |(part, _): &(Range<u32>, usize)| covering_groups(self.length, part.start, part.len() as u32);
        let mut groups: Vec<Range<u32>> = self.parts.iter().filter_map(covering).collect();
        groups.sort_by_key(|group| group.start);
        groups.dedup_by(|next, previous| {
            let touches = next.start <= previous.end;
            if touches {
                previous.end = previous.end.max(next.end);
            }
            touches
        });
        groups
    }

    /// Extracts the needed parts of this source block from `data`, which contains the bytes of the ranges that
    /// [`Self::groups`] returned.
    fn cut(&self, groups: &[Range<u32>], data: &[Bytes]) -> Vec<(usize, Bytes)> {
        let cut = |(part, at): &(Range<u32>, usize)| {
            let number = groups.partition_point(|group| group.end <= part.start);
            let start = (part.start - groups[number].start) as usize;
            (*at, data[number].slice(start..start + part.len()))
        };
        self.parts.iter().map(cut).collect()
    }
}

/// Returns the data of each requested range if the response contains exactly these ranges of the block.
fn verified(
    block: BlockId,
    length: u32,
    groups: &[Range<u32>],
    got: &[GotRange],
    mut payload: Bytes,
) -> Result<Vec<Bytes>, String> {
    let mut all = Vec::new();
    for (number, group) in groups.iter().enumerate() {
        let part = got.get(number).and_then(|got| got.take(&mut payload));
        let part = part.ok_or_else(|| format!("the server responded with {:?}", got.get(number)))?;
        let data = part.plain().filter(|data| data.len() == group.len()).ok_or("the response has the wrong length")?;
        block_tree::verify(&block.hash, length, group.start, &data, &part.proof).map_err(|error| error.to_string())?;
        all.push(data);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::BlockHash;

    use super::*;

    #[test]
    fn a_response_counts_only_if_it_matches_the_block_hash() {
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(b"right") };
        let source = Source { block, length: 5, parts: vec![(1..2, 0)] };
        let found = [GotRange::Found { block_bytes: 5, data_offset: 0, data_bytes: 5, proof_bytes: 0 }];
        let check = |got: &[GotRange], data: &'static str| verified(block, 5, &source.groups(), got, data.into());
        assert_eq!(check(&found, "right"), Ok(vec![Bytes::from("right")]));
        assert!(check(&found, "wrong").is_err() && check(&found, "rig").is_err() && check(&[], "right").is_err());
    }
}
