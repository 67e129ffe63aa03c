//! The effects of a maintenance: the repair waits for its chunk servers, and its metadata servers do not stay the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::ids::{DiskId, PartitionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::maintenance::Maintenance;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::replication::chunk_server_registry::Server;
use crate::leader::replication::early_repair;
use crate::leader::replication::tally::DiskView;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::maintenance;

/// Returns the names of the servers in maintenance, each with the seconds that are left.
pub(crate) fn current(context: &Context) -> Result<BTreeMap<String, u64>, ServiceError> {
    maintenance::current(&*context.group.view(), context.group.clock().now()).map_err(broken)
}

/// Returns the disks of the named chunk servers.
pub(crate) fn disks_of(leader: &Leader, names: &BTreeMap<String, u64>) -> BTreeSet<DiskId> {
    let named = leader.chunk_servers.servers().into_iter().filter(|server| names.contains_key(&server.record.name));
    named.flat_map(|server| Vec::from_iter(server.working().map(|(disk, _)| disk))).collect()
}

/// Lists the cluster's servers that are in maintenance.
pub(crate) async fn list(context: &Context, leader: &Leader) -> Result<Vec<Maintenance>, ServiceError> {
    let mut current = current(context)?;
    if current.is_empty() {
        return Ok(Vec::new());
    }
    let (members, servers) = (context.group.status().members, leader.chunk_servers.servers());
    let chunk = |name: &str| servers.iter().find(|server| server.record.name == name);
    current.retain(|name, _| chunk(name).is_some() || members.iter().any(|it| it.member.name == *name));
    let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
    let is_any_down = current.keys().filter_map(|name| chunk(name)).any(|server| server.silence(now) > timeout);
    let mut urgent = BTreeSet::new();
    // If too few servers are up to replace the absent ones, giving up one more would only stop the other repairs.
    if is_any_down && early_repair::outlook_of_replicas(context, leader).await?.missing_servers == 0 {
        let observed = leader.replica_counter.observe(context, &leader.chunk_servers, Duration::ZERO).await?;
        let planned = disks_of(leader, &current);
        urgent = read_state(move || Ok(endangered(observed.disk_view, &planned))).await?;
    }
    let is_urgent = |server: &Server| server.working().any(|(disk, _)| urgent.contains(&disk));
    let describe = |(server, left_s): (String, u64)| {
        let is_overridden = chunk(&server).is_some_and(is_urgent);
        Maintenance { server, left_s, is_overridden }
    };
    Ok(current.into_iter().map(describe).collect())
}

/// Returns the missing `planned` disks of the partitions that can lose nothing more, and that lack more than one planned
/// server. A server can enter maintenance after it has failed, so a second such server counts as a failure.
fn endangered(view: DiskView, planned: &BTreeSet<DiskId>) -> BTreeSet<DiskId> {
    // A new owner does not count before its move is complete.
    let view = DiskView { queued: BTreeSet::new(), ..view };
    let (table, mut found) = (&view.table, BTreeSet::new());
    for partition in table.block_pools().flat_map(|pool| pool.partitions(table.rows.len() as u32)).map(PartitionId) {
        if view.copies(partition) > 1 {
            continue;
        }
        let rows = || partition.parts().map(|part| table.row(part));
        let missing = rows().flat_map(|row| row.current.iter().copied()).filter(|disk| !view.present.contains(disk));
        let (own, failed): (Vec<DiskId>, Vec<DiskId>) = missing.partition(|disk| planned.contains(disk));
        // A failed disk leaves its rows at once, so only its replacement shows the failure.
        let is_rebuilt = rows().any(|row| row.current.len() < row.next.len());
        let servers = BTreeSet::from_iter(own.iter().filter_map(|disk| table.disks.get(disk)).map(|at| at.node));
        if !failed.is_empty() || is_rebuilt || servers.len() > 1 {
            found.extend(own);
        }
    }
    found
}

/// The worker that applies the effects.
pub(crate) struct MaintenanceWatch;

impl Worker for MaintenanceWatch {
    const NAME: &'static str = "maintenance";
    const TASK: &'static str = "prepare servers for their maintenance";
    const INTERVAL: Duration = Duration::from_secs(1);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (all, now) = (list(context, leader).await?, context.clock.monotonic());
        let of = |name: &str| all.iter().find(|it| it.server == name);
        leader.chunk_servers.excuse(|name| {
            of(name).filter(|it| !it.is_overridden).map(|it| now.saturating_add(Duration::from_secs(it.left_s)))
        });
        let group = context.group.status();
        let (busy, others): (Vec<_>, Vec<_>) = group.members.iter().partition(|it| of(&it.member.name).is_some());
        if !busy.iter().any(|it| it.member.node == group.member.node) {
            return Ok(Next::Idle);
        }
        let mut failure = Failure::new("all metadata servers are in maintenance");
        for other in others {
            match context.group.hand_over(Some(other.member.node)).await {
                Ok(()) => return Ok(Next::Idle),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_proto::ids::ChunkNodeId;
    use cairn_proto::partition_table::{DiskLocation, PartitionTable};

    use super::*;
    use crate::tests::{row, table_of};

    /// Returns whether a disk in maintenance is needed. The `planned` disks are down, and so is the disk `failed`.
    fn is_needed(owners: &[u32], next: &[u32], planned: &[u32], failed: u32) -> bool {
        let at =
            |n: u32| DiskLocation { node: ChunkNodeId(n), name: String::new(), address: ([127, 0, 0, 1], 1).into() };
        let (disks, replicas) = ((1..=6).map(|n| (DiskId(n), at(n))).collect(), owners.len().max(next.len()) as u8);
        let table = Arc::new(PartitionTable { disks, ..table_of(replicas, vec![row(owners, next)]) });
        let present = (1..=6).filter(|n| *n != failed && !planned.contains(n)).map(DiskId).collect();
        let view = DiskView { table, replicas, present, queued: BTreeSet::from([PartitionId(0)]) };
        !endangered(view, &planned.iter().copied().map(DiskId).collect()).is_empty()
    }

    #[test]
    fn only_a_failure_that_leaves_the_last_replica_overrides_a_maintenance() {
        let is_endangered = |owners: &[u32], failed| is_needed(owners, &[], &[1], failed);
        assert!(is_endangered(&[1, 2, 3], 2));
        assert!(!is_endangered(&[1, 2, 3], 6), "the disks share no data");
        assert!(!is_endangered(&[1, 2, 3, 4], 2), "two replicas are left");
        assert!(!is_endangered(&[1, 2], 6), "the administrator has accepted a single replica");
    }

    #[test]
    fn a_replaced_disk_and_a_second_absent_server_count_as_failures() {
        assert!(is_needed(&[1, 3], &[1, 3, 4], &[1], 2));
        assert!(!is_needed(&[1, 2, 3], &[1, 3, 4], &[1], 6), "an ordinary move");
        assert!(is_needed(&[1, 2, 3], &[], &[1, 2], 6));
        assert!(!is_needed(&[1, 2, 3, 4, 5], &[], &[1, 2], 6), "three replicas are left");
    }
}
