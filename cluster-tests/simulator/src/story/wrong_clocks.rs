//! The wall clock of one server or client becomes wrong by hours or years, and may be corrected later. The other clocks
//! are right, so file timestamps must stay close to the true time. `Worker` checks them.

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::run::{Over, Run, SECOND};

const HOUR: i64 = 3_600 * SECOND as i64;
/// The possible clock errors, in nanoseconds.
const WRONG: [i64; 6] = [HOUR, -HOUR, 24 * HOUR, -24 * HOUR, 366 * 24 * HOUR, -10 * 366 * 24 * HOUR];

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let wrong = WRONG.choose(&mut run.dice).copied().unwrap_or(HOUR);
    let node = match run.dice.random_bool(0.7) {
        true => run.dice.random_range(0..layout.metadata),
        false => run.dice.random_range(layout.first_client()..layout.machines()),
    };
    let pause = run.dice.random_range(0..4 * SECOND);
    run.pass(pause)?;
    run.world.machines[node].wall_offset += wrong;
    // Try to make the server with the wrong clock the leader.
    for _ in 0..4 {
        let Some(leader) = run.world.leader().filter(|leader| *leader != node && node < layout.metadata) else { break };
        run.world.switch_off(leader, false);
        run.pass(2 * SECOND)?;
        run.world.switch_on(leader);
        run.pass(SECOND)?;
    }
    let pause = run.dice.random_range(2 * SECOND..8 * SECOND);
    run.pass(pause)?;
    if run.dice.random_bool(0.5) {
        run.world.machines[node].wall_offset -= wrong;
        run.pass(4 * SECOND)?;
    }
    if let Some(leader) = run.world.leader() {
        run.world.switch_off(leader, false);
        run.pass(3 * SECOND)?;
        run.world.switch_on(leader);
    }
    run.pass(2 * SECOND)
}
