//! Programs remove files that other clients have open while one leader after another is killed, so that a removal reaches
//! the new leader before the reader has reclaimed its lease.

use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

const KILLS: usize = 5;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.set_activity(Activity::RemoveOpenFiles);
    let killed = (0..KILLS).try_for_each(|_| {
        run.pass(3 * SECOND)?;
        if let Some(leader) = run.world.leader() {
            run.world.kill(leader, false);
            run.world.boot(leader);
        }
        Ok(())
    });
    run.world.workload.set_activity(Activity::Anything);
    killed
}
