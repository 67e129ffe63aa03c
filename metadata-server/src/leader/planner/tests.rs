//! Plans for a real namespace and placement, with invented disk reports.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskId, InodeId, PoolId, SnapshotUuid};
use cairn_proto::pools::{Code, DiskLabel};
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::plan::Outcome;
use cairn_proto::protocol::weights::Weighed;
use cairn_proto::storage_class::StorageClass;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::forecast::{Forecast, Space};
use super::proposal::Proposal;
use super::sizes::sources;
use crate::namespace::command::{Action, NewSnapshot};
use crate::namespace::test_kit::builders::{inline_extent, whole_block};
use crate::namespace::test_kit::machine::Machine;
use crate::namespace::{block_sample, cluster};
use crate::placement::{PlacementDisk, plan_pool};
use crate::tests::{block, disk_on, row, table_of};

const PARTITIONS: u32 = 64;
const MIB: u64 = 1 << 20;

/// Servers with one disk of 2,000 MiB each, so the floor is 100 MiB. The root has 300 blocks of 1 MiB.
struct Cluster {
    machine: Machine,
    disks: Vec<PlacementDisk>,
    sample_size: usize,
    stored_bytes: Option<u64>,
    live_bytes: Option<u64>,
    file: InodeId,
}

impl Cluster {
    /// Creates a server for each letter, which names its failure domain.
    fn of(domains: &str) -> Self {
        let (mut machine, mut disks) = (Machine::with(PARTITIONS, 3), Vec::new());
        for (number, domain) in (1u32..).zip(domains.chars()) {
            machine.register(number.into(), &format!("c{number}"), &[number.into()]);
            disks.push(PlacementDisk { failure_domain: domain.into(), ..disk_on(number, number) });
        }
        let rows = plan_pool(&disks, PARTITIONS, &table_of(3, Vec::new()), PoolId::DEFAULT).changes;
        machine.act(Action::InstallRows { base: cluster::table_epoch(&machine.base).unwrap(), rows });
        let (session, mut rng) = (machine.open_session(), StdRng::seed_from_u64(1));
        let file = machine.create(session, InodeId::ROOT, "file", NewNode::File, None).inode;
        for number in 0..300 {
            let extent = whole_block(number * MIB, BlockId { hash: BlockHash(rng.random()), ..block(0) }, MIB as u32);
            machine.mutate(session, machine.stored_commit(file, vec![extent], None)).unwrap();
        }
        Self { machine, disks, sample_size: 300, stored_bytes: Some(MIB), live_bytes: None, file }
    }

    fn plan(&self, action: Action, free_mib: u64) -> Outcome {
        let table = &cluster::partition_table(&self.machine.base).unwrap();
        let proposal = Proposal::read(&self.machine.base, self.disks.clone(), vec![action], self.sample_size).unwrap();
        assert!(proposal.blocks.len() <= self.sample_size);
        let stored = proposal.blocks.iter().step_by(2).filter_map(|one| Some((one.0, self.stored_bytes?))).collect();
        let space = |disk: &PlacementDisk| Space {
            disk: disk.disk,
            server: String::new(),
            capacity_bytes: 2000 * MIB,
            free_bytes: free_mib * MIB,
            live_bytes: self.live_bytes,
        };
        let spaces = self.disks.iter().map(space).collect();
        Forecast { table, partitions: PARTITIONS, spaces, stored }.outcome(proposal)
    }

    fn notes(&self, action: Action, free_mib: u64) -> String {
        self.plan(action, free_mib).notes.concat()
    }

    fn fits(&self, action: Action, free_mib: u64) -> bool {
        self.plan(action, free_mib).refusal.is_none()
    }
}

fn class(pool: PoolId) -> Action {
    Action::SetClass { directory: InodeId::ROOT, class: StorageClass { pool, after_s: 0 } }
}

fn coded(index: usize) -> Action {
    class(PoolId::with_code(Code::ALL[index]))
}

fn label(label: Option<DiskLabel>) -> Action {
    Action::LabelDisks { disks: [4, 5, 6].map(DiskId).into(), label }
}

fn weight(percent: u32) -> Action {
    Action::SetWeight { of: Weighed::Server("c1".into()), percent, partitions: 0 }
}

#[test]
fn a_change_fits_only_if_every_disk_that_gains_keeps_its_floor() {
    let mut cluster = Cluster::of("abcdef");
    cluster.machine.act(label(Some(DiskLabel::Hdd)));
    assert!(cluster.fits(label(Some(DiskLabel::Hdd)), 0), "a repeated change makes nothing worse");
    assert_eq!(cluster.plan(label(None), 0).moved_bytes, 0, "it is undone");
    cluster.machine.act(label(None));
    for action in [label(Some(DiskLabel::Hdd)), class(PoolId::with_replicas(6)), weight(0), weight(10)] {
        let gain = cluster.plan(action.clone(), 1000).fullest.unwrap().used_bytes / MIB - 1000;
        assert!((25..190).contains(&gain), "{action:?}: {gain}");
        assert!(cluster.fits(action.clone(), 101 + gain) && !cluster.fits(action, 99 + gain));
    }
}

#[test]
fn a_drain_does_not_count_the_disks_of_other_labels_and_can_always_be_cancelled() {
    let mut cluster = Cluster::of("abcd");
    for number in 5..=9u32 {
        cluster.machine.register(number.into(), &format!("c{number}"), &[number.into()]);
        cluster.disks.push(disk_on(number, number));
    }
    cluster.machine.act(Action::LabelDisks { disks: (5..=9).map(DiskId).collect(), label: Some(DiskLabel::Ssd) });
    assert!(!cluster.fits(weight(0), 170) && cluster.fits(weight(0), 210));
    let of_new = |percent| Action::SetWeight { of: Weighed::Disk(DiskId(5)), percent, partitions: 0 };
    cluster.machine.act(of_new(0));
    cluster.machine.act(Action::LabelDisks { disks: vec![DiskId(5)], label: None });
    assert!(cluster.fits(of_new(100), 0) && !cluster.fits(of_new(99), 0));
}

#[test]
fn a_full_cluster_may_convert_unless_the_replaced_blocks_are_retained() {
    let mut cluster = Cluster::of("abcdef");
    assert!(cluster.fits(coded(0), 0) && cluster.fits(coded(1), 0));
    let (directory, name, uuid) = (InodeId::ROOT, "s".into(), SnapshotUuid(1));
    cluster.machine.act(Action::CreateSnapshot(NewSnapshot {
        directory,
        name,
        uuid,
        is_scheduled: false,
        manager: None,
    }));
    assert!(!cluster.fits(coded(0), 0) && cluster.fits(coded(1), 0), "a snapshot keeps only the stronger class");
    let session = cluster.machine.open_session();
    for number in 0..300 {
        let overwrite = cluster.machine.stored_commit(cluster.file, vec![inline_extent(number * MIB, b"x")], None);
        cluster.machine.mutate(session, overwrite).unwrap();
    }
    assert!(cluster.fits(coded(1), 0), "old versions follow their file");
    cluster.machine.act(Action::BeginBackup { until: cluster.machine.now() });
    assert!(cluster.plan(coded(1), 175).refusal.unwrap().contains("backups") && cluster.fits(coded(1), 176));
}

#[test]
fn compression_counts_and_blocks_whose_shards_would_be_larger_stay() {
    let mut cluster = Cluster::of("abcdef");
    for (stored_bytes, moved_mib) in [(Some(MIB / 2), 301), (Some(MIB / 5), 0), (None, 451)] {
        cluster.stored_bytes = stored_bytes;
        let outcome = cluster.plan(coded(1), 1000);
        assert_eq!(outcome.moved_bytes / MIB, moved_mib);
        assert_eq!(outcome.notes.concat().contains("unknown"), stored_bytes.is_none());
    }
}

#[test]
fn a_larger_pool_is_estimated_from_a_sample() {
    let mut cluster = Cluster::of("abcdef");
    for sample_size in [300, 299, 100] {
        cluster.sample_size = sample_size;
        let outcome = cluster.plan(coded(1), 1000);
        assert!((360..540).contains(&(outcome.moved_bytes / MIB)), "{outcome:?}");
        assert_eq!(outcome.notes.concat().contains("sample"), sample_size < 300);
    }
    for sample_size in [4, 5] {
        cluster.sample_size = sample_size;
        assert_eq!(cluster.fits(class(PoolId::with_replicas(6)), 0), sample_size == 4, "a few blocks prove nothing");
    }
}

#[test]
fn the_tolerated_failures_are_those_after_the_moves_and_include_small_blocks() {
    let mut cluster = Cluster::of("aaaabc");
    let tolerance = &cluster.plan(label(Some(DiskLabel::Hdd)), 1000).tolerances[0];
    assert_eq!((tolerance.before, tolerance.after), (Some((2, 2)), Some((2, 0))));
    cluster.machine.act(label(Some(DiskLabel::Hdd)));
    let archive = class(PoolId::with_code(Code::ALL[0]).with_label(Some(DiskLabel::Hdd)));
    assert_eq!(cluster.plan(archive, 1000).tolerances[0].after, Some((1, 0)));
}

#[test]
fn a_class_that_waits_for_a_server_must_fit_after_its_return() {
    let mut cluster = Cluster::of("abcdef");
    cluster.disks[0].gains = false;
    let outcome = cluster.plan(class(PoolId::with_replicas(6)), 150);
    assert!(outcome.refusal.is_some() && outcome.notes.concat().contains("1 unavailable disk"), "{outcome:?}");
    assert_eq!(cluster.plan(weight(100), 150).tolerances[0].after, Some((1, 1)));
}

#[test]
fn replicas_that_await_deletion_count_as_free_but_a_blocked_conversion_frees_nothing() {
    let mut cluster = Cluster::of("abcde");
    cluster.machine.act(coded(1));
    assert!(!cluster.fits(weight(10), 100));
    cluster.live_bytes = Some(300 * MIB);
    assert!(cluster.fits(weight(10), 100));
}

#[test]
fn a_conversion_that_has_not_begun_can_be_cancelled_although_a_pending_move_does_not_fit() {
    let mut cluster = Cluster::of("abcdef");
    cluster.machine.act(weight(10));
    cluster.machine.act(coded(1));
    let outcome = cluster.plan(class(PoolId::with_replicas(3)), 0);
    assert!(outcome.refusal.is_none() && outcome.notes.concat().contains("some work may wait"), "{outcome:?}");
    assert!(!cluster.fits(class(PoolId::with_replicas(6)), 0));
}

#[test]
fn a_plan_notes_that_a_conversion_needs_some_space_to_begin() {
    let cluster = Cluster::of("abcdef");
    assert_eq!([2, 3].map(|free| cluster.notes(coded(1), free).contains("conversion may wait")), [true, false]);
}

#[test]
fn a_plan_notes_a_weaker_class_if_a_failure_hides_the_difference() {
    let mut cluster = Cluster::of("abcdef");
    assert!(!cluster.notes(coded(0), 1000).contains("fewer failures"), "the tolerances show it");
    cluster.disks[0].gains = false;
    assert_eq!([0, 1].map(|code| cluster.notes(coded(code), 1000).contains("fewer failures")), [true, false]);
}

#[test]
fn a_plan_notes_that_a_weight_cancels_a_drain() {
    let mut cluster = Cluster::of("abcdef");
    assert!(!cluster.notes(weight(50), 1000).contains("cancels"));
    cluster.machine.act(weight(0));
    assert_eq!([0, 50].map(|percent| cluster.notes(weight(percent), 1000).contains("cancels")), [false, true]);
}

#[test]
fn a_plan_explains_the_replicated_class_that_a_code_adds() {
    let mut cluster = Cluster::of("abcdef");
    cluster.machine.act(coded(0));
    assert!(cluster.notes(weight(100), 1000).contains("the class 2 stores the small"));
}

#[test]
fn only_so_many_references_to_a_block_are_examined() {
    for (earlier, is_seen) in [(7, true), (8, false)] {
        let Cluster { mut machine, file, .. } = Cluster::of("abcdef");
        let session = machine.open_session();
        let directory = machine.create(session, InodeId::ROOT, "other", NewNode::Directory, None).inode;
        let last = machine.create(session, directory, "file", NewNode::File, None).inode;
        for (inode, number) in (0..earlier).map(|number| (file, number)).chain([(last, 0)]) {
            let extent = whole_block(number * MIB, block(0), MIB as u32);
            machine.mutate(session, machine.stored_commit(inode, vec![extent], None)).unwrap();
        }
        let pool = PoolId::with_replicas(6);
        machine.act(Action::SetClass { directory, class: StorageClass { pool, after_s: 0 } });
        assert_eq!(block_sample::destination(&machine.base, block(0)).unwrap().new_pools.contains(&pool), is_seen);
    }
}

#[test]
fn only_so_many_disks_are_asked_for_sizes() {
    let table = table_of(1, (0..32).map(|disk| row(&[disk], &[])).collect());
    let blocks = Vec::from_iter((0..=255).map(|byte| (block(byte), None)));
    let asked = |working| sources(&table, &blocks, &(0..working).map(DiskId).collect()).len();
    assert_eq!([15, 16, 17].map(asked), [15, 16, 16]);
}
