//! A disk fails permanently, either while in use or between two starts. The other disks must restore its replicas. Then
//! an empty disk replaces it.

use rand::RngExt;

use crate::run::{Over, Run, SECOND};

/// A failed disk's blocks must be re-replicated within this time.
const FILL_BOUND: u64 = 60 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let node = run.dice.random_range(layout.metadata..layout.servers());
    let pause = run.dice.random_range(3 * SECOND..8 * SECOND);
    run.pass(pause)?;
    run.until_nothing_lacks(FILL_BOUND)?;
    if run.dice.random_bool(0.5) {
        run.world.chunk(node).disk.die();
        run.wait("a failed disk in the status", FILL_BOUND, |run| {
            let status = run.status()?;
            let mut disks = status.chunk.iter().flat_map(|server| &server.disks);
            Ok(disks.any(|disk| disk.failure.is_some()))
        })?;
    } else {
        run.world.switch_off(node, true);
        run.world.chunk(node).disk.die();
        run.world.chunk(node).is_unplugged = true;
        run.world.switch_on(node);
        run.until_heard(node)?;
    }
    run.until_nothing_lacks(FILL_BOUND)?;
    run.world.switch_off(node, false);
    run.world.chunk(node).replace_disk();
    run.world.switch_on(node);
    run.until_heard(node)?;
    run.until_nothing_lacks(FILL_BOUND)
}
