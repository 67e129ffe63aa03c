//! Programs on all mounts watch the same few names, and each occasionally changes one. No request reaches the leader
//! between two lookups, which exposes a kernel that caches a name without a lease. The usual workload hides that bug,
//! because it sends so many requests that a client soon has a lease again.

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
