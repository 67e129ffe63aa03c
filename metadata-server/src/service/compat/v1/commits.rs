//! Handles commits from older clients, which do not report the generations of the replicas that they have stored. (A
//! generation shows whether a replica was stored before or after its block was marked for deletion.) A cluster that
//! deletes blocks needs these generations. The leader therefore requests them from the chunk servers, and proposes the
//! commit that a newer client would have sent.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::extent::{ExtentContent, NewExtent};
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::metadata::{MetadataReply, Mutation};
use cairn_proto::protocol::{FsError, ServiceError};
use futures::future::join_all;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::leader::replication::rebalance;
use crate::leader::replication::replica_probe::{Probe, probe};
use crate::namespace::condemned;
use crate::namespace::feature_level::Feature;

/// An older client that must upload blocks again first waits for a newer partition table. The leader creates a table
/// just for that purpose, at most once in this interval.
const NEW_TABLE_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the mutation to propose. A commit is converted to match the cluster's feature level: the generations of the
/// replicas are added if the cluster deletes blocks, and removed otherwise.
pub(in crate::service) async fn translate_commit(
    context: &Context,
    mutation: Mutation,
) -> Result<Mutation, ServiceError> {
    match mutation {
        // The group may still contain servers of an earlier release, which must be able to read every Raft entry.
        Mutation::CommitStored { .. } if !context.features()?.has(Feature::BlockGc) => Ok(mutation.for_old_servers()),
        Mutation::Commit { inode, mut extents, append, minimum_size, mtime, clear_suid_sgid }
            if context.features()?.has(Feature::BlockGc) =>
        {
            let generations = query_owners(context, &mut extents).await?;
            Ok(match generations {
                Some(generations) => {
                    Mutation::CommitStored { inode, extents, generations, append, minimum_size, mtime, clear_suid_sgid }
                }
                None => Mutation::Commit { inode, extents, append, minimum_size, mtime, clear_suid_sgid },
            })
        }
        other => Ok(other),
    }
}

/// Converts the response to a form that an older client understands. If the client must upload blocks again, this
/// function also creates the newer partition table that the client waits for.
pub(in crate::service) async fn commit_reply(
    context: &Context,
    leader: &Leader,
    mut reply: MetadataReply,
) -> Result<MetadataReply, ServiceError> {
    if let MetadataReply::Mutated { result: result @ Err(FsError::PutNewer(_) | FsError::PutAgain), .. } = &mut reply {
        *result = Err(FsError::PutAgain);
        if context.features()?.has(Feature::BlockGc)
            && leader.collection.may_renew_table(context.clock.monotonic(), NEW_TABLE_INTERVAL)
        {
            let epoch = context.partition_table()?.epoch;
            rebalance::renew(context, epoch).await?;
        }
    }
    Ok(reply)
}

/// The blocks to query on each disk. Each item contains a block, the minimum generation that the block's replica must
/// have, and the index of the extent that references the block.
type OwnerRequests = BTreeMap<DiskId, Vec<(BlockId, Generation, usize)>>;

/// Determines which owners have each block, and returns the generation of the oldest usable replica for each extent.
/// Owners that lack a usable replica are added to the extent's `missed` list. Returns None, and leaves the extents
/// unchanged, if a block is not on a write quorum.
async fn query_owners(context: &Context, extents: &mut [NewExtent]) -> Result<Option<Vec<Generation>>, ServiceError> {
    let table = context.partition_table()?;
    let (newest, requests) = {
        let view = context.group.view();
        let newest = condemned::watermark(&*view).map_err(broken)?.generation;
        let mut requests = OwnerRequests::new();
        for (number, new) in extents.iter().enumerate() {
            let ExtentContent::Block(reference) = &new.extent.content else { continue };
            let at_least = condemned::oldest_that_stays(&*view, &reference.block).map_err(broken)?;
            for disk in table.row_of(&reference.block).map(|row| row.write_set()).unwrap_or_default() {
                requests.entry(disk).or_default().push((reference.block, at_least, number));
            }
        }
        (newest, requests)
    };
    let answers = join_all(requests.into_iter().map(|(disk, blocks)| {
        let table = &table;
        async move {
            let asked = blocks.iter().map(|(block, at_least, _)| (*block, *at_least)).collect();
            (disk, probe(context, table, disk, asked).await, blocks)
        }
    }));
    let mut counted: Vec<BTreeMap<DiskId, Generation>> = vec![BTreeMap::new(); extents.len()];
    for (disk, held, blocks) in answers.await {
        for (at, (_, _, number)) in blocks.into_iter().enumerate() {
            let replica = match &held {
                Probe::Replicas(replicas) => replicas[at],
                Probe::Unknown => (!extents[number].missed.contains(&disk)).then_some(newest),
                Probe::NoResponse => None,
            };
            counted[number].extend(replica.map(|generation| (disk, generation)));
        }
    }
    Ok(count(&table, newest, extents, &counted))
}

/// Checks that every block is stored on a write quorum of its owners. Returns the oldest generation for each extent.
fn count(
    table: &PartitionTable,
    newest: Generation,
    extents: &mut [NewExtent],
    counted: &[BTreeMap<DiskId, Generation>],
) -> Option<Vec<Generation>> {
    let mut all = Vec::with_capacity(extents.len());
    for (new, have) in extents.iter().zip(counted) {
        let ExtentContent::Block(reference) = &new.extent.content else {
            all.push((newest, None));
            continue;
        };
        let row = table.row_of(&reference.block)?;
        if !row.is_quorum(|disk| have.contains_key(&disk)) {
            return None;
        }
        let missed: Vec<DiskId> = row.write_set().into_iter().filter(|disk| !have.contains_key(disk)).collect();
        all.push((have.values().min().copied()?, Some(missed)));
    }
    let mut generations = Vec::with_capacity(all.len());
    for (new, (generation, missed)) in extents.iter_mut().zip(all) {
        generations.push(generation);
        if let Some(missed) = missed {
            (new.missed, new.table) = (missed, table.epoch);
        }
    }
    Some(generations)
}

#[cfg(test)]
mod tests {
    use cairn_proto::extent::{BlockReference, Extent};
    use cairn_proto::ids::TableEpoch;

    use super::*;
    use crate::tests::{block, row, table_of};

    #[test]
    fn a_commit_counts_a_write_quorum_and_names_its_oldest_replica() {
        let epoch = TableEpoch(9);
        let table = PartitionTable { epoch, ..table_of(3, vec![row(&[1, 2, 3], &[])]) };
        let content = ExtentContent::Block(BlockReference { block: block(1), block_offset: 0, block_length: 5 });
        let new = |content: ExtentContent| NewExtent {
            extent: Extent { offset: 0, length: 5, content },
            missed: vec![DiskId(1)],
            table: TableEpoch(4),
        };
        let mut extents = vec![new(content), new(ExtentContent::Unwritten)];
        let before = extents.clone();
        let have = |disks: &[(u32, u64)]| {
            let have = disks.iter().map(|(disk, generation)| (DiskId(*disk), Generation(*generation))).collect();
            vec![have, BTreeMap::new()]
        };
        assert_eq!(count(&table, Generation(8), &mut extents, &have(&[(1, 8)])), None, "no quorum");
        assert_eq!(extents, before);
        let generations = count(&table, Generation(8), &mut extents, &have(&[(1, 7), (3, 5)]));
        assert_eq!(generations, Some(vec![Generation(5), Generation(8)]));
        assert_eq!((&extents[0].missed, extents[0].table), (&vec![DiskId(2)], epoch));
        assert_eq!(extents[1], before[1]);
    }
}
