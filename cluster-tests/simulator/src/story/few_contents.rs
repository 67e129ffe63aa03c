//! Programs repeatedly write the same few contents, so that blocks are concurrently condemned, revived, deleted and
//! stored again. Meanwhile chunk servers lose power, often all at once. Finally all programs store and remove the same
//! content in each round, which makes late commits refer to deleted blocks.

use rand::RngExt;

use crate::invariants::copies;
use crate::run::{Over, Run, SECOND};
use crate::workload::Activity;

/// The cluster must recover within this time.
const BOUND: u64 = 60 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.world.workload.write_few_contents();
    let layout = run.world.layout;
    for _ in 0..run.dice.random_range(3..=5) {
        let pause = run.dice.random_range(SECOND..4 * SECOND);
        run.pass(pause)?;
        let servers = layout.metadata..layout.servers();
        let off: Vec<_> = servers.filter(|_| run.dice.random_bool(0.8)).collect();
        off.iter().for_each(|node| run.world.switch_off(*node, true));
        run.pass(SECOND / 4)?;
        off.iter().for_each(|node| run.world.switch_on(*node));
        for node in off {
            run.until_heard(node)?;
            let host = run.world.chunk(node);
            if let Some(block) = host.store().and_then(|store| copies::only_indexed(&store, &host.disk)) {
                return run
                    .fail(format!("copies: after a power loss, server {node} counts block {block} but lacks it"));
            }
        }
    }
    run.world.workload.set_activity(Activity::ShareContent);
    let passed = run.pass(25 * SECOND);
    run.world.workload.set_activity(Activity::Anything);
    passed?;
    run.until_nothing_lacks(BOUND)
}
