//! An administrator changes the number of replicas of all files several times, without waiting for the data; often programs
//! write few contents meanwhile, so that converted blocks meet condemned ones. When the data has followed, a disk is replaced.

use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use rand::Rng;

use super::replaced_disks;
use crate::run::{Over, Run, SECOND};

/// Each step is over within this time.
const BOUND: u64 = 90 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    if run.dice.random_bool(0.5) {
        run.world.workload.write_few_contents();
    }
    raise_feature_level(run)?;
    for left in (0..run.dice.random_range(2..=4)).rev() {
        let pause = run.dice.random_range(SECOND / 4..4 * SECOND);
        run.pass(pause)?;
        // With one copy the disk could not be replaced.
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

/// A cluster that got files before all its metadata servers had answered waits for this.
pub(super) fn raise_feature_level(run: &mut Run) -> Result<(), Over> {
    let is_newest =
        |reply: &AdminReply| matches!(reply, AdminReply::FeatureLevel(status) if status.level == status.newest);
    until(run, "raising the feature level", &AdminRequest::FeatureLevel { raise: true }, is_newest)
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
