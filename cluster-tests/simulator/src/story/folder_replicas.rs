//! An administrator changes the replication factor of all files several times, without waiting for the conversion. In
//! half of the runs, programs meanwhile write only a few contents, so that converted blocks collide with condemned
//! ones. After the conversion has finished, a disk is replaced.

use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use rand::RngExt;

use super::replaced_disks;
use crate::run::{Over, Run, SECOND};

/// Each step must finish within this time.
const BOUND: u64 = 90 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    if run.dice.random_bool(0.5) {
        run.world.workload.write_few_contents();
    }
    run.status()?;
    for left in (0..run.dice.random_range(2..=4)).rev() {
        let pause = run.dice.random_range(SECOND / 4..4 * SECOND);
        run.pass(pause)?;
        // The last factor is at least two, because replacing a disk would destroy a single replica.
        let replicas = run.dice.random_range(if left == 0 { 2 } else { 1 }..=4);
        let set = AdminRequest::SetReplicas { folder: Vec::new(), replicas: Some(replicas) };
        until(run, "a change of replicas", &set, |reply| *reply == AdminReply::Done)?;
    }
    let has_followed = |reply: &AdminReply| matches!(reply, AdminReply::Replicas(report) if report.pending == 0);
    until(run, "the conversion", &AdminRequest::Replicas, has_followed)?;
    run.until_nothing_lacks(BOUND)?;
    let node = run.dice.random_range(run.world.layout.metadata..run.world.layout.servers());
    replaced_disks::replace(run, node)
}

/// Repeats an administrator's request until the response is the expected one.
pub(super) fn until(
    run: &mut Run,
    what: &str,
    message: &AdminRequest,
    is_it: fn(&AdminReply) -> bool,
) -> Result<(), Over> {
    run.wait(what, BOUND, |run| {
        run.pass(SECOND / 4)?;
        Ok(run.ask(message)?.as_ref().is_some_and(is_it))
    })
}
