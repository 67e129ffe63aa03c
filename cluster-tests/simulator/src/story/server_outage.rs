//! All servers, the Raft followers or most chunk servers stop for longer than an exclusive lease lasts. The clients are
//! healthy, so they must keep their sessions, their leases and their changes.

use rand::RngExt;

use crate::faults::Fault;
use crate::run::{Over, Run, SECOND};

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.status()?;
    let layout = run.world.layout;
    for _ in 0..2 {
        run.pass(2 * SECOND)?;
        let leader = run.world.leader();
        let nodes = match run.dice.random_range(0..3) {
            0 => Vec::from_iter(0..layout.servers()),
            1 => Vec::from_iter((0..layout.metadata).filter(|node| Some(*node) != leader)),
            _ => Vec::from_iter(layout.metadata + 1..layout.servers()),
        };
        let length = run.dice.random_range(4 * SECOND..13 * SECOND);
        run.suffer(&Vec::from_iter(nodes.into_iter().map(|node| Fault::Stop { node })), length)?;
    }
    run.pass(2 * SECOND)
}
