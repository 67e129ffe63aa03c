//! One client is frozen, cut off, or killed under a supervisor, and then returns with the changes that it had buffered.
//! If the run has no other faults, every client changes only its own directories and reads those of the others, so
//! nothing may be lost. Otherwise the clients share all files, and conflicting changes must be reported.

use std::sync::atomic::Ordering;

use rand::RngExt;

use crate::faults::Fault;
use crate::network::Node;
use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

/// Returns the client that fails.
fn prepare(run: &mut Run) -> Result<Node, Over> {
    if run.faults.is_empty() {
        run.world.workload.set_activity(Activity::OwnDirectories);
    }
    run.status()?;
    Ok(run.world.layout.first_client() + run.dice.random_range(0..run.world.layout.clients))
}

pub(super) fn silence(run: &mut Run) -> Result<(), Over> {
    let node = prepare(run)?;
    for _ in 0..3 {
        let (outward, inward) = [(true, true), (true, false), (false, true)][run.dice.random_range(0..3)];
        let fault =
            if run.dice.random_bool(0.5) { Fault::Stop { node } } else { Fault::Isolate { node, outward, inward } };
        let (rest, length) =
            (run.dice.random_range(SECOND..2 * SECOND), run.dice.random_range(3 * SECOND..13 * SECOND));
        run.pass(rest)?;
        run.suffer(&[fault], length)?;
    }
    run.pass(SECOND)
}

pub(super) fn kill(run: &mut Run) -> Result<(), Over> {
    run.world.workload.is_supervised.store(true, Ordering::Relaxed);
    let node = prepare(run)?;
    for _ in 0..8 {
        // Some successors are killed while they recover, and some start so late that the session expires.
        let rest = if run.dice.random_bool(0.3) { SECOND / 20 } else { 2 * SECOND };
        let gap = if run.dice.random_bool(0.2) { 6 * SECOND } else { SECOND / 5 };
        let (rest, gap) = (run.dice.random_range(0..rest), run.dice.random_range(1..gap));
        run.pass(rest)?;
        run.suffer(&[Fault::KillSupervised { node }], gap)?;
    }
    run.pass(SECOND)
}
