//! [Jobs](crate::job) run on all clients. One client after another has buffered changes when it is frozen, cut off or
//! killed under its supervisor. Most absences last longer than the lease timeout.

use std::sync::atomic::Ordering;

use rand::RngExt;

use crate::faults::Fault;
use crate::run::{Over, Run, SECOND};

const ROUNDS: usize = 3;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let workload = run.world.workload.clone();
    workload.is_supervised.store(true, Ordering::Relaxed);
    workload.jobs.is_used.store(true, Ordering::Relaxed);
    workload.jobs.has_conflicts.store(run.dice.random_bool(0.7), Ordering::Relaxed);
    run.operations = 0;
    run.wait("the log of the jobs", 60 * SECOND, |_| Ok(workload.jobs.log.get().is_some()))?;
    for _ in 0..ROUNDS {
        let dice = &mut run.dice;
        let client = dice.random_range(0..run.world.layout.clients);
        let node = run.world.layout.first_client() + client;
        let (fault, absence) = match dice.random_range(0..10) {
            0..4 => (Fault::Stop { node }, 4 * SECOND..6 * SECOND),
            4..6 => (Fault::Isolate { node, outward: true, inward: dice.random_bool(0.5) }, 4 * SECOND..6 * SECOND),
            6..8 => (Fault::KillSupervised { node }, 4 * SECOND..6 * SECOND),
            _ => (Fault::KillSupervised { node }, 1..SECOND / 5),
        };
        let (alone, absence) = (dice.random_range(SECOND / 4..SECOND), dice.random_range(absence));
        run.pass(SECOND)?;
        *workload.jobs.alone.lock() = Some(client as u32);
        run.pass(alone)?;
        *workload.jobs.alone.lock() = None;
        run.suffer(&[fault], absence)?;
    }
    run.pass(SECOND)
}
