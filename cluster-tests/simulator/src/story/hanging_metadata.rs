//! The disk of one metadata server after another hangs, usually that of the leader. The server keeps running, but its
//! log, its state or both make no progress. Another server must lead, and the stalled one must catch up afterwards.

use cairn_meta::raft::memory_log::Hang;
use rand::RngExt;

use crate::network::Node;
use crate::run::{Over, Run, SECOND};

/// The limit for a takeover if nothing else goes wrong.
const TAKEOVER: u64 = 8 * SECOND;
/// The limit if there are random faults too.
const DISTURBED_TAKEOVER: u64 = 60 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    for round in 0..2 {
        let pause = run.dice.random_range(SECOND..3 * SECOND);
        run.pass(pause)?;
        let any = run.dice.random_range(0..run.world.layout.metadata);
        let node = run.world.leader().filter(|_| round == 0).unwrap_or(any);
        let (syncs, applies) = [(true, true), (true, false), (false, true)][run.dice.random_range(0..3)];
        run.world.metadata[node].log.set_hang(Hang { syncs, applies });
        let survived = continue_without(run, node);
        run.world.metadata[node].log.set_hang(Hang::default());
        survived?;
        // A server that has just stalled does not count as able to take over.
        run.wait("the recovery of a stalled metadata server", DISTURBED_TAKEOVER, |run| {
            Ok(run.world.metadata[node].group().is_some_and(|group| group.progress().recent_wait_ms < 1000))
        })?;
    }
    Ok(())
}

fn continue_without(run: &mut Run, node: Node) -> Result<(), Over> {
    let bound = if run.faults.is_empty() { TAKEOVER } else { DISTURBED_TAKEOVER };
    run.wait("the takeover from a leader whose disk hangs", bound, |run| {
        Ok(run.world.leader().is_some_and(|leader| leader != node))
    })?;
    let (settled, pause) = (run.world.workload.history.settled(), run.dice.random_range(SECOND..6 * SECOND));
    run.pass(pause)?;
    run.wait("work while a metadata disk hangs", bound, |run| Ok(run.world.workload.history.settled() > settled))
}
