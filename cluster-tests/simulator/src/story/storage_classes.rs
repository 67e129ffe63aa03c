//! An administrator switches all files between replicas and the code 2+1, with and without a delay, and may label a
//! disk. Programs meanwhile write compressible data, in some runs only a few contents, so that shards collide with
//! condemned ones. In the end the files are coded, and a disk is replaced.

use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::pools::{Code, DiskLabel};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::storage_class::StorageClass;
use rand::RngExt;

use super::folder_replicas::until;
use super::replaced_disks;
use crate::run::{Over, Run, SECOND};

/// Each step must finish within this time.
const BOUND: u64 = 90 * SECOND;

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    if run.dice.random_bool(0.3) {
        run.world.workload.write_few_contents();
    }
    run.status()?;
    let is_done = |reply: &AdminReply| *reply == AdminReply::Done;
    for left in (0..run.dice.random_range(1..=3)).rev() {
        let coded = StorageClass { pool: PoolId::with_code(Code::ALL[0]), after_s: run.dice.random_range(0..4) / 3 };
        let class = (left % 2 == 0).then_some(coded);
        until(run, "a change of the class", &AdminRequest::SetClass { path: Vec::new(), class }, is_done)?;
        if run.dice.random_bool(0.2) {
            let label = AdminRequest::LabelDisks { disks: vec![DiskId(1)], label: Some(DiskLabel::Ssd) };
            until(run, "a label", &label, is_done)?;
        }
        let pause = run.dice.random_range(SECOND / 4..4 * SECOND);
        run.pass(pause)?;
    }
    let has_followed = |reply: &AdminReply| matches!(reply, AdminReply::Replicas(report) if report.pending == 0);
    until(run, "the conversion", &AdminRequest::Replicas, has_followed)?;
    run.until_nothing_lacks(BOUND)?;
    let node = run.dice.random_range(run.world.layout.metadata..run.world.layout.servers());
    replaced_disks::replace(run, node)
}
