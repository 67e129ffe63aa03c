//! Reports the background work that cannot continue.

use cairn_proto::protocol::waiting_work::{WaitingWork, WorkKind};

use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::replication::obstacle::Obstacle;

/// Returns at most one item for each kind of work.
pub(super) fn list(context: &Context, leader: &Leader) -> Vec<WaitingWork> {
    let headroom = leader.headroom(context);
    let stalled = headroom.exhausted().into_iter().find(|disk| leader.repair.has_work(&[*disk].into()));
    // The other reasons why defragmentation waits are findings of their own.
    let of_defrag = leader.defrag.failure.lock().clone().filter(|obstacle| matches!(obstacle, Obstacle::Floor { .. }));
    let obstacles = [
        (WorkKind::Copying, stalled.map(|disk| headroom.at_floor(disk, false))),
        (WorkKind::Conversion, leader.conversion.obstacle()),
        (WorkKind::Defragmentation, of_defrag),
    ];
    obstacles.into_iter().filter_map(|(kind, obstacle)| Some(obstacle?.report(kind))).collect()
}
