//! Reports whether files can be read and written, either now or if some chunk servers were stopped. The report uses
//! only the partition owners and the repair queue. It never scans all blocks, so its cost does not grow as the cluster
//! fills.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_proto::ids::{ChunkNodeId, DiskId, PartitionId, PoolId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::availability::Availability;
use cairn_proto::tunables::tunables;

use super::pool_use::PoolUse;
use super::redundancy::Observation;
use super::tally::{DiskView, cost_of};
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::missing;
use crate::storage::{ReadView, StorageError};

/// Returns the availability of the partitions, assuming that the servers in `without` are down.
pub(crate) async fn report(
    context: &Arc<Context>,
    leader: &Leader,
    without: &[ChunkNodeId],
) -> Result<Availability, ServiceError> {
    let requested = context.clock.monotonic();
    let Observation { is_complete, disk_view } =
        leader.replica_counter.observe(context, &leader.chunk_servers, requested).await?;
    // Stopping a server that is already down changes nothing.
    let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
    let running = leader.chunk_servers.servers().into_iter().filter(|server| server.silence(now) <= timeout);
    let stopped = running.map(|server| server.record.node).filter(|node| without.contains(node));
    let stopped: BTreeSet<DiskId> = stopped.flat_map(|node| leader.chunk_servers.disks_of(node)).collect();
    if stopped.is_empty() && !without.is_empty() {
        return Ok(Availability { is_complete: true, ..Availability::default() });
    }
    let (shared, all) = (context.clone(), without.is_empty());
    // A plain status request must be fast, so it reads only part of the repair queue. A check of whether servers can be
    // stopped must read the whole queue.
    let limit = if all { tunables().counted_per_request } else { usize::MAX };
    let read = move || assess(&*shared.group.view(), disk_view, (!all).then_some(&stopped), limit);
    Ok(Availability { is_complete, ..read_state(read).await? })
}

/// Computes the availability. The disks in `stopped` are treated as missing, and only the partitions on these disks are
/// counted. If `stopped` is None, the partitions on all disks are counted. A pool counts only if it is in use or is the
/// fallback pool. The function reads about `limit` entries of the repair queue.
pub(super) fn assess(
    view: &dyn ReadView,
    disk_view: DiskView,
    stopped: Option<&BTreeSet<DiskId>>,
    mut limit: usize,
) -> Result<Availability, StorageError> {
    let present = disk_view.present.iter().filter(|disk| !stopped.is_some_and(|stopped| stopped.contains(disk)));
    let disk_view = DiskView { present: present.copied().collect(), ..disk_view };
    let table = &disk_view.table;
    let owners: BTreeSet<ChunkNodeId> = table.disks.values().map(|location| location.node).collect();
    let (in_use, fallback) = (PoolUse::read(view)?, table.fallback_pool());
    let mut found = Availability {
        fewest_copies: table.replicas_of(fallback),
        owners: owners.into_iter().collect(),
        ..Availability::default()
    };
    let rows = |partition: PartitionId| partition.parts().map(|part| table.row(part));
    let counts = |partition: PartitionId| {
        stopped.is_none_or(|stopped| rows(partition).any(|row| stopped.iter().any(|disk| row.owns(*disk))))
    };
    let partitions = table.rows.len() as u32;
    let pools = table.block_pools().filter(|pool| *pool == fallback || in_use.contains(*pool));
    let all = pools.flat_map(|pool| pool.partitions(partitions)).map(PartitionId);
    for partition in all.filter(|partition| counts(*partition)) {
        let copies = disk_view.copies(partition);
        found.fewest_copies = found.fewest_copies.min(u8::try_from(copies).unwrap_or(u8::MAX));
        // The large default pool must not dilute the share of the writes that wait for a small fallback pool.
        found.partitions +=
            u64::from(stopped.is_some() || partition.pool() != PoolId::DEFAULT || fallback == PoolId::DEFAULT);
        // If a directory's own pool cannot accept a write, the write goes to the fallback pool. Writes therefore fail
        // only if that pool is unavailable.
        let is_present = |disk| disk_view.present.contains(&disk);
        let waits = partition.pool() == fallback && !table.row(partition).is_quorum(is_present);
        found.unwritable_partitions += u64::from(waits);
        found.moving_partitions += u64::from(rows(partition).any(|row| !row.next.is_empty()));
    }
    let mut result = Ok(());
    for pool in table.pools().filter(|_| partitions > 0) {
        let quorum = usize::from(table.replicas_of(pool.whole())) / 2 + 1;
        missing::in_partitions(view, pool.partitions(partitions), partitions, &mut |name, lacking| {
            match disk_view.of_queued(view, name, lacking) {
                Ok(Some((block, copies))) => {
                    found.short_blocks += u64::from(copies < quorum && counts(block.partition(partitions)))
                }
                Ok(None) => {}
                Err(error) => result = Err(error),
            }
            limit = limit.saturating_sub(cost_of(name, lacking));
            if limit > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    result?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{DiskUuid, Incarnation, TableEpoch};
    use cairn_proto::partition_table::{DiskLocation, PartitionTable};
    use cairn_proto::protocol::chunk_control::{RegisteredDisk, Registration};

    use super::*;
    use crate::namespace::command::Action;
    use crate::namespace::test_kit::machine::Machine;
    use crate::tests::{block, row, table_of};

    /// Creates four servers with one disk each, numbered like the server. The second of the two partitions is moving
    /// from disk 3 to disk 1.
    fn disk_view(present: &[u32]) -> DiskView {
        let at = |number: u32| DiskLocation {
            node: ChunkNodeId(number),
            name: format!("chunk{number}"),
            address: ([127, 0, 0, 1], 7000).into(),
        };
        let rows = vec![row(&[1, 2, 3], &[]), row(&[2, 3, 4], &[1, 2, 4])];
        let disks = (1..=4).map(|number| (DiskId(number), at(number))).collect();
        let table = PartitionTable { disks, ..table_of(3, rows) };
        let present = present.iter().copied().map(DiskId).collect();
        DiskView { table: Arc::new(table), replicas: 3, present, queued: BTreeSet::new() }
    }

    fn found(state: &Machine, present: &[u32], stopped: Option<&[u32]>) -> (u64, u64, u64, u8, u64) {
        let stopped = stopped.map(|stopped| stopped.iter().map(|number| DiskId(*number)).collect());
        let found = assess(&state.base, disk_view(present), stopped.as_ref(), usize::MAX).unwrap();
        assert_eq!(found.owners, [1, 2, 3, 4].map(ChunkNodeId));
        let Availability { partitions, unwritable_partitions, moving_partitions, fewest_copies, short_blocks, .. } =
            found;
        (partitions, unwritable_partitions, moving_partitions, fewest_copies, short_blocks)
    }

    #[test]
    fn what_a_server_takes_with_it_is_counted() {
        let mut state = Machine::with(2, 3);
        assert_eq!(found(&state, &[1, 2, 3, 4], None), (2, 0, 1, 3, 0));
        assert_eq!(found(&state, &[1, 2, 3, 4], Some(&[1])), (2, 0, 1, 2, 0), "it has a disk of both");
        assert_eq!(found(&state, &[1, 2, 3, 4], Some(&[4])), (1, 0, 1, 2, 0), "of the second only");
        assert_eq!(found(&state, &[1, 2, 3], Some(&[1])), (2, 1, 1, 2, 0), "the new owners have one of three left");
        assert_eq!(found(&state, &[1, 2, 3, 4], Some(&[1, 2])), (2, 2, 1, 1, 0));
        assert_eq!(found(&state, &[], None), (2, 2, 1, 0, 0));
        // A block of the first partition has its only good replica on disk 1.
        let disks = (1..=4).map(|uuid| RegisteredDisk { uuid: DiskUuid(uuid), capacity_bytes: 1 }).collect();
        let (name, failure_domain, address) = ("chunk".to_owned(), String::new(), ([127, 0, 0, 1], 7000).into());
        let incarnation = Incarnation(1);
        state.act(Action::RegisterChunkServer(Registration { incarnation, name, address, failure_domain, disks }));
        let rows = (0..).map(PartitionId).zip(disk_view(&[]).table.rows.iter().cloned()).collect();
        state.act(Action::InstallRows { base: TableEpoch(0), rows });
        state.act(Action::RecordDamage { damaged: vec![(block(0), DiskId(2)), (block(0), DiskId(3))] });
        assert_eq!(found(&state, &[1, 2, 3, 4], None), (2, 0, 1, 3, 1));
        assert_eq!(found(&state, &[1, 2, 3, 4], Some(&[4])), (1, 0, 1, 2, 0), "no matter of this server");
        state.act(Action::RecordDamage { damaged: vec![(block(1), DiskId(2)), (block(1), DiskId(3))] });
        let short = |limit| assess(&state.base, disk_view(&[1, 2, 3, 4]), None, limit).unwrap().short_blocks;
        assert_eq!([2, 3].map(short), [1, 2]);
    }
}
