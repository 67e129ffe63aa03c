//! A chunk server is switched off permanently. The others take over its partitions, and no later leader change may undo
//! that. Then a second chunk server fails. A quorum of disks remains, so writes must still be possible.

use cairn_meta::namespace::cluster;
use rand::RngExt;

use crate::network::Node;
use crate::run::{Over, Run, SECOND};

/// The lost server's partitions must have other owners within this time.
const MOVE_BOUND: u64 = 90 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    let layout = run.world.layout;
    let lost = run.dice.random_range(layout.metadata..layout.servers());
    let second = layout.metadata + (lost - layout.metadata + run.dice.random_range(1..layout.chunk)) % layout.chunk;
    let pause = run.dice.random_range(3 * SECOND..8 * SECOND);
    run.pass(pause)?;
    run.until_nothing_lacks(MOVE_BOUND)?;
    run.world.switch_off(lost, true);
    run.wait("a table without a lost server", MOVE_BOUND, |run| Ok(unwritable(run, &[lost]) == Some((0, 0))))?;
    for _ in 0..run.dice.random_range(1..=3) {
        if let Some(leader) = run.world.leader() {
            run.world.switch_off(leader, false);
            run.pass(3 * SECOND)?;
            run.world.switch_on(leader);
        }
        let pause = run.dice.random_range(SECOND..6 * SECOND);
        run.pass(pause)?;
    }
    // Wait for the backfill, because a failure before it ends would be a second concurrent failure.
    run.wait("the move of a lost server's partitions", MOVE_BOUND, |run| {
        Ok(unwritable(run, &[lost]) == Some((0, 0)) && moving(run) == Some(0))
    })?;
    run.world.switch_off(second, false);
    run.pass(SECOND)?;
    if let Some((partitions @ 1.., _)) = unwritable(run, &[lost, second]) {
        run.fail(format!("writes go on: {partitions} partitions have no write quorum, and all but two servers live"))?;
    }
    run.world.switch_on(second);
    run.until_nothing_lacks(MOVE_BOUND)
}

/// Returns the number of partitions that are moving, or `None` if there is no leader.
fn moving(run: &Run) -> Option<usize> {
    let group = run.world.metadata[run.world.leader()?].group()?;
    let table = cluster::partition_table(&*group.view()).ok()?;
    Some(table.rows.iter().filter(|row| !row.next.is_empty()).count())
}

/// Returns the number of partitions without a write quorum, and the number of table entries that name a server in
/// `gone`. Returns `None` if there is no leader.
fn unwritable(run: &Run, gone: &[Node]) -> Option<(usize, usize)> {
    let group = run.world.metadata[run.world.leader()?].group()?;
    let table = cluster::partition_table(&*group.view()).ok()?;
    let is_gone = |disk| {
        let address = table.disks.get(&disk).map(|location| location.address);
        gone.iter().any(|node| Some(crate::network::address_of(*node)) == address)
    };
    let unwritable = table.rows.iter().filter(|row| !row.is_quorum(|disk| !is_gone(disk))).count();
    let owned = table.rows.iter().flat_map(|row| row.write_set()).filter(|disk| is_gone(*disk)).count();
    Some((unwritable, owned))
}
