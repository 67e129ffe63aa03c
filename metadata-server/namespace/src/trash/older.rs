//! Counts what a shorter retention time would destroy, so that an administrator can be told beforehand.

use std::ops::ControlFlow;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::trash::{MAX_KEEP_S, TrashAdminReply, TrashKey};
use cairn_proto::tunables::tunables;

use super::index;
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, TrashedName};
use crate::storage::{ReadView, StorageError};

/// Examines a page of the entries that follow `after`. The names of one file share its bytes equally.
pub fn older(
    view: &dyn ReadView,
    now: Timestamp,
    keep_s: u64,
    after: Option<&TrashKey>,
) -> Result<TrashAdminReply, StorageError> {
    let (start, end) = keys::table_range(Table::TrashEntry, VOLUME);
    let start = after.map_or(start, |after| keys::end_of(&keys::trash_entry(after)));
    let keep = Duration::from_secs(keep_s.min(MAX_KEEP_S));
    let (mut entries, mut bytes, mut examined, mut next) = (0, 0_u64, 0, None);
    read::scan(view, (start, end), Direction::Forward, &mut |key, value| {
        let entry: TrashedName = records::decode(value)?;
        if entry.removed.plus(keep) < now {
            let share = index::trashed(view, entry.inode)?.and_then(|of| of.saved?.allocated.checked_div(of.entries));
            (entries, bytes) = (entries + 1, bytes.saturating_add(share.unwrap_or(0)));
        }
        examined += 1;
        if examined < tunables().server_page_entries {
            return Ok(ControlFlow::Continue(()));
        }
        next = Some(KeyFields::of(key).trash_entry()?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(TrashAdminReply::Older { entries, bytes, next })
}
