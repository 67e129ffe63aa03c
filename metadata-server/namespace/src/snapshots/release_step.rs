//! Sizes the commands that release history. A command reads each version that it removes, and an extended attribute
//! can be 16 times as large as any other record.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::limits::{INLINE_MAX_BYTES, XATTR_VALUE_MAX_BYTES};
use cairn_proto::tunables::tunables;

use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Release};
use crate::storage::{ReadView, StorageError};

/// The number of other versions that an extended attribute counts as.
const XATTR_COST: u32 = (XATTR_VALUE_MAX_BYTES / INLINE_MAX_BYTES) as u32;

/// Returns the number of queued versions that the next command should examine.
pub fn next_limit(view: &dyn ReadView) -> Result<u32, StorageError> {
    let (mut limit, mut left) = (0, tunables().history_release_batch);
    let flow = |left: u32| if left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
    read::scan(view, keys::table_range(Table::HistoryRelease, VOLUME), Direction::Forward, &mut |key, value| {
        let (Release { from, last_end }, before) = (records::decode(value)?, limit);
        let end = keys::history_by_end(InodeId(KeyFields::of(key).u64()?), last_end.0 + 1, &[]);
        read::scan(view, (from.to_vec(), end), Direction::Forward, &mut |listing, _| {
            let cost = if keys::is_in(Table::Xattr, keys::parse_history_by_end(listing)?.1) { XATTR_COST } else { 1 };
            (limit, left) = (limit + 1, left.saturating_sub(cost));
            Ok(flow(left))
        })?;
        // The command counts an empty range as one version.
        if limit == before {
            (limit, left) = (limit + 1, left - 1);
        }
        Ok(flow(left))
    })?;
    Ok(limit)
}
