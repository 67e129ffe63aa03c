//! The trash first keeps everything, then lets entries expire within seconds while leaders are killed, and is finally
//! switched off and must become empty. In most runs, programs remove and restore trees. In the others, the usual
//! programs run, and must not notice the trash.

use std::sync::atomic::Ordering;

use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::trash::{TrashAdminReply, TrashAdminRequest};
use rand::RngExt;

use crate::restorer::RESTORED;
use crate::run::{Over, Run, SECOND};

/// Each step must finish within this time.
const BOUND: u64 = 90 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let has_restorers = run.dice.random_bool(0.75);
    if has_restorers {
        run.world.workload.has_restorers.store(true, Ordering::Relaxed);
        run.operations = 0;
    }
    run.status()?;
    keep(run, 3600)?;
    run.kill_leaders(1, 5 * SECOND)?;
    run.wait("a restore", BOUND, |run| Ok(!has_restorers || run.world.workload.paths().contains_key(RESTORED)))?;
    let keep_s = run.dice.random_range(1..=2);
    keep(run, keep_s)?;
    run.kill_leaders(2, 5 * SECOND)?;
    keep(run, 0)?;
    run.wait("an empty trash", BOUND, |run| {
        run.pass(SECOND / 4)?;
        let reply = run.ask(&AdminRequest::Trash(TrashAdminRequest::Summary))?;
        Ok(matches!(reply, Some(AdminReply::Trash(TrashAdminReply::Summary(left))) if left.entries == 0))
    })
}

fn keep(run: &mut Run, keep_s: u64) -> Result<(), Over> {
    let request = AdminRequest::Trash(TrashAdminRequest::Set { keep_s });
    run.wait("a change of the retention time", BOUND, |run| Ok(run.ask(&request)?.is_some()))
}
