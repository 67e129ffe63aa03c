//! Tests in which an administrator starts repair early, and the absent servers return at any time.

use super::*;
use crate::leader::replication::early_repair::{choose, outlook_of};
use crate::leader::replication::pool_use::PoolUse;

impl World {
    /// Does what `cairnctl repair` does, and returns the number of servers whose wait was ended.
    fn start_repair(&self, names: &[&str]) -> Result<usize, String> {
        let (registry, timings) = (&self.leader.chunk_servers, &self.timings);
        let (servers, names) = (registry.servers(), names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
        let chosen =
            choose(&servers, &names, &self.table(), &PoolUse::read(&self.state.base).unwrap(), timings, self.now)?;
        Ok(chosen
            .iter()
            .filter(|server| registry.declare_lost(server.record.node, timings.chunk_timeout, self.now))
            .count())
    }

    /// Returns the wait for each absent server in seconds, and how many more servers are needed.
    fn waits(&self) -> (Vec<u64>, u32) {
        let pools = PoolUse::read(&self.state.base).unwrap();
        let outlook = outlook_of(&self.leader.chunk_servers.servers(), &self.table(), &pools, &self.timings, self.now);
        (outlook.absent.iter().map(|server| server.wait_s).collect(), outlook.missing_servers)
    }

    fn with_data(seed: u64) -> Self {
        let mut world = Self::new(seed);
        world.run_with_traffic(40);
        world.run(40);
        world
    }
}

#[test]
fn repair_begins_at_the_announced_time_or_on_request() {
    let mut world = World::with_data(1);
    assert_eq!((world.waits(), world.start_repair(&[])), ((vec![], 0), Ok(0)));
    world.machines[0].is_on = false;
    world.run(20);
    assert_eq!(world.waits(), (vec![50], 0));
    let epoch = world.table().epoch;
    world.run(100);
    assert_eq!(world.table().epoch, epoch, "nothing moves before the announced time");
    world.run(1);
    assert!(world.table().epoch > epoch);
    world.run(40);

    world.machines[1].is_on = false;
    world.run(20);
    assert!(world.start_repair(&["chunk1", "chunk2"]).unwrap_err().contains("chunk2 is up"));
    assert!(world.start_repair(&["chunk1", "other"]).unwrap_err().contains("no chunk server other"));
    assert_eq!(world.waits(), (vec![50], 0), "a refusal changes nothing");
    assert_eq!(world.start_repair(&["chunk1"]), Ok(1));
    world.run(1);
    world.change_leader();
    world.run(40);
    assert_eq!((world.waits(), world.check_status().under_replicated()), ((vec![], 0), 0));
    assert_eq!(world.start_repair(&["chunk1"]), Ok(0), "the command can be repeated");

    world.machines[2].is_on = false;
    world.run(20);
    assert_eq!(world.waits(), (vec![50], 1));
    assert!(world.start_repair(&[]).unwrap_err().contains("too few chunk servers"));
}

#[test]
fn every_block_gets_its_copies_whenever_the_servers_return() {
    for seed in 0..seeds() {
        let (mut world, mut given_up) = (World::with_data(seed), 0);
        for _ in 0..400 {
            world.run_with_traffic(1);
            world.check_status();
            let index = world.some_machine();
            match world.dice.random_range(0..40) {
                0 => world.change_leader(),
                1..=2 => world.machines[index].is_on = false,
                3..=8 => world.machines[index].is_on = true,
                9..=20 => given_up += world.start_repair(&[]).unwrap_or(0),
                _ => {}
            }
        }
        assert!(given_up > 0, "seed {seed}");
        world.machines.iter_mut().for_each(|machine| machine.is_on = true);
        world.heal();
        assert_eq!((world.lost(), world.check_status().under_replicated()), (0, 0), "seed {seed}");
    }
}
