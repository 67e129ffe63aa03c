//! Weights of chunk servers and disks, and servers that were removed.

use std::collections::BTreeMap;

use cairn_proto::ids::{ChunkNodeId, DiskId, Incarnation, PartitionId, TableEpoch};
use cairn_proto::protocol::weights::Weighed;

use crate::command::{Action, Outcome};
use crate::test_kit::builders::row;
use crate::test_kit::machine::Machine;
use crate::{cluster, weights};

fn weigh(machine: &mut Machine, of: Weighed, percent: u32, partitions: u32) {
    assert_eq!(machine.act(Action::SetWeight { of, percent, partitions }), Outcome::Done);
}

/// The weight of every disk.
fn disks(machine: &Machine) -> BTreeMap<u32, u64> {
    let servers = cluster::chunk_servers(&machine.base).unwrap();
    let of = |server: &cluster::ChunkServerRecord| {
        server.disks.iter().map(|(disk, _, capacity)| (disk.0, server.weight(*disk, *capacity))).collect::<Vec<_>>()
    };
    servers.iter().flat_map(of).collect()
}

#[test]
fn a_server_and_its_disks_count_for_what_was_said() {
    let mut machine = Machine::at_level(1);
    machine.register(1, "a", &[11, 12]);
    machine.register(2, "b", &[21]);
    let server = || Weighed::Server("a".into());
    weigh(&mut machine, server(), 0, 5);
    assert_eq!(disks(&machine)[&1], 1000, "below the feature level nothing changes");
    machine.raise_to(5);
    weigh(&mut machine, server(), 50, 5);
    weigh(&mut machine, Weighed::Disk(DiskId(2)), 10, 3);
    assert_eq!(disks(&machine), BTreeMap::from([(1, 500), (2, 50), (3, 1000)]));
    weigh(&mut machine, server(), 0, 7);
    weigh(&mut machine, server(), 0, 2);
    let known = weights::weights(&machine.base).unwrap();
    assert_eq!(known, [(server(), 0, 7), (Weighed::Disk(DiskId(2)), 10, 3)], "the first number is what it had");
    // Another data folder under the same name is drained, too.
    machine.register(3, "a", &[31]);
    assert_eq!(disks(&machine), BTreeMap::from([(1, 0), (2, 0), (3, 1000), (4, 0)]));
    weigh(&mut machine, server(), 100, 0);
    weigh(&mut machine, Weighed::Disk(DiskId(2)), 100, 0);
    assert_eq!(disks(&machine), BTreeMap::from([(1, 1000), (2, 1000), (3, 1000), (4, 1000)]));
    assert_eq!(weights::weights(&machine.base).unwrap(), []);
    machine.check();
}

#[test]
fn a_removed_server_does_not_come_back() {
    let mut machine = Machine::at_level(1);
    machine.register(1, "a", &[11]);
    machine.register(2, "b", &[21]);
    let remove = |machine: &mut Machine, base: u64| {
        let (base, nodes) = (TableEpoch(base), vec![ChunkNodeId(1)]);
        match machine.act(Action::RemoveChunkServer { base, name: "a".into(), nodes }) {
            Outcome::TableInstalled { epoch, installed } => (epoch.0, installed),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(remove(&mut machine, 0), (0, false), "below the feature level");
    machine.raise_to(5);
    weigh(&mut machine, Weighed::Server("a".into()), 0, 0);
    assert_eq!(remove(&mut machine, 3), (0, false), "the table is another");
    assert_eq!(remove(&mut machine, 0), (1, true));
    assert_eq!(disks(&machine), BTreeMap::from([(2, 1000)]));
    assert!(weights::was_removed(&machine.base, Incarnation(1)).unwrap());
    assert!(!weights::was_removed(&machine.base, Incarnation(2)).unwrap());
    // Rows that were computed before.
    let late = machine.act(Action::InstallRows { base: TableEpoch(0), rows: vec![(PartitionId(0), row(&[1], &[]))] });
    assert_eq!(late, Outcome::TableInstalled { epoch: TableEpoch(1), installed: false });
    // Its data folder stays out; an empty one of that name is a new server.
    machine.register(1, "a", &[11]);
    assert_eq!(disks(&machine), BTreeMap::from([(2, 1000)]));
    machine.register(3, "a", &[31]);
    assert_eq!(disks(&machine), BTreeMap::from([(2, 1000), (3, 1000)]));
    // So does a disk of it in another server.
    machine.register(2, "b", &[21, 11]);
    assert_eq!(disks(&machine), BTreeMap::from([(1, 1000), (2, 1000), (3, 1000)]));
    machine.check();
}
