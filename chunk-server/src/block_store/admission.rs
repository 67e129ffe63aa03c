//! Decides whether a disk has space for a record, and remembers the exceptions to the floor of free space.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_proto::block::BlockId;
use parking_lot::Mutex;

use super::free_space::{FreeSpace, Purpose};
use super::prepared::PreparedBlock;

/// The number of unused loans that a disk remembers. The leader repeats a write whose loan was forgotten.
const MAX_LOANS: usize = 256;

/// The state of one disk.
#[derive(Default)]
pub(super) struct Admission {
    /// The blocks whose next background write may go below the floor, oldest first.
    loans: Mutex<VecDeque<BlockId>>,
    /// The size of the last background record that the floor has kept out.
    refused_bytes: AtomicU64,
}

impl Admission {
    pub(super) fn lend(&self, block: BlockId) {
        let mut loans = self.loans.lock();
        if loans.len() == MAX_LOANS {
            loans.pop_front();
        }
        loans.push_back(block);
    }

    fn take_loan(&self, name: BlockId) -> bool {
        let mut loans = self.loans.lock();
        let before = loans.len();
        loans.retain(|block| *block != name.whole());
        loans.len() < before
    }

    /// Returns whether the block fits. `heals` says that it replaces a damaged record.
    pub(super) fn admits(&self, block: &PreparedBlock, heals: bool, free_space: &FreeSpace) -> bool {
        let purpose = match block.purpose() {
            Purpose::Background if self.take_loan(block.block()) || heals => Purpose::Replacement,
            purpose => purpose,
        };
        let fits = block.record_bytes() <= free_space.available(purpose);
        if !fits && purpose == Purpose::Background {
            self.refused_bytes.store(block.record_bytes(), Ordering::Relaxed);
        }
        fits
    }

    /// Returns whether the last refused background record would still be refused.
    pub(super) fn is_at_floor(&self, free_space: &FreeSpace) -> bool {
        self.refused_bytes.load(Ordering::Relaxed) > free_space.available(Purpose::Background)
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    use super::*;

    #[test]
    fn a_loan_is_used_once_and_only_the_oldest_is_forgotten() {
        let block = |number: usize| BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&number.to_le_bytes()) };
        let admission = Admission::default();
        (0..=MAX_LOANS).for_each(|number| admission.lend(block(number)));
        assert_eq!([0, 1, 1, MAX_LOANS].map(|number| admission.take_loan(block(number))), [false, true, false, true]);
    }
}
