//! A chunk server's machine is cloned, and the clone starts at another address. The cluster must reject the clone, so
//! that the original keeps its place and blocks stay where the partition table says. Finally the clone is switched off.

use rand::RngExt;

use crate::run::{Over, Run, SECOND};

/// The cluster must recover within this time.
const BOUND: u64 = 60 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let Some(twin) = layout.twin() else { return Ok(()) };
    let first = layout.identity(twin);
    let pause = run.dice.random_range(3 * SECOND..8 * SECOND);
    run.pass(pause)?;
    run.until_nothing_lacks(BOUND)?;
    run.world.copy_chunk_server(first, twin);
    run.world.switch_on(twin);
    let pause = run.dice.random_range(4 * SECOND..12 * SECOND);
    run.pass(pause)?;
    // A restart of the original must not be mistaken for a start of the clone.
    if run.dice.random_bool(0.5) {
        run.world.switch_off(first, false);
        run.pass(SECOND)?;
        run.world.switch_on(first);
        run.pass(4 * SECOND)?;
    }
    run.until_nothing_lacks(BOUND)?;
    run.world.switch_off(twin, false);
    run.until_heard(first)?;
    run.until_nothing_lacks(BOUND)
}
