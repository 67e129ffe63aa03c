//! Tests of drained machines, in the simulation of the parent module.

use super::*;

impl World {
    /// Sets the weight of a machine's disks to zero, or restores it.
    fn drain(&mut self, index: usize, is_drained: bool) {
        if is_drained {
            self.drained.insert(index)
        } else {
            self.drained.remove(&index)
        };
        let servers = self.servers();
        self.leader.chunk_servers.update(servers, self.now);
    }

    fn partitions_of(&self, index: usize) -> usize {
        let disks: Vec<DiskId> = self.machines[index].disks.iter().map(|disk| disk.id).collect();
        self.table().rows.iter().filter(|row| disks.iter().any(|disk| row.owns(*disk))).count()
    }
}

/// No data is lost if a machine is removed when it is drained and every block has all its replicas, regardless of
/// concurrent writes and leader changes. No block falls below a write quorum of replicas during the drain.
#[test]
fn a_drained_machine_can_be_taken_away() {
    for seed in 0..seeds() {
        let mut world = World::new(seed);
        for round in 0..4 {
            let index = world.some_machine();
            (0..20).for_each(|_| world.traffic());
            world.heal();
            world.drain(index, true);
            let mut ticks = 0;
            while world.partitions_of(index) > 0 || world.check_status().under_replicated() > 0 {
                let before = world.committed.clone();
                world.run(1);
                let few = world.copies().into_iter().find(|(block, copies)| before.contains(block) && *copies < 2);
                assert_eq!(few, None, "seed {seed}, round {round}");
                if ticks < 60 {
                    world.traffic();
                }
                if world.dice.random_bool(0.02) {
                    world.change_leader();
                }
                ticks += 1;
                assert!(ticks < 1000, "seed {seed}, round {round}: {} partitions are left", world.partitions_of(index));
            }
            // The machine is replaced by a new one.
            world.machines[index] = world.new_machine();
            assert_eq!(world.lost(), 0, "seed {seed}, round {round}");
            world.drain(index, false);
        }
        world.heal();
        assert_eq!(world.check_status().under_replicated(), 0, "seed {seed}");
        assert!((0..MACHINES).all(|index| world.partitions_of(index) > 0), "all have data again");
    }
}

/// A drained machine stores data again while the other machines are too few for all replicas.
#[test]
fn a_drained_machine_helps_out_while_another_one_is_lost() {
    for seed in 0..seeds() {
        let mut world = World::new(seed);
        world.machines.truncate(4);
        world.heal();
        (0..40).for_each(|_| world.traffic());
        world.drain(0, true);
        world.heal();
        assert_eq!(world.partitions_of(0), 0, "seed {seed}");
        world.machines[1].is_on = false;
        world.heal();
        assert_eq!(world.partitions_of(0), PARTITIONS as usize, "seed {seed}: three are left for three copies");
        world.machines[1].is_on = true;
        world.heal();
        assert_eq!(world.partitions_of(0), 0, "seed {seed}");
    }
}
