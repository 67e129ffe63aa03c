//! Keeps the reports about a disk's damaged and repaired blocks until the metadata leader acknowledges them. The
//! reports are kept only in memory. After a restart, the damage reports are recreated from the index.

use std::collections::BTreeMap;

use cairn_proto::block::BlockId;
use parking_lot::Mutex;

/// What a report says about a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockHealth {
    /// The block was found to be damaged or missing.
    Damaged,
    /// The block is intact on stable storage again.
    Repaired,
}

/// The reports that are sent with one heartbeat. Pass the batch to [`PendingHealthReports::confirm`] after the leader
/// has responded.
#[derive(Clone, Debug, Default)]
pub struct HealthReportBatch {
    /// Each item is a block, its health, and the sequence number of the report.
    pub items: Vec<(BlockId, BlockHealth, u64)>,
}

/// Reports that are waiting for a heartbeat. Only the newest report for each block is kept.
#[derive(Debug, Default)]
pub struct PendingHealthReports {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    reports: BTreeMap<BlockId, (BlockHealth, u64)>,
    last_number: u64,
}

impl PendingHealthReports {
    /// Adds a report, replacing any older report for the same block.
    pub fn add(&self, block: BlockId, health: BlockHealth) {
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.reports.insert(block, (health, number));
    }

    /// Returns up to `limit` reports for the next heartbeat. They remain pending until they are confirmed.
    pub fn pending(&self, limit: usize) -> HealthReportBatch {
        let state = self.state.lock();
        let items = state.reports.iter().take(limit);
        HealthReportBatch { items: items.map(|(block, (health, number))| (*block, *health, *number)).collect() }
    }

    /// Removes the reports that the leader has acknowledged. Reports that were added after the batch was built are
    /// kept.
    pub fn confirm(&self, confirmed: &HealthReportBatch) {
        let mut state = self.state.lock();
        for (block, _, number) in &confirmed.items {
            if state.reports.get(block).is_some_and(|(_, newest)| newest == number) {
                state.reports.remove(block);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    use super::*;

    #[test]
    fn reports_stay_until_confirmed_and_later_ones_survive() {
        let reports = PendingHealthReports::default();
        let block = |n| BlockId { pool: PoolId(1), hash: BlockHash([n; 32]) };
        reports.add(block(1), BlockHealth::Damaged);
        reports.add(block(2), BlockHealth::Damaged);
        assert_eq!(reports.pending(10).items.len(), 2, "this heartbeat is lost");
        let sent = reports.pending(10);
        reports.add(block(1), BlockHealth::Repaired);
        reports.confirm(&sent);
        let left = reports.pending(10);
        let left: Vec<_> = left.items.iter().map(|(block, health, _)| (*block, *health)).collect();
        assert_eq!(left, [(block(1), BlockHealth::Repaired)]);
    }
}
