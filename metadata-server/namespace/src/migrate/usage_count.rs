//! Counts the usage of the inodes from before format 6. One scan gives each directory a record, and a second one
//! charges the inodes.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;

use super::{name_index, recount};
use crate::ancestry;
use crate::keys::{self, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Amount, Inode, UsageRow};
use crate::state::State;
use crate::storage::StorageError;
use crate::usage::rows::{self, Stage};

/// Starts counting. A new cluster is counted at once.
pub(super) fn begin(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    state.set_usage_stage(Stage::Directories);
    if read::counter(state.view(), Counter::Inodes, 0)? == 1 {
        count_old_inodes(state, 1)?;
        count_old_inodes(state, 1)?;
    }
    Ok(())
}

/// Continues this count or the recount that follows it, and examines about `limit` records.
pub(crate) fn step(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    match state.usage_stage()? {
        Stage::Complete => recount::step(state, limit),
        _ => count_old_inodes(state, limit),
    }
}

fn count_old_inodes(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let stage = state.usage_stage()?;
    // The directory of a file is found in the index of directory entries.
    if matches!(stage, Stage::Off | Stage::Complete) || !name_index::is_complete(state.view())? {
        return Ok(());
    }
    let from = keys::inode(InodeId(read::counter(state.view(), Counter::UsageCursor, 0)?));
    let (mut inodes, mut next) = (Vec::new(), None);
    read::scan(
        state.view(),
        (from, keys::table_range(Table::Inode, VOLUME).1),
        Direction::Forward,
        &mut |key, value| {
            let id = InodeId(KeyFields::of(key).u64()?);
            if inodes.len() == limit {
                next = Some(id.0);
                return Ok(ControlFlow::Break(()));
            }
            inodes.push((id, records::decode_versioned::<Inode>(value)?));
            Ok(ControlFlow::Continue(()))
        },
    )?;
    for (id, (written, inode)) in inodes {
        match (stage, inode.is_directory()) {
            (Stage::Directories, true) if rows::get(state.view(), id)?.is_none() => {
                state.replace_usage(id, None, Some(UsageRow::new(inode.parent)))?;
            }
            (Stage::Inodes, true) => state.charges.add(id, Amount::ZERO),
            (Stage::Inodes, false) if inode.charged_to.is_none() => {
                // The last directory of an old file without names is unknown.
                let directory = ancestry::entries_of(state.view(), id, 1)?.pop().map_or(InodeId::ROOT, |(at, _)| at);
                let charged = Inode { charged_to: Some(directory), ..inode };
                state.charges.add(directory, Amount::of_file(charged.allocated));
                // Clients and snapshots see no difference, so this is no new version of the inode.
                state.put_as_of(keys::inode(id), written, &charged);
            }
            _ => {}
        }
    }
    state.set_counter(Counter::UsageCursor, next.unwrap_or(0));
    if next.is_none() {
        state.set_usage_stage(if stage == Stage::Directories { Stage::Inodes } else { Stage::Complete });
    }
    Ok(())
}
