//! A client is frozen or cut off while programs on the other clients take over its files, names and locks. Then it
//! returns, and its own programs continue where they were.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rand::RngExt;

use crate::contest::{Round, Stage, Update};
use crate::faults::Fault;
use crate::invariants::contested_files::Witnessed;
use crate::run::{Over, Run, SECOND};

const ROUNDS: usize = 2;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.has_contenders.store(true, Ordering::Relaxed);
    run.operations = 0;
    run.status()?;
    (0..ROUNDS).try_for_each(|_| play_round(run))
}

fn play_round(run: &mut Run) -> Result<(), Over> {
    let (absent, dice) = (run.dice.random_range(0..run.world.layout.clients), &mut run.dice);
    let update = [Update::Overwrite, Update::Truncate, Update::Rename][dice.random_range(0..3)];
    let round = Arc::new(Round {
        absent: absent as u32,
        update,
        locks_list: update != Update::Rename && dice.random_bool(0.4),
        has_slow_updates: dice.random_bool(0.4),
        list_share: [0.0, 0.7, 1.0][dice.random_range(0..3)],
        stage: Mutex::new(Stage::Alone),
        directory: OnceLock::new(),
        witnessed: Witnessed::default(),
    });
    let node = run.world.layout.first_client() + absent;
    let (outward, inward) = [(true, true), (true, false), (false, true)][dice.random_range(0..3)];
    let fault = if dice.random_bool(0.6) { Fault::Stop { node } } else { Fault::Isolate { node, outward, inward } };
    // Only after 10 s does a client doubt its session, so that calls wait for the recovery instead of failing.
    let absence = if dice.random_bool(0.75) { 10 * SECOND..11 * SECOND } else { 3 * SECOND..8 * SECOND };
    let (alone, absence) = (dice.random_range(SECOND / 10..SECOND), dice.random_range(absence));
    run.world.workload.contest.rounds.lock().push(round.clone());
    run.wait("the directory of a round", 60 * SECOND, |_| Ok(round.directory.get().is_some()))?;
    run.pass(alone)?;
    *round.stage.lock() = Stage::Absent;
    run.suffer(&[fault], absence)?;
    *round.stage.lock() = Stage::Returned;
    run.pass(2 * SECOND)?;
    *round.stage.lock() = Stage::Over;
    Ok(())
}
