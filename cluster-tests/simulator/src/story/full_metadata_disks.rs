//! Other programs fill the disks of some or all metadata servers, and free them again. Calls that add data may be
//! refused, but no acknowledged change is discarded, and a refused call changes nothing.

use std::sync::atomic::Ordering;

use cairn_proto::protocol::metadata_space::floor;
use cairn_proto::protocol::programs::DataRoom;
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::run::{Over, Run, SECOND};

const CAPACITY_BYTES: u64 = 160 << 20;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.status()?;
    run.world.workload.fills_metadata.store(true, Ordering::Relaxed);
    let floor = floor(CAPACITY_BYTES, 0);
    // With the third amount, the leader's estimate reaches the floor between two measurements.
    let amounts = [0, floor, floor + 3000, floor * 4 / 3, CAPACITY_BYTES, CAPACITY_BYTES];
    for _ in 0..8 {
        for node in 0..run.world.layout.metadata {
            let free_bytes = amounts.choose(&mut run.dice).copied().unwrap_or(0);
            run.world.metadata[node].set_room(DataRoom { capacity_bytes: CAPACITY_BYTES, free_bytes });
        }
        let length = run.dice.random_range(SECOND..3 * SECOND);
        run.pass(length)?;
    }
    for server in &run.world.metadata[..run.world.layout.metadata] {
        server.set_room(DataRoom { capacity_bytes: CAPACITY_BYTES, free_bytes: CAPACITY_BYTES });
    }
    run.pass(2 * SECOND)
}
