//! Servers run at a tenth of their speed for a while, by being stopped and resumed alternately. One of them is the
//! leader, which must transfer its leadership. The other servers are healthy, so programs must keep making progress.

use rand::RngExt;

use crate::faults::Fault;
use crate::network::Node;
use crate::run::{Over, Run, SECOND};

const MILLISECOND: u64 = SECOND / 1000;
/// How long a slow server runs in each cycle, and the length of the cycle.
const TURN: (u64, u64) = (10 * MILLISECOND, 100 * MILLISECOND);

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let pause = run.dice.random_range(0..2 * SECOND);
    run.pass(pause)?;
    let leader = run.world.leader().unwrap_or(0);
    let chunk = layout.metadata + run.dice.random_range(0..layout.chunk);
    for (node, seconds) in [(leader, 8), (chunk, 3)] {
        slow_down(run, node, seconds * SECOND)?;
    }
    run.pass(2 * SECOND)
}

fn slow_down(run: &mut Run, node: Node, length: u64) -> Result<(), Over> {
    let stop = Fault::Stop { node };
    for _ in 0..length / TURN.1 {
        run.pass(TURN.0)?;
        run.world.strike(&stop);
        let passed = run.pass(TURN.1 - TURN.0);
        run.world.end_fault(&stop);
        passed?;
    }
    Ok(())
}
