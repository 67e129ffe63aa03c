//! The position of the inventory in its round over the disks. The position is only a hint for the next leader, and no
//! decision about a block depends on it.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskId, PoolId};

use super::keys::Counter;
use super::read::counter;
use super::state::State;
use crate::storage::{ReadView, StorageError};

/// A place in the round of the inventory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InventoryPosition {
    /// The disk at which the round continues.
    pub disk: DiskId,
    /// The block of that disk after which the round continues.
    pub after: Option<BlockId>,
}

/// Stores a position in one number: the disk (32 bits), the block's pool (16 bits) and the first 16 bits of the block's
/// hash. Dropping the rest of the hash moves the position back slightly, so the next leader compares a few blocks again
/// but skips none.
pub(super) fn record(state: &mut State<'_, '_>, disk: DiskId, after: Option<BlockId>) {
    let lead = |block: BlockId| u16::from_be_bytes([block.hash.0[0], block.hash.0[1]]);
    let block = after.map_or(0, |block| (u64::from(block.pool.0) << 16) | u64::from(lead(block)));
    state.set_counter(Counter::InventoryPosition, (u64::from(disk.0) << 32) | block);
}

/// Returns the stored position, or the beginning of the round if there is none.
pub fn read(view: &dyn ReadView) -> Result<InventoryPosition, StorageError> {
    let number = counter(view, Counter::InventoryPosition, 0)?;
    let mut hash = [0; 32];
    hash[..2].copy_from_slice(&(number as u16).to_be_bytes());
    let block = BlockId { pool: PoolId((number >> 16) as u16), hash: BlockHash(hash) };
    Ok(InventoryPosition { disk: DiskId((number >> 32) as u32), after: (number as u32 > 0).then_some(block) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Action;
    use crate::test_kit::machine::Machine;

    #[test]
    fn a_position_is_rounded_down() {
        let (mut machine, disk, pool) = (Machine::new(), DiskId(70_000), PoolId::with_replicas(2));
        let mut stored = |after| {
            machine.act(Action::RecordInventoryPosition { disk, after });
            read(&machine.base).unwrap()
        };
        let block = |bytes| Some(BlockId { pool, hash: BlockHash(std::array::from_fn(|at| 7 * u8::from(at < bytes))) });
        assert_eq!(stored(block(32)), InventoryPosition { disk, after: block(2) });
        assert_eq!(stored(None), InventoryPosition { disk, after: None });
    }
}
