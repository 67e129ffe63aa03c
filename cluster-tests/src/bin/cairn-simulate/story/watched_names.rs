//! Programs of all mounts watch the same few names, and each changes one now and then. Between two looks nothing asks the
//! leader, so a kernel that keeps a name without a lease shows it: other programs ask so much that they soon have one again.

use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.set_activity(Activity::WatchNames);
    let passed = run.pass(12 * SECOND).and_then(|()| {
        run.world.workload.set_activity(Activity::WatchDirectories);
        run.pass(6 * SECOND)
    });
    run.world.workload.set_activity(Activity::Anything);
    passed
}
