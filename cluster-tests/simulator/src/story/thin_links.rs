//! One machine after another has little bandwidth for a while: a client that writes faster than its link can send, a
//! chunk server, and the leader. They are slow but not dead, and the others must wait for them only as long as the
//! necessary transfers take.

use rand::RngExt;

use crate::faults::Fault;
use crate::run::{Over, Run, SECOND};

/// The range of bandwidths, in file cells per second. As on real links, a client buffers what it can send in a few
/// seconds.
const CELLS_PER_SECOND: (u64, u64) = (20, 200);
/// The minimum bandwidth in bytes per second, because the metadata servers need this much for their own traffic.
const LEAST: u64 = 100_000;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let pause = run.dice.random_range(0..2 * SECOND);
    run.pass(pause)?;
    let mount = layout.first_client() + run.dice.random_range(0..layout.clients);
    let chunk = layout.metadata + run.dice.random_range(0..layout.chunk);
    let leader = run.world.leader().unwrap_or(0);
    for (node, seconds) in [(mount, 10), (chunk, 4), (leader, 4)] {
        let cells = run.dice.random_range(CELLS_PER_SECOND.0..CELLS_PER_SECOND.1);
        let bytes_per_second = LEAST.max(cells * run.world.workload.cell_bytes as u64);
        let thin = Fault::ThinLink { node, bytes_per_second };
        run.world.strike(&thin);
        let passed = run.pass(seconds * SECOND);
        run.world.end_fault(&thin);
        passed?;
    }
    run.pass(2 * SECOND)
}
