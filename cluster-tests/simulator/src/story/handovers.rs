//! Every client repeatedly hands its session over to a successor. For part of the time, programs remove files that
//! other clients have open.

use std::sync::atomic::Ordering;

use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.hands_over.store(true, Ordering::Relaxed);
    run.world.workload.is_supervised.store(true, Ordering::Relaxed);
    run.pass(6 * SECOND)?;
    run.world.workload.set_activity(Activity::RemoveOpenFiles);
    let passed = run.pass(8 * SECOND);
    run.world.workload.set_activity(Activity::Anything);
    passed
}
