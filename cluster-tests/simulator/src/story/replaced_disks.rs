//! An administrator replaces the disks of most chunk servers, one after another. The administrator swaps in an empty
//! disk, starts the server, and continues when the status reports no missing replicas. Each block always has replicas
//! on other disks, so no block may be lost.

use rand::RngExt;
use rand::seq::SliceRandom;

use crate::network::Node;
use crate::run::{Over, Run, SECOND};

/// A new disk must be filled within this time.
const FILL_BOUND: u64 = 60 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let mut servers: Vec<_> = (layout.metadata..layout.servers()).collect();
    servers.shuffle(&mut run.dice);
    let pause = run.dice.random_range(3 * SECOND..8 * SECOND);
    run.pass(pause)?;
    run.until_nothing_lacks(FILL_BOUND)?;
    servers.into_iter().take(3).try_for_each(|node| replace(run, node))
}

/// Replaces the disk of one chunk server.
pub(super) fn replace(run: &mut Run, node: Node) -> Result<(), Over> {
    let power = run.dice.random_bool(0.3);
    run.world.switch_off(node, power);
    let pause = run.dice.random_range(SECOND / 10..2 * SECOND);
    run.pass(pause)?;
    run.world.chunk(node).replace_disk();
    run.world.switch_on(node);
    run.until_heard(node)?;
    run.until_nothing_lacks(FILL_BOUND)
}
