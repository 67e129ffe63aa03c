//! Predicts whether a change would copy records to the history of a snapshot, and would thus take space.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;

use super::coverage::Searches;
use crate::read::{self, Direction};
use crate::storage::{ReadView, StorageError};
use crate::{keys, records};

/// Only this many extents and extended attributes are examined, because the caller serves a request.
const SAMPLED_RECORDS: usize = 64;

/// Returns whether a snapshot needs the present attributes of an inode, or `with_contents`, its extents or extended
/// attributes.
pub fn is_kept(view: &dyn ReadView, inode: InodeId, with_contents: bool) -> Result<bool, StorageError> {
    let coverage = Searches::for_next_command(view)?.coverage(view, inode)?;
    let is_needed = |value: &[u8]| -> Result<bool, StorageError> {
        let written = records::sequence_of(value)?;
        Ok(coverage.values().any(|stay| stay.needs(written)))
    };
    let mut is_kept = read::raw(view, &keys::inode(inode))?.map_or(Ok(false), |value| is_needed(&value))?;
    if with_contents && !coverage.is_empty() {
        for range in [keys::extents(inode), keys::xattrs(inode)] {
            let mut left = SAMPLED_RECORDS;
            read::scan(view, range, Direction::Forward, &mut |_, value| {
                is_kept |= is_needed(value)?;
                left -= 1;
                Ok(if is_kept || left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
    }
    Ok(is_kept)
}

/// Works like [`is_kept`] for the inode with this name. Returns false if the name does not exist.
pub fn is_name_kept(view: &dyn ReadView, parent: InodeId, name: &[u8]) -> Result<bool, StorageError> {
    read::entry(view, parent, name)?.map_or(Ok(false), |entry| is_kept(view, entry.inode, true))
}
