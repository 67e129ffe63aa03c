//! The worker that derives the budget of the write reserve from the free space that the disks report.

use std::time::Duration;

use cairn_proto::ids::TableEpoch;
use cairn_proto::limits::KEEP_ALIVE_INTERVAL;

use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::write_reserve::Reserves;

/// Updates the budget periodically.
#[derive(Default)]
pub(crate) struct ReserveBudget {
    /// The input of the last computation. The computation visits every partition, so it is repeated only after a
    /// change.
    computed_for: Option<(TableEpoch, Reserves)>,
}

impl Worker for ReserveBudget {
    const NAME: &'static str = "write-reserve";
    const TASK: &'static str = "compute the free space that clients may reserve";
    const INTERVAL: Duration = KEEP_ALIVE_INTERVAL;

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let table = context.partition_table().map_err(Failure::expected)?;
        let (timeout, is_in_table) = (context.options.timings.chunk_timeout, |disk| table.disks.contains_key(&disk));
        if let Some(live) = leader.chunk_servers.reserves(timeout, is_in_table, context.clock.monotonic()) {
            let input = (table.epoch, Reserves::of(&live));
            if self.computed_for.as_ref() != Some(&input) {
                // If a directory's own pool has no free space, clients use the fallback pool.
                leader.reserve.set_budget(input.1.budget(table.rows_of(table.fallback_pool())));
                self.computed_for = Some(input);
            }
        }
        Ok(Next::After(Self::INTERVAL + leader.chunk_servers.pace().scan_pause()))
    }
}
