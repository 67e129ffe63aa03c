//! An administrator sets and removes quotas that the programs soon fill. A quota may refuse a call, but it never
//! discards an acknowledged change, and the recalls that enforce it cost no client its leases.

use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::quotas::{Quota, QuotaRequest};
use rand::RngExt;

use crate::run::{Over, Run, SECOND};

pub(super) fn play(run: &mut Run) -> Result<(), Over> {
    run.status()?;
    let cell_bytes = run.world.workload.cell_bytes as u64;
    for _ in 0..8 {
        let bytes = run.dice.random_bool(0.6).then(|| cell_bytes * run.dice.random_range(10..200));
        let inodes = run.dice.random_bool(0.4).then(|| run.dice.random_range(5..60));
        // The faults of the run may make the request fail, and the programs then continue under the previous quota.
        run.ask(&AdminRequest::Quota(QuotaRequest::Set { path: "/".into(), quota: Quota { bytes, inodes } }))?;
        let length = run.dice.random_range(SECOND / 2..2 * SECOND);
        run.pass(length)?;
    }
    Ok(())
}
