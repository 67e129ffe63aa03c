//! All programs write at the same moment to files that another client wrote last, and nothing else goes wrong. With few
//! request slots, every slot of every client then waits for a recall. Each program continues with scattered writes and an
//! fsync, which are more than a small commit holds.

use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.set_activity(Activity::SwapFiles);
    let passed = run.pass(8 * SECOND);
    run.world.workload.set_activity(Activity::Anything);
    passed
}
