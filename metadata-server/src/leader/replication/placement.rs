//! The worker that adapts the partition table to the disks. It starts moves ([`Rebalance`]) and completes them
//! ([`Backfill`]).

use std::time::Duration;

use super::backfill::Backfill;
use super::rebalance::Rebalance;
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};

/// The interval between two steps while moves are in progress.
const MOVE_INTERVAL: Duration = Duration::from_millis(250);

/// The worker that checks the disks periodically, and also whenever the set of disks may have changed.
#[derive(Default)]
pub(crate) struct Placement {
    rebalance: Rebalance,
    backfill: Backfill,
}

impl Worker for Placement {
    const NAME: &'static str = "placement";
    const TASK: &'static str = "update the partition table";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let _changing = leader.table_changes.lock().await;
        // The previous step may have cancelled a move even if the step failed. The backfill must learn of the
        // cancellation before the same move is started again. Otherwise it would assume that the move's blocks are
        // still in the repair queue.
        let table = context.partition_table()?;
        self.backfill.follow(&table, context.clock.monotonic());
        self.rebalance.step(context, leader, table).await?;
        let is_moving = self.backfill.step(context, leader).await?;
        Ok(if is_moving { Next::After(MOVE_INTERVAL) } else { Next::Idle })
    }

    async fn wait(&mut self, term: &Term, delay: Duration) {
        tokio::select! {
            () = term.leader.disks_changed.notified() => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}
