//! Tests the leader's placement, backfill and repair. Disks are replaced, fail and return, machines are switched off
//! and wiped, and leaders change, all in random order. The state machine and all decisions are the production code. The
//! test simulates the machines and the loop that drives the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{
    ChunkNodeId, DiskId, DiskUuid, Generation, Incarnation, InodeId, PoolId, SessionId, TableEpoch,
};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::chunk_control::{DiskReport, RegisteredDisk, Registration, RepairTask};
use cairn_proto::protocol::metadata::{Mutation, NewNode};
use cairn_proto::protocol::redundancy::Redundancy;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::backfill::{self, Backfill};
use super::chunk_server_registry::ChunkServerRegistry;
use super::rebalance::{self, Rebalance};
use super::repair_tasks::{RepairInputs, RepairTasks};
use super::tally::{DiskView, Tally};
use crate::leader::options::ServiceTimings;
use crate::namespace::cluster::{self, ChunkServerRecord};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::test_kit::machine::Machine as StateMachine;

mod drained;
mod early_repair;
mod full_table;
mod large_count;
mod present_factor;
mod shards;

const PARTITIONS: u32 = 16;
const REPLICAS: u8 = 3;
const MACHINES: usize = 5;
const TICK: Duration = Duration::from_millis(500);

/// A disk of a machine.
#[derive(Clone)]
struct Disk {
    uuid: DiskUuid,
    /// The disk's ID, or 0 before the registration.
    id: DiskId,
    failed: bool,
    blocks: BTreeSet<BlockId>,
}

/// A chunk server.
#[derive(Clone)]
struct Machine {
    incarnation: Incarnation,
    node: ChunkNodeId,
    disks: Vec<Disk>,
    is_on: bool,
    is_registered: bool,
}

/// The in-memory state of one leader.
#[derive(Default)]
struct Leader {
    chunk_servers: ChunkServerRegistry,
    repair: RepairTasks,
    rebalance: Rebalance,
    backfill: Backfill,
    queued: (TableEpoch, BTreeSet<cairn_proto::ids::PartitionId>),
}

/// A put that a quorum has confirmed, and whose commit is in flight.
struct Sent {
    block: BlockId,
    table: TableEpoch,
    missed: Vec<DiskId>,
}

struct World {
    state: StateMachine,
    now: Duration,
    dice: StdRng,
    numbers: u128,
    machines: Vec<Machine>,
    leader: Leader,
    timings: ServiceTimings,
    session: SessionId,
    inode: InodeId,
    sent: Vec<Sent>,
    committed: BTreeSet<BlockId>,
    /// Machines that are drained.
    drained: BTreeSet<usize>,
}

impl World {
    fn new(seed: u64) -> Self {
        let timings = ServiceTimings {
            table_spread: Duration::from_secs(2),
            repair_retry: Duration::from_secs(1),
            chunk_lost: Duration::from_secs(60),
            ..ServiceTimings::default()
        };
        let mut state = StateMachine::with(PARTITIONS, REPLICAS);
        let session = state.open_session();
        let inode = state.create(session, InodeId::ROOT, "file", NewNode::File, None).inode;
        let mut world = Self {
            state,
            now: Duration::from_secs(1000),
            dice: StdRng::seed_from_u64(seed),
            numbers: 100,
            machines: Vec::new(),
            leader: Leader::default(),
            timings,
            session,
            inode,
            sent: Vec::new(),
            committed: BTreeSet::new(),
            drained: BTreeSet::new(),
        };
        for _ in 0..MACHINES {
            let machine = world.new_machine();
            world.machines.push(machine);
        }
        world.run(20);
        assert_eq!(world.table().rows.len(), PARTITIONS as usize);
        world
    }

    fn number(&mut self) -> u128 {
        self.numbers += 1;
        self.numbers
    }

    fn new_disk(&mut self) -> Disk {
        Disk { uuid: DiskUuid(self.number()), id: DiskId(0), failed: false, blocks: BTreeSet::new() }
    }

    fn new_machine(&mut self) -> Machine {
        let disks = vec![self.new_disk()];
        let incarnation = Incarnation(self.number());
        Machine { incarnation, node: ChunkNodeId(0), disks, is_on: true, is_registered: false }
    }

    fn table(&self) -> Arc<PartitionTable> {
        Arc::new(cluster::partition_table(&self.state.base).unwrap())
    }

    /// Returns the working disks of the machines that are switched on.
    fn living(&self) -> BTreeMap<DiskId, &Disk> {
        let on = self.machines.iter().filter(|machine| machine.is_on);
        on.flat_map(|machine| &machine.disks).filter(|disk| !disk.failed).map(|disk| (disk.id, disk)).collect()
    }

    fn disk(&mut self, id: DiskId) -> Option<&mut Disk> {
        let on = self.machines.iter_mut().filter(|machine| machine.is_on && machine.is_registered);
        on.flat_map(|machine| &mut machine.disks).find(|disk| disk.id == id && !disk.failed)
    }

    /// Simulates a client that puts a block. The commit follows later.
    fn write(&mut self) {
        let table = self.table();
        let hash = blake3::hash(&self.number().to_le_bytes());
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash(*hash.as_bytes()) };
        let row = table.row_of(&block).unwrap();
        let mut missed = Vec::new();
        for owner in row.write_set() {
            let is_slow = self.dice.random_bool(0.1);
            match self.disk(owner).filter(|_| !is_slow) {
                Some(disk) => {
                    disk.blocks.insert(block);
                }
                None => missed.push(owner),
            }
        }
        if row.is_quorum(|disk| !missed.contains(&disk)) {
            self.sent.push(Sent { block, table: table.epoch, missed });
        }
    }

    fn commit(&mut self, sent: Sent) {
        let content = ExtentContent::Block(BlockReference { block: sent.block, block_offset: 0, block_length: 1 });
        let extent = Extent { offset: 0, length: 1, content };
        let extents = vec![NewExtent { extent, missed: sent.missed, table: sent.table }];
        let (inode, append) = (self.inode, true);
        let (generations, minimum_size, mtime, clear_suid_sgid) = (vec![Generation(1)], 0, None, true);
        let commit =
            Mutation::CommitStored { inode, extents, generations, append, minimum_size, mtime, clear_suid_sgid };
        match self.state.mutate(self.session, commit) {
            Ok(_) => {
                self.committed.insert(sent.block);
            }
            Err(FsError::PutAgain) => {}
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Simulates half a second of a machine's reports and repairs.
    fn serve(&mut self, index: usize) {
        if !self.machines[index].is_on {
            return;
        }
        if !self.machines[index].is_registered {
            self.register(index);
        }
        let machine = &self.machines[index];
        let report = |disk: &Disk| DiskReport {
            disk: disk.id,
            capacity_bytes: 1000,
            free_bytes: 500,
            reserve_bytes: 0,
            room_bytes: 500,
            file_system: 0,
            blocks: disk.blocks.len() as u64,
            damaged_blocks: 0,
            failure: disk.failed.then(|| "broken".to_owned()),
        };
        let reports = machine.disks.iter().map(report).collect();
        if !self.leader.chunk_servers.report(machine.node, machine.incarnation, reports, self.now) {
            self.machines[index].is_registered = false;
            return;
        }
        let own = self.leader.chunk_servers.disks_of(self.machines[index].node);
        let table = self.table();
        let live = self.leader.chunk_servers.live_disks(self.timings.chunk_timeout, self.now);
        let inputs = RepairInputs {
            table: &table,
            live: live.into(),
            retry: self.timings.repair_retry,
            now: self.now,
            spare_shards: Default::default(),
        };
        for task in self.leader.repair.hand_out(&own, &inputs) {
            self.repair(&table, task);
        }
    }

    fn register(&mut self, index: usize) {
        let machine = &self.machines[index];
        let registration = Registration {
            incarnation: machine.incarnation,
            name: format!("chunk{index}"),
            address: ([127, 0, 0, 1], 7000 + index as u16).into(),
            failure_domain: index.to_string(),
            disks: machine.disks.iter().map(|d| RegisteredDisk { uuid: d.uuid, capacity_bytes: 1000 }).collect(),
        };
        let Outcome::Registered { node, disks } = self.state.act(Action::RegisterChunkServer(registration)) else {
            panic!()
        };
        let machine = &mut self.machines[index];
        (machine.node, machine.is_registered) = (node, true);
        machine.disks.iter_mut().zip(disks).for_each(|(disk, id)| disk.id = id);
        self.leader.chunk_servers.readmit(node);
        let servers = self.servers();
        self.leader.chunk_servers.update(servers, self.now);
        self.leader.chunk_servers.registered(node, self.now);
    }

    /// Returns the chunk server records from the state, with weight zero for drained machines.
    fn servers(&self) -> Vec<ChunkServerRecord> {
        let mut servers = cluster::chunk_servers(&self.state.base).unwrap();
        let drained: BTreeSet<String> = self.drained.iter().map(|index| format!("chunk{index}")).collect();
        for server in servers.iter_mut().filter(|server| drained.contains(&server.name)) {
            server.weights = server.disks.iter().map(|(disk, _, _)| (*disk, 0)).collect();
        }
        servers
    }

    fn repair(&mut self, table: &PartitionTable, task: RepairTask) {
        let Some(disk) = self.disk(task.disk) else { return };
        let mut found = disk.blocks.contains(&task.block);
        for source in task.sources {
            if found {
                break;
            }
            match self.disk(source).map(|disk| disk.blocks.contains(&task.block)) {
                Some(true) => found = true,
                // An owner that should have the block reports that it is missing.
                Some(false) if table.row_of(&task.block).is_some_and(|row| row.current.contains(&source)) => {
                    self.state.act(Action::RecordDamage { damaged: vec![(task.block, source)] });
                }
                _ => {}
            }
        }
        if found && let Some(disk) = self.disk(task.disk) {
            disk.blocks.insert(task.block);
            let repaired = vec![(task.block, task.disk)];
            self.state.act(Action::RecordRepair { repaired: repaired.clone() });
            self.leader.repair.finished(&repaired);
        }
    }

    fn placement_disks(&self) -> Vec<crate::placement::PlacementDisk> {
        let (table, timings) = (self.table(), &self.timings);
        let is_named = |disk| table.disks.contains_key(&disk);
        self.leader.chunk_servers.placement_disks(
            REPLICAS,
            timings.chunk_timeout,
            timings.chunk_lost,
            is_named,
            self.now,
        )
    }

    /// Simulates half a second of the leader's work.
    fn lead(&mut self) {
        let (table, disks) = (self.table(), self.placement_disks());
        let Leader { chunk_servers, rebalance, .. } = &mut self.leader;
        if let Some(disks) = rebalance.disks_to_place(disks, chunk_servers, &table, PARTITIONS, &self.timings, self.now)
        {
            let plan = rebalance::plan_pools(&disks, PARTITIONS, &table, &[]);
            rebalance.placed(disks);
            self.state.act(Action::InstallRows { base: table.epoch, rows: plan.changes });
        }
        self.fill();
        let table = self.table();
        let live = self.leader.chunk_servers.live_disks(self.timings.chunk_timeout, self.now);
        let inputs = RepairInputs {
            table: &table,
            live: live.into(),
            retry: self.timings.repair_retry,
            now: self.now,
            spare_shards: Default::default(),
        };
        let queue = cluster::repair_queue(&self.state.base, None, usize::MAX).unwrap();
        let working = self.leader.chunk_servers.working_disks();
        let obsolete = self.leader.repair.add(&queue, true, &inputs, &working);
        self.state.act(Action::RecordRepair { repaired: obsolete });
    }

    fn fill(&mut self) {
        let table = self.table();
        self.leader.backfill.follow(&table, self.now);
        let shares = self.leader.backfill.waiting(&table, &BTreeSet::new(), &BTreeSet::new());
        let waiting = BTreeSet::from_iter(shares.into_iter().flatten().flat_map(|group| group.waiting));
        // Only a random subset of the moves is queued in each step.
        let some: Vec<_> = waiting.into_iter().filter(|_| self.dice.random_bool(0.5)).collect();
        for (partition, entries) in backfill::entries_of(&self.state.base, &table, &some).unwrap() {
            self.leader.backfill.enqueued(partition, entries.len());
            self.state.act(Action::RecordDamage { damaged: entries });
        }
        let owners = backfill::Owners::of(self.placement_disks());
        let mut done = self.leader.backfill.candidates(self.timings.table_spread, self.now);
        done.retain(|partition| !owners.would_lose_replicas(&table.rows[partition.0 as usize]));
        done.retain(|partition| !owners.lacks_any_block(&self.state.base, &table, *partition).unwrap());
        let end = |row: &PartitionRow| PartitionRow { current: row.next.clone(), next: vec![] };
        let rows = done.iter().map(|partition| (*partition, end(&table.rows[partition.0 as usize]))).collect();
        if !done.is_empty() {
            self.state.act(Action::InstallRows { base: table.epoch, rows });
        }
        let table = self.table();
        self.leader.backfill.follow(&table, self.now);
        self.leader.queued = (table.epoch, self.leader.backfill.queued());
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += TICK;
            (0..self.machines.len()).for_each(|index| self.serve(index));
            self.lead();
        }
    }

    /// Returns the redundancy status immediately after every running machine has reported.
    fn status(&self) -> Redundancy {
        let (table, timeout) = (self.table(), self.timings.chunk_timeout);
        let is_named = |disk| table.disks.contains_key(&disk);
        let is_complete = self.leader.chunk_servers.have_reported(self.now, timeout, is_named, self.now);
        let present = self.leader.chunk_servers.live_disks(timeout, self.now);
        let queued = if self.leader.queued.0 == table.epoch { self.leader.queued.1.clone() } else { BTreeSet::new() };
        let mut tally = Tally::new(DiskView { table, replicas: REPLICAS, present, queued });
        while !tally.is_finished() {
            tally.step(&self.state.base, 64).unwrap();
        }
        Redundancy { is_complete, ..tally.result(None) }
    }

    /// Returns the committed blocks, each with its number of replicas on live disks.
    fn copies(&self) -> Vec<(BlockId, usize)> {
        let living = self.living();
        let copies = |block: &BlockId| living.values().filter(|disk| disk.blocks.contains(block)).count();
        self.committed.iter().map(|block| (*block, copies(block))).collect()
    }

    fn lost(&self) -> u64 {
        self.copies().into_iter().filter(|(_, copies)| *copies == 0).count() as u64
    }

    /// Checks that the status never reports more replicas than exist.
    fn check_status(&self) -> Redundancy {
        let status = self.status();
        if status.is_complete {
            for (block, copies) in self.copies() {
                assert!(copies >= usize::from(status.fewest_copies), "{block} has {copies} copies: {status:?}");
            }
        }
        status
    }

    fn some_machine(&mut self) -> usize {
        self.dice.random_range(0..self.machines.len())
    }

    /// Replaces a random disk or machine with an empty one, and restarts the machine.
    fn replace(&mut self) {
        let index = self.some_machine();
        if self.dice.random_bool(0.2) {
            self.machines[index] = self.new_machine();
        } else {
            let (disk, is_listed) = (self.new_disk(), self.dice.random_bool(0.7));
            let machine = &mut self.machines[index];
            let mut old = std::mem::replace(&mut machine.disks[0], disk);
            if is_listed {
                (old.failed, old.blocks) = (true, BTreeSet::new());
                machine.disks.push(old);
            }
            (machine.is_on, machine.is_registered) = (true, false);
        }
    }

    /// Replaces a machine that is switched off with a machine that has the same identity but another address.
    fn take_over(&mut self, index: usize, other: &mut Machine) {
        let former = &self.machines[index];
        let gone = former.disks.iter().map(|disk| disk.id).collect();
        self.leader.chunk_servers.retire(former.node);
        loop {
            if !rebalance::leave(&self.table(), &self.placement_disks(), &gone) {
                break;
            }
            self.run(1);
        }
        std::mem::swap(&mut self.machines[index], other);
        (self.machines[index].is_on, self.machines[index].is_registered) = (true, false);
    }

    fn change_leader(&mut self) {
        self.leader = Leader::default();
        let servers = self.servers();
        self.leader.chunk_servers.update(servers, self.now);
    }

    fn traffic(&mut self) {
        for _ in 0..self.dice.random_range(0..4) {
            self.write();
        }
        for sent in std::mem::take(&mut self.sent) {
            if self.dice.random_bool(0.6) { self.commit(sent) } else { self.sent.push(sent) }
        }
    }

    fn run_with_traffic(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.traffic();
            self.run(1);
        }
    }

    /// Lets the cluster heal, and checks that every block that is on any live disk has all its replicas.
    fn heal(&mut self) {
        self.run(400);
        let (table, living) = (self.table(), self.living());
        assert!(table.rows.iter().all(|row| row.next.is_empty()), "moves end: {:?}", table.rows);
        for row in &table.rows {
            assert!(row.is_quorum(|disk| living.contains_key(&disk)), "data can be written: {row:?}");
        }
        for (block, _) in self.copies().into_iter().filter(|(_, copies)| *copies > 0) {
            let row = table.row_of(&block).unwrap();
            let lacking: Vec<_> = row.current.iter().filter(|disk| !living[*disk].blocks.contains(&block)).collect();
            assert!(lacking.is_empty() && row.current.len() == 3, "{block} has a copy, {lacking:?} of {row:?} lack it");
        }
    }
}

/// Returns the number of seeds.
fn seeds() -> u64 {
    6 * cairn_testing::scale() as u64
}

/// No data is lost if a disk is removed only when the status shows that every block has all its replicas.
#[test]
fn disks_replaced_one_after_another_cost_nothing() {
    for seed in 0..seeds() {
        let mut world = World::new(seed);
        let mut replaced = 0;
        for _ in 0..400 {
            world.run_with_traffic(1);
            if world.dice.random_bool(0.01) {
                world.change_leader();
            }
            let status = world.check_status();
            if status.under_replicated() == 0 && world.dice.random_bool(0.3) {
                replaced += 1;
                world.replace();
            }
        }
        assert!(replaced > 5, "seed {seed}: only {replaced} were replaced");
        world.heal();
        let lost = world.lost();
        assert_eq!(lost, 0, "seed {seed}: {lost} of {} blocks after {replaced} disks", world.committed.len());
        assert_eq!(world.check_status().under_replicated(), 0, "seed {seed}");
    }
}

/// After any sequence of disk failures, every block that still has a replica is fully repaired, and data can be
/// written.
#[test]
fn whatever_has_a_copy_is_made_whole() {
    for seed in 0..seeds() {
        let mut world = World::new(seed);
        for _ in 0..400 {
            world.run_with_traffic(1);
            world.check_status();
            if world.dice.random_bool(0.9) {
                continue;
            }
            let index = world.some_machine();
            match world.dice.random_range(0..6) {
                0 => world.replace(),
                1 => world.change_leader(),
                2 => world.machines[index].disks[0].failed = true,
                // The disk is mounted again, with its data intact.
                3 => {
                    let machine = &mut world.machines[index];
                    machine.disks[0].failed = false;
                    machine.is_registered = false;
                }
                4 => world.machines[index].is_on = false,
                _ => {
                    let machine = &mut world.machines[index];
                    (machine.is_on, machine.is_registered) = (true, false);
                }
            }
        }
        // One machine stays off, and the leader changes again.
        let away = world.some_machine();
        for (index, machine) in world.machines.iter_mut().enumerate() {
            machine.is_on = index != away;
            machine.is_registered = false;
            machine.disks[0].failed = false;
        }
        world.run(300);
        world.change_leader();
        world.heal();
        world.machines[away].is_on = true;
        world.heal();
        assert_eq!(world.check_status().blocks_by_copies, [world.lost(), 0, 0], "seed {seed}");
    }
}

/// The last known owner of some partitions stays off. Other disks take over, and the blocks that only it had become
/// available when it returns.
#[test]
fn the_last_owner_that_is_lost_holds_nothing_up() {
    let mut world = World::new(2);
    world.run_with_traffic(40);
    // All other machines are wiped at once, and then the last owner is switched off.
    for index in 1..MACHINES {
        world.machines[index] = world.new_machine();
    }
    world.run(1);
    world.machines[0].is_on = false;
    world.heal();
    world.machines[0].is_on = true;
    world.heal();
    assert!(world.copies().iter().any(|(_, copies)| *copies >= 3), "what it had is there again");
}

/// A new machine receives its share while another is unresponsive. A partition with three live replicas keeps all
/// three.
#[test]
fn a_move_gives_up_no_living_copy_while_an_owner_is_silent() {
    for seed in 0..seeds() {
        let mut world = World::new(seed);
        world.run_with_traffic(40);
        world.heal();
        world.machines[0].is_on = false;
        let silent = world.machines[0].disks[0].id;
        world.run(8);
        let machine = world.new_machine();
        world.machines.push(machine);
        let (mut most, mut filled) = (BTreeMap::new(), 0);
        // This is less than the time after which the machine counts as lost.
        for _ in 0..100 {
            world.run(1);
            let (table, living) = (world.table(), world.living());
            for block in &world.committed {
                let owners = table.row_of(block).unwrap().write_set();
                let copies =
                    owners.iter().filter(|disk| living.get(disk).is_some_and(|disk| disk.blocks.contains(block)));
                let (copies, most) = (copies.count(), most.entry(*block).or_insert(0));
                assert!(copies >= (*most).min(3), "seed {seed}: {block} had {most} living copies, and has {copies}");
                filled += usize::from(copies > *most && *most == 2 && owners.contains(&silent));
                *most = copies.max(*most);
            }
        }
        assert!(filled > 0, "seed {seed}: nothing has moved away from beside the silent one");
        world.heal();
    }
}

/// An older clone of a machine replaces it when it is lost, and later the reverse happens. The cluster must not assume
/// that either has the blocks that only the other received. There are too few machines for others to take over the
/// partitions.
#[test]
fn a_copy_of_a_machine_is_believed_to_have_nothing() {
    for seed in 0..seeds() {
        let mut world = World::new(seed);
        world.machines.truncate(3);
        world.heal();
        let mut other = world.machines[0].clone();
        for _ in 0..3 {
            world.run_with_traffic(40);
            world.heal();
            let lacks = world.committed.iter().filter(|block| !other.disks[0].blocks.contains(block)).count();
            assert!(lacks > 0, "seed {seed}: the one that comes lacks what was written meanwhile");
            world.machines[0].is_on = false;
            world.run(200);
            world.take_over(0, &mut other);
            for _ in 0..100 {
                world.run_with_traffic(1);
                world.check_status();
            }
            world.heal();
            assert_eq!(world.check_status().under_replicated(), 0, "seed {seed}");
        }
    }
}

/// A machine that stays off is not given partitions by any leader, so one more failure does not stop writes.
#[test]
fn a_lost_machine_stays_lost_over_changes_of_leader() {
    let mut world = World::new(1);
    for _ in 0..20 {
        world.traffic();
    }
    world.machines[0].is_on = false;
    world.run(400);
    let lost = world.machines[0].disks[0].id;
    for _ in 0..5 {
        assert!(world.table().rows.iter().all(|row| !row.owns(lost)), "it has nothing and gets nothing");
        world.change_leader();
        world.run(30);
    }
    let another = [1, 2, 3, 4].choose(&mut world.dice).copied().unwrap();
    world.machines[another].is_on = false;
    world.change_leader();
    world.run(30);
    let living = world.living();
    assert!(world.table().rows.iter().all(|row| row.is_quorum(|disk| living.contains_key(&disk))));
}
