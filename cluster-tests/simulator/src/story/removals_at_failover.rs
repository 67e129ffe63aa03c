//! Programs remove files that other clients have open while one leader after another is killed, so that a removal reaches
//! the new leader before the reader has reclaimed its lease.

use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

const KILLS: usize = 5;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.set_activity(Activity::RemoveOpenFiles);
    let killed = run.kill_leaders(KILLS, 3 * SECOND);
    run.world.workload.set_activity(Activity::Anything);
    killed
}
