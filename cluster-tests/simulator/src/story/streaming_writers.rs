//! All programs write their own parts of one file in quick succession, so that their clients take turns with its
//! exclusive lease. Each program then reads the file while the others are still writing.

use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.set_activity(Activity::Stream);
    let passed = run.pass(8 * SECOND);
    run.world.workload.set_activity(Activity::Anything);
    passed
}
