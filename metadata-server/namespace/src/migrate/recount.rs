//! Counts what format 7 adds to the usage: the targets of symbolic links, extended attributes, and the balance
//! of hard links. One scan visits the inodes, the attributes and the names in the order of their keys. A record counts
//! as soon as the scan has passed its key, so changes during the scan are neither missed nor counted twice.

use std::ops::ControlFlow;

use cairn_proto::charge;
use cairn_proto::ids::InodeId;

use crate::keys::{self, Counter, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Amount, Inode, Opaque, Recount};
use crate::removal::xattr_cost;
use crate::state::State;
use crate::storage::StorageError;
use crate::usage::rows::{self, Stage};

/// The scanned tables, in the order of their keys.
pub(super) const TABLES: [Table; 3] = [Table::Inode, Table::Xattr, Table::Name];

/// Starts the scan. A new cluster is counted at once.
pub(super) fn begin(state: &mut State<'_, '_>) -> Result<(), StorageError> {
    let salt = ((state.time.seconds as u64) << 30) ^ u64::from(state.time.nanos);
    store(state, Recount { salt, next: Vec::new() })?;
    if read::counter(state.view(), Counter::Inodes, 0)? == 1 { step(state, 1) } else { Ok(()) }
}

/// Examines about `limit` records, or fewer if they are large.
pub(super) fn step(state: &mut State<'_, '_>, limit: usize) -> Result<(), StorageError> {
    let Some(recount) = rows::recount(state.view())?.filter(|recount| !recount.is_complete()) else { return Ok(()) };
    if state.usage_stage()? != Stage::Complete {
        return Ok(());
    }
    let mut left = limit;
    for table in TABLES {
        let (start, end) = keys::table_range(table, VOLUME);
        if recount.next >= end {
            continue;
        }
        let (mut found, mut next) = (Vec::new(), None);
        read::scan(state.view(), (start.max(recount.next.clone()), end), Direction::Forward, &mut |key, value| {
            if left == 0 {
                next = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            left = left.saturating_sub(if table == Table::Xattr { xattr_cost(value.len()) } else { 1 });
            found.push((key.to_vec(), value.to_vec()));
            Ok(ControlFlow::Continue(()))
        })?;
        for (key, value) in found {
            count(state, &recount, table, (&key, &value))?;
        }
        if let Some(next) = next {
            return store(state, Recount { next, ..recount });
        }
    }
    store(state, recount.completed())
}

fn count(
    state: &mut State<'_, '_>,
    recount: &Recount,
    table: Table,
    (key, value): (&[u8], &[u8]),
) -> Result<(), StorageError> {
    let mut fields = KeyFields::of(key);
    let id = InodeId(fields.u64()?);
    // The attributes of a deleted inode may still wait for their removal.
    let Some((written, mut inode)) = read::latest::<Inode>(state.view(), &keys::inode(id))? else { return Ok(()) };
    let (directory, amount) = match table {
        Table::Xattr => {
            let (_, Opaque(value)) = records::decode_versioned(value)?;
            let bytes = charge::of_xattr(fields.rest(), value.len());
            inode.xattr_bytes += bytes;
            // Clients and snapshots see no difference, so this is no new version of the inode.
            state.put_as_of(keys::inode(id), written, &inode);
            (rows::payer(id, &inode), Amount::of_bytes(bytes))
        }
        _ if inode.is_directory() => return Ok(()),
        Table::Name => (Some(InodeId(fields.u64()?)), recount.of_name(id)),
        _ => (inode.charged_to, recount.of_inode(id, &inode)),
    };
    directory.into_iter().for_each(|directory| state.charges.add(directory, amount));
    Ok(())
}

fn store(state: &mut State<'_, '_>, recount: Recount) -> Result<(), StorageError> {
    state.put(keys::usage_recount(), &recount);
    let (charges, view) = state.charges_and_view();
    *charges.recount(view)? = recount;
    Ok(())
}
