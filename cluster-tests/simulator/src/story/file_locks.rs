//! Programs lock ranges of a file while others write to it. Meanwhile a client falls silent, a supervised client
//! crashes, or the leader is killed.

use std::sync::atomic::Ordering;

use rand::RngExt;

use super::failed_clients;
use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.locks_files.store(true, Ordering::Relaxed);
    run.world.workload.set_activity(Activity::Stream);
    let played = match run.dice.random_range(0..3) {
        0 => failed_clients::silence(run),
        1 => failed_clients::kill(run),
        _ => run.status().and_then(|_| run.kill_leaders(3, 3 * SECOND)),
    };
    run.world.workload.set_activity(Activity::Anything);
    played
}
