//! Files are defragmented as soon as they are idle, so new blocks race with writes, reads and garbage collection, while
//! leaders are killed. When the programs stop writing, the queue must become empty. Extents that a snapshot shares
//! stay in the queue, so the snapshots are deleted at that point.

use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use rand::RngExt;

use super::folder_replicas::until;
use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    if run.dice.random_bool(0.5) {
        run.world.workload.write_few_contents();
    }
    run.status()?;
    for _ in 0..2 {
        let pause = run.dice.random_range(3 * SECOND..7 * SECOND);
        run.pass(pause)?;
        if let Some(leader) = run.world.leader() {
            run.world.kill(leader, false);
            run.world.boot(leader);
        }
    }
    run.world.workload.set_activity(Activity::WatchNames);
    run.snapshot_admin.iter_mut().for_each(|admin| admin.is_clearing = true);
    let is_done = |reply: &AdminReply| matches!(reply, AdminReply::Defrag(now) if now.queued == 0);
    let done = until(run, "defragmentation", &AdminRequest::Defrag { enable: None }, is_done);
    run.world.workload.set_activity(Activity::Anything);
    run.snapshot_admin.iter_mut().for_each(|admin| admin.is_clearing = false);
    done
}
