//! A sync fails once, and Linux marks the pages as clean. They are never written back, but reads return them from the
//! page cache until the power fails. A server that trusts the cache, before or after a restart, loses acknowledged
//! data.

use cairn_chunk::block_store::in_memory::Operation;
use rand::RngExt;

use crate::run::{Over, Run, SECOND};

/// The cluster must recover within this time.
const BOUND: u64 = 60 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let pause = run.dice.random_range(2 * SECOND..6 * SECOND);
    run.pass(pause)?;
    for _ in 0..run.dice.random_range(1..=3) {
        match run.dice.random_range(0..6) {
            0..3 => segment(run)?,
            3 => index(run)?,
            4 => log(run)?,
            _ => state(run)?,
        }
    }
    run.until_nothing_lacks(BOUND)
}

/// Fails the sync of a segment. The disk counts as failed until it is reopened. Then the power fails, or the cache is
/// evicted.
fn segment(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let node = run.dice.random_range(layout.metadata..layout.servers());
    let disk = run.world.chunk(node).disk.clone();
    disk.fail(Operation::Sync, std::io::ErrorKind::Other, false);
    let end = run.world.now + 10 * SECOND;
    while disk.is_about_to_fail() && run.world.now < end {
        run.step()?;
    }
    let pause = run.dice.random_range(0..2 * SECOND);
    run.pass(pause)?;
    run.world.switch_off(node, false);
    run.world.switch_on(node);
    run.until_heard(node)?;
    run.until_nothing_lacks(BOUND)?;
    if run.dice.random_bool(0.5) {
        disk.evict();
        return Ok(());
    }
    run.world.switch_off(node, true);
    run.world.switch_on(node);
    run.until_heard(node)
}

/// Fails the flush of a chunk server's index at startup. The disk counts as failed until the next restart.
fn index(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let node = run.dice.random_range(layout.metadata..layout.servers());
    run.world.switch_off(node, true);
    run.world.chunk(node).index.fail_next_flush();
    run.world.switch_on(node);
    run.pass(2 * SECOND)?;
    run.world.switch_off(node, false);
    run.world.switch_on(node);
    run.until_heard(node)
}

/// Fails the sync of a follower's Raft log while the other follower is off, so that acknowledged entries exist only on
/// this server and the leader. The server exits and is restarted. Then its power fails.
fn log(run: &mut Run) -> Result<(), Over> {
    let members = run.world.layout.metadata;
    let leader = run.world.leader().unwrap_or_default();
    let turn = run.dice.random_range(1..members);
    let (node, away) = ((leader + turn) % members, (leader + members - turn) % members);
    run.world.switch_off(away, false);
    run.pass(SECOND / 2)?;
    let log = run.world.metadata[node].log.clone();
    log.fail_next_sync();
    run.wait("a write to the Raft log", BOUND, |_| Ok(!log.is_about_to_fail()))?;
    let pause = run.dice.random_range(2 * SECOND..6 * SECOND);
    run.pass(pause)?;
    run.world.switch_on(away);
    run.world.switch_off(node, true);
    run.pass(SECOND / 2)?;
    run.world.switch_on(node);
    run.pass(2 * SECOND)
}

/// Fails the flush of a metadata server's state. The server exits and restarts with its existing log.
fn state(run: &mut Run) -> Result<(), Over> {
    let node = run.dice.random_range(0..run.world.layout.metadata);
    let state = run.world.metadata[node].state.clone();
    state.fail_next_flush();
    run.wait("a flush of the state", BOUND, |_| Ok(!state.is_about_to_fail()))?;
    run.pass(4 * SECOND)
}
