//! The last opening of each disk, and the disks that wait for a check because they may have gone back to an earlier
//! state (`docs/design/placement.md`).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::ids::DiskId;

use super::keys::{self, CLUSTER_WIDE, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Number};
use super::state::State;
use crate::storage::{ReadView, StorageError};

/// Returns the number of a disk's last opening, if one is recorded.
pub fn last_opening(view: &dyn ReadView, disk: DiskId) -> Result<Option<u64>, StorageError> {
    Ok(read::plain::<Number>(view, &keys::disk_opening(disk))?.map(|number| number.0))
}

/// Returns the disks that wait for a check, each with the number of its last opening.
pub fn unchecked(view: &dyn ReadView) -> Result<BTreeMap<DiskId, u64>, StorageError> {
    let mut all = BTreeMap::new();
    read::scan(view, keys::table_range(Table::UncheckedDisk, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let Number(opening) = records::decode(value)?;
        all.insert(DiskId(KeyFields::of(key).u32()?), opening);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Applies `Action::OpenDisks`.
pub(super) fn open(state: &mut State<'_, '_>, opening: u64, disks: &[(DiskId, bool)]) -> Result<(), StorageError> {
    for (disk, needs_check) in disks {
        state.put(keys::disk_opening(*disk), &Number(opening));
        let key = keys::unchecked_disk(*disk);
        if *needs_check || read::plain::<Number>(state.view(), &key)?.is_some() {
            state.put(key, &Number(opening));
        }
    }
    Ok(())
}

/// Applies `Action::RecordDiskCheck`.
pub(super) fn finish(state: &mut State<'_, '_>, disk: DiskId, opening: u64) -> Result<(), StorageError> {
    let key = keys::unchecked_disk(disk);
    if read::plain::<Number>(state.view(), &key)? == Some(Number(opening)) {
        state.delete(key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Action;
    use crate::test_kit::machine::Machine;

    #[test]
    fn only_a_check_of_the_last_opening_clears_a_disk() {
        let (mut machine, disk) = (Machine::new(), DiskId(1));
        let mut after = |action| {
            machine.act(action);
            (last_opening(&machine.base, disk).unwrap(), unchecked(&machine.base).unwrap().contains_key(&disk))
        };
        let open = |opening, needs_check| Action::OpenDisks { opening, disks: vec![(disk, needs_check)] };
        assert_eq!(after(open(1, false)), (Some(1), false));
        assert_eq!(after(open(2, true)), (Some(2), true));
        assert_eq!(after(open(3, false)), (Some(3), true), "a clean restart does not replace the check");
        assert_eq!(after(Action::RecordDiskCheck { disk, opening: 2 }), (Some(3), true));
        assert_eq!(after(Action::RecordDiskCheck { disk, opening: 3 }), (Some(3), false));
    }
}
