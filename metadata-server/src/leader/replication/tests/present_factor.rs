//! Clusters in which `/` no longer has the replication factor with which they were created.

use cairn_proto::clock::Timestamp;
use cairn_proto::pools::Code;
use cairn_proto::storage_class::StorageClass;

use super::super::availability;
use super::super::pool_use::{PoolUse, servers_for_repair};
use super::super::redundancy::stored_data;
use super::*;
use crate::namespace::test_kit::builders::{inline_extent, whole_block};
use crate::placement::PlacementDisk;
use crate::tests::{block, disk_on};

/// Three servers with one disk each.
struct Site {
    machine: StateMachine,
    disks: Vec<PlacementDisk>,
}

impl Site {
    fn new(default: u8, root: PoolId) -> Self {
        let mut machine = StateMachine::with(PARTITIONS, default);
        (1..=3).for_each(|number| machine.register(number, &format!("c{number}"), &[number]));
        machine.act(Action::SetClass { directory: InodeId::ROOT, class: StorageClass { pool: root, after_s: 0 } });
        let mut site = Self { machine, disks: (1..=3).map(|number| disk_on(number, number)).collect() };
        site.place();
        site
    }

    fn table(&self) -> PartitionTable {
        cluster::partition_table(&self.machine.base).unwrap()
    }

    fn pools(&self) -> PoolUse {
        PoolUse::read(&self.machine.base).unwrap()
    }

    fn place(&mut self) {
        let (table, mut disks) = (self.table(), self.disks.clone());
        rebalance::release_drained(&mut disks, &table, &self.pools());
        let plan = rebalance::plan_pools(&disks, PARTITIONS, &table, &cluster::pools(&self.machine.base).unwrap());
        self.machine.act(Action::InstallRows { base: table.epoch, rows: plan.changes });
    }

    /// Creates a file with one extent in the default pool.
    fn write(&mut self) -> (SessionId, InodeId) {
        let session = self.machine.open_session();
        let file = self.machine.create(session, InodeId::ROOT, "file", NewNode::File, None).inode;
        let commit = self.machine.stored_commit(file, vec![whole_block(0, block(1), 1)], None);
        self.machine.mutate(session, commit).unwrap();
        (session, file)
    }

    fn disk_view(&self) -> DiskView {
        let (table, present) = (Arc::new(self.table()), (1..=3).map(DiskId).collect());
        DiskView { replicas: table.replicas, table, present, queued: BTreeSet::new() }
    }

    /// Returns the fewest replicas that remain without the first server, and whether writes would then wait.
    fn without_one(&self) -> (u8, bool) {
        let stopped = BTreeSet::from([DiskId(1)]);
        let found = availability::assess(&self.machine.base, self.disk_view(), Some(&stopped), usize::MAX).unwrap();
        (found.fewest_copies, found.unwritable_partitions > 0)
    }

    /// Returns how many chunk servers may fail.
    fn tolerated(&self) -> u8 {
        let data = stored_data::assess(&self.machine.base, &self.disk_view(), &self.disks, usize::MAX).unwrap();
        let used = data.pools.iter().filter(|stored| stored.has_blocks || stored.has_class);
        used.map(|stored| stored.tolerated.unwrap().0).min().unwrap()
    }

    /// Returns the factor of `/`, the other factors, and the fewest replicas of a block.
    fn factors(&self) -> (u8, Vec<u8>, u8) {
        let count = self.pools().describe(Redundancy { is_complete: true, ..Redundancy::default() });
        (count.replicas, count.folder_replicas, count.fewest_copies)
    }
}

#[test]
fn an_unused_default_pool_counts_in_no_report() {
    let [one, two, three] = [1, 2, 3].map(PoolId::with_replicas);
    for (default, root, factor, without_one, for_repair) in [
        (1, one, 1, (0, true), 1),
        (1, three, 3, (2, false), 3),
        (2, three, 3, (2, false), 3),
        (3, two, 2, (1, false), 2),
        (3, one, 1, (0, false), 1),
        (3, PoolId::with_code(Code::ALL[0]), 2, (1, false), 3),
        // Neither the shards nor two replicas can be written without a server.
        (1, PoolId::with_code(Code::ALL[0]), 2, (1, true), 2),
    ] {
        let site = Site::new(default, root);
        assert_eq!((site.factors(), site.tolerated()), ((factor, Vec::new(), factor), factor - 1), "{default} {root}");
        assert_eq!(site.without_one(), without_one, "{default} {root}");
        assert_eq!(servers_for_repair(site.pools().root, &site.table()), for_repair, "{default} {root}");
    }
}

#[test]
fn without_any_server_all_writes_wait_although_the_default_pool_has_blocks() {
    let mut site = Site::new(1, PoolId::with_replicas(3));
    site.write();
    let disks = DiskView { present: BTreeSet::new(), ..site.disk_view() };
    let found = availability::assess(&site.machine.base, disks, None, usize::MAX).unwrap();
    assert!(site.pools().contains(PoolId::DEFAULT) && found.partitions > 0);
    assert_eq!(found.unwritable_partitions, found.partitions);
}

#[test]
fn one_replica_counts_while_a_file_a_backup_or_a_directory_has_it() {
    let grown = || Site::new(1, PoolId::with_replicas(3));
    for has_backup in [false, true] {
        let mut site = grown();
        let (session, file) = site.write();
        assert_eq!((site.factors(), site.tolerated(), site.without_one()), ((3, vec![1], 1), 0, (0, false)));
        if has_backup {
            site.machine.act(Action::BeginBackup { until: Timestamp { seconds: 1 << 40, nanos: 0 } });
        }
        let overwrite = site.machine.stored_commit(file, vec![inline_extent(0, b"x")], None);
        site.machine.mutate(session, overwrite).unwrap();
        assert_eq!((site.tolerated(), site.without_one().0), if has_backup { (0, 0) } else { (2, 2) });
    }
    let mut site = grown();
    let session = site.machine.open_session();
    let folder = site.machine.create(session, InodeId::ROOT, "scratch", NewNode::Directory, None).inode;
    site.machine.act(Action::SetReplicas { folder, replicas: Some(1) });
    assert_eq!((site.factors(), site.tolerated(), site.without_one()), ((3, vec![1], 3), 0, (0, false)));
}

#[test]
fn a_lowered_factor_lets_a_server_go_unless_a_block_has_the_former_one() {
    for has_block in [false, true] {
        let mut site = Site::new(3, PoolId::with_replicas(2));
        if has_block {
            site.write();
        }
        assert_eq!(site.pools().most_servers(&site.table()), if has_block { 3 } else { 2 });
        site.disks[2].weight = 0;
        site.place();
        site.place();
        assert_eq!(site.table().disks.contains_key(&DiskId(3)), has_block);
    }
    let site = Site::new(3, PoolId::with_replicas(1));
    assert_eq!(site.pools().most_servers(&site.table()), 2, "the fallback pool keeps its write quorum");
}
