//! Changes the attributes of an inode, including the size of a file.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::{FILE_MAX_BYTES, MAX_STAMP_AHEAD};
use cairn_proto::name_rules::TICK;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, MutationResult, TimeChange};

use super::{acl, privileges, stamps, xattr};
use crate::fault::Fault;
use crate::file_map;
use crate::read;
use crate::records::Inode;
use crate::state::State;

pub(super) fn set_attributes(
    state: &mut State<'_, '_>,
    id: InodeId,
    changes: &AttributeChanges,
) -> Result<MutationResult, Fault> {
    let mut inode = match changes.size {
        Some(_) => read::file(state.view(), id)?,
        None => read::requested_inode(state.view(), id)?,
    };
    xattr::end_implicit_label(state, id, &mut inode)?;
    let (time, access) = (state.time, stamps::access_of(&inode));
    if let Some(size) = changes.size {
        resize(state, id, &mut inode, size)?;
        inode.mtime = time;
    }
    if let Some(mode) = changes.mode {
        acl::change_mode(state, id, &mut inode, mode)?;
    }
    if changes.clear_suid_sgid || changes.size.is_some() || changes.uid.is_some() || changes.gid.is_some() {
        privileges::clear(state, id, &mut inode, changes.clear_suid_sgid)?;
    }
    inode.uid = changes.uid.unwrap_or(inode.uid);
    inode.gid = changes.gid.unwrap_or(inode.gid);
    if stamps::access_of(&inode) != access {
        stamps::access_changed(state, id, &mut inode)?;
    }
    inode.atime = changed(changes.atime, time, inode.atime)?;
    inode.mtime = changed(changes.mtime, time, inode.mtime)?;
    inode.ctime = match changes.ctime {
        Some(stamp) => stamped(state, stamp)?.min(time).max(inode.ctime.plus(TICK)),
        None => state.changed_at(inode.ctime),
    };
    state.put_inode(id, &inode)?;
    Ok(MutationResult::Attributes(inode.attributes(id)))
}

/// Applies `Mutation::ChangeMode`.
pub(super) fn change_mode(
    state: &mut State<'_, '_>,
    id: InodeId,
    set: u32,
    clear: u32,
) -> Result<MutationResult, Fault> {
    let mode = (read::requested_inode(state.view(), id)?.mode | set) & !clear;
    set_attributes(state, id, &AttributeChanges { mode: Some(mode), ..AttributeChanges::default() })
}

fn resize(state: &mut State<'_, '_>, id: InodeId, inode: &mut Inode, size: u64) -> Result<(), Fault> {
    if size > FILE_MAX_BYTES {
        return Err(FsError::FileTooBig.into());
    }
    if size < inode.size {
        file_map::cut(state, id, inode, size)?;
    }
    if size != inode.size {
        inode.size = size;
        inode.data_version.0 += 1;
    }
    Ok(())
}

fn changed(change: Option<TimeChange>, now: Timestamp, old: Timestamp) -> Result<Timestamp, FsError> {
    match change {
        None => Ok(old),
        Some(TimeChange::Now) => Ok(now),
        Some(TimeChange::At(time)) => checked_time(time),
    }
}

/// Validates the time that a client reports for an operation that the client has already performed. The result is
/// capped at the command's time plus `MAX_STAMP_AHEAD`.
pub(super) fn stamped(state: &State<'_, '_>, stamp: Timestamp) -> Result<Timestamp, FsError> {
    Ok(checked_time(stamp)?.min(state.time.plus(MAX_STAMP_AHEAD)))
}

/// Validates a timestamp that was received from the network.
fn checked_time(time: Timestamp) -> Result<Timestamp, FsError> {
    if time.nanos < 1_000_000_000 { Ok(time) } else { Err(FsError::Invalid) }
}
