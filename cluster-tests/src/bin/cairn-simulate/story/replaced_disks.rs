//! An administrator replaces the disks of most chunk servers, one after another: takes the old one away,
//! configures an empty one, starts the server, and goes on when the status says that nothing lacks a copy.
//! At every moment each block has copies on other disks, so none may be lost.

use rand::Rng;
use rand::seq::SliceRandom;

use crate::network::Node;
use crate::run::{Over, Run, SECOND};

/// A disk is filled again within this time.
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

/// The disk of one chunk server.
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
