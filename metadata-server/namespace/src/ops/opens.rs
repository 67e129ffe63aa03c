//! Open files. A session's opens are counted by mode, and each open is matched by one release. An unlinked file exists
//! as long as any session has it open, and is deleted on the last release.

use std::ops::ControlFlow;

use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, OpenMode};
use cairn_proto::tunables::tunables;

use super::claims::{self, Purpose};
use super::usage;
use crate::fault::{Fault, corrupt};
use crate::file_map;
use crate::keys;
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Inode, Marker, Number, Open, Orphan, Session};
use crate::removal;
use crate::state::State;
use crate::storage::{ReadView, StorageError};

pub(super) fn open(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    mode: OpenMode,
    exclusive_lease: bool,
) -> Result<MutationResult, Fault> {
    let inode = read::file(state.view(), id)?;
    let exclusive = register(state, session, id, mode, exclusive_lease)?;
    opened(state, id, &inode, exclusive)
}

fn opened(state: &mut State<'_, '_>, id: InodeId, inode: &Inode, exclusive: bool) -> Result<MutationResult, Fault> {
    state.affected.returned.insert(id);
    let extents = few_extents(state.view(), id, inode)?;
    Ok(MutationResult::Opened { attributes: inode.attributes(id), exclusive, extents })
}

/// Acquires the exclusive lease on a directory, or on a file that the session has open for writing.
pub(super) fn acquire_exclusive(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    purpose: Purpose,
) -> Result<MutationResult, Fault> {
    let inode = read::requested_inode(state.view(), id)?;
    if inode.is_directory() && state.follows(Rule::OperationLog)? {
        let exclusive = lease_unopened(state, session, id)?;
        return opened(state, id, &inode, exclusive);
    }
    let inode = read::regular(inode)?;
    let open = read::plain::<Open>(state.view(), &keys::open(id, session))?;
    if open.is_none_or(|open| open.writers == 0) {
        return Err(FsError::Stale.into());
    }
    take_exclusive(state, session, id, purpose)?;
    let exclusive = holds(state, session, id)?;
    opened(state, id, &inode, exclusive)
}

/// Acquires exclusive leases for a session that is about to perform namespace operations locally. Skips inodes that
/// another session holds, and files that are open or have more than one link.
pub(super) fn lease_in_advance(
    state: &mut State<'_, '_>,
    session: SessionId,
    inodes: &[InodeId],
) -> Result<MutationResult, Fault> {
    if inodes.len() > tunables().operations_per_batch {
        return Err(FsError::Invalid.into());
    }
    let mut held = Vec::new();
    for id in inodes {
        let Some(inode) = read::inode(state.view(), *id)? else { continue };
        let is_free = read::exclusive_holder(state.view(), *id)?.is_none_or(|holder| holder == session);
        let has_one_name = || Ok::<_, StorageError>(inode.links == 1 && !is_open(state.view(), *id)?);
        if is_free && (inode.is_directory() || has_one_name()?) && lease_unopened(state, session, *id)? {
            held.push(*id);
        }
    }
    Ok(MutationResult::Leased { inodes: held })
}

/// Acquires the exclusive lease on an inode that is not open. The lease lasts until it is released or the session ends.
/// Returns whether the session now holds the lease.
pub(super) fn lease_unopened(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<bool, Fault> {
    if !state.follows(Rule::OperationLog)? {
        return Ok(false);
    }
    take_exclusive(state, session, id, Purpose::Speed)?;
    let holds = holds(state, session, id)?;
    if holds {
        state.put(keys::session_open(session, id), &Marker);
    }
    Ok(holds)
}

/// Releases exclusive leases. Inodes that the session does not hold are ignored.
pub(super) fn release_exclusive(
    state: &mut State<'_, '_>,
    session: SessionId,
    inodes: &[InodeId],
) -> Result<MutationResult, Fault> {
    for id in inodes {
        drop_exclusive(state, session, *id)?;
    }
    Ok(MutationResult::Done)
}

/// Takes the exclusive lease if no other session can hold a lease on the inode. This is the case if the inode is new,
/// or has a mutation fence (the leader has then recalled all other leases). If a file's lease keeps moving between
/// clients, the leader deliberately omits the fence, so that this function does not take the lease. A full quota, the
/// flags of the inode and the claim of another session also prevent the lease.
fn take_exclusive(state: &mut State<'_, '_>, session: SessionId, id: InodeId, purpose: Purpose) -> Result<(), Fault> {
    match read::exclusive_holder(state.view(), id)? {
        Some(holder) if holder == session => {}
        Some(_) => return Err(Fault::OutsideFence(vec![id])),
        None if state.affected.may_take(id)
            && !read::flags(state.view(), id)?.any()
            && !usage::forbids_lease(state, id)? =>
        {
            let is_admitted = state.affected.created.contains(&id) || claims::admit_lease(state, session, id, purpose)?;
            if is_admitted {
                state.put(keys::exclusive(id), &Number(session.0));
            }
        }
        None => {}
    }
    Ok(())
}

pub(super) fn drop_exclusive(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    if read::exclusive_holder(state.view(), id)? == Some(session) {
        state.delete(keys::exclusive(id));
        // The session's index lists the inodes that the session has open or holds exclusively. The lease is now
        // released, so the inode stays in the index only if the session has the inode open.
        if read::plain::<Open>(state.view(), &keys::open(id, session))?.is_none() {
            state.delete(keys::session_open(session, id));
        }
    }
    Ok(())
}

/// Replaces the session's exclusive leases on these inodes with claims.
pub(crate) fn revoke(state: &mut State<'_, '_>, session: SessionId, inodes: &[InodeId]) -> Result<(), StorageError> {
    for id in inodes {
        if read::exclusive_holder(state.view(), *id)? == Some(session) {
            claims::add(state, session, *id)?;
            drop_exclusive(state, session, *id)?;
        }
    }
    Ok(())
}

/// Returns whether the session holds the file exclusively.
pub(super) fn holds(state: &State<'_, '_>, session: SessionId, id: InodeId) -> Result<bool, Fault> {
    Ok(read::exclusive_holder(state.view(), id)? == Some(session))
}

/// Increments the session's open count for a file. If the file is opened for writing and `exclusive_lease` is true,
/// also takes the exclusive lease. Returns whether the session now holds the exclusive lease.
fn register(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    mode: OpenMode,
    exclusive_lease: bool,
) -> Result<bool, Fault> {
    if !add(state, session, id, mode)? {
        return Err(FsError::NoSpace.into());
    }
    if exclusive_lease && mode == OpenMode::Write {
        take_exclusive(state, session, id, Purpose::Speed)?;
    }
    holds(state, session, id)
}

/// Does the same as `register` for a newly created file, which no session has opened or leased yet.
pub(super) fn register_made(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    mode: OpenMode,
    exclusive_lease: bool,
) -> Result<bool, StorageError> {
    let is_writer = mode == OpenMode::Write;
    state.put_new(keys::open(id, session), &Open { readers: u32::from(!is_writer), writers: u32::from(is_writer) });
    state.put_new(keys::session_open(session, id), &Marker);
    let holds = exclusive_lease && is_writer && !usage::forbids_lease(state, id)?;
    if holds {
        state.put_new(keys::exclusive(id), &Number(session.0));
    }
    Ok(holds)
}

/// Registers sessions as readers of a file that is losing its last link. Skips sessions that are already readers or
/// have ended.
pub(super) fn keep(state: &mut State<'_, '_>, id: InodeId, openers: &[SessionId]) -> Result<(), StorageError> {
    // If one batch creates and removes a file, only the session that sent the batch can have the file open.
    let openers = if state.affected.created.contains(&id) { &[] } else { openers };
    for session in openers {
        let open = read::plain::<Open>(state.view(), &keys::open(id, *session))?;
        let is_reader = open.is_some_and(|open| open.readers > 0);
        if !is_reader && read::plain::<Session>(state.view(), &keys::session(*session))?.is_some() {
            add(state, *session, id, OpenMode::Read)?;
        }
    }
    Ok(())
}

/// Returns all extents of a file, or `None` if the file has too many extents or too much inline data.
fn few_extents(view: &dyn ReadView, id: InodeId, inode: &Inode) -> Result<Option<Vec<Extent>>, StorageError> {
    let (mut extents, mut inline, mut fits) = (Vec::new(), 0, true);
    file_map::visit(view, id, inode, (0, u64::MAX), &mut |extent| {
        if let ExtentContent::Inline(bytes) = &extent.content {
            inline += bytes.len();
        }
        if extents.len() == tunables().opened_extents || inline > tunables().inline_bytes {
            fits = false;
            return ControlFlow::Break(());
        }
        extents.push(extent);
        ControlFlow::Continue(())
    })?;
    Ok(fits.then_some(extents))
}

/// Increments the session's open count for a file. Returns false if the count would overflow.
fn add(state: &mut State<'_, '_>, session: SessionId, id: InodeId, mode: OpenMode) -> Result<bool, StorageError> {
    let key = keys::open(id, session);
    let mut open = read::plain::<Open>(state.view(), &key)?.unwrap_or_default();
    let count = match mode {
        OpenMode::Read => &mut open.readers,
        OpenMode::Write => &mut open.writers,
    };
    let Some(more) = count.checked_add(1) else { return Ok(false) };
    *count = more;
    state.put(key, &open);
    state.put(keys::session_open(session, id), &Marker);
    Ok(true)
}

/// Decrements the session's open counts for files that were closed. Files that are not registered as open are ignored.
pub(super) fn release(
    state: &mut State<'_, '_>,
    session: SessionId,
    opens: &[(InodeId, OpenMode)],
) -> Result<MutationResult, Fault> {
    for (id, mode) in opens {
        let key = keys::open(*id, session);
        let Some(mut open) = read::plain::<Open>(state.view(), &key)? else { continue };
        let count = match mode {
            OpenMode::Read => &mut open.readers,
            OpenMode::Write => &mut open.writers,
        };
        *count = count.saturating_sub(1);
        if open.writers == 0 && *mode == OpenMode::Write {
            drop_exclusive(state, session, *id)?;
        }
        if open == Open::default() {
            close(state, session, *id)?;
        } else {
            state.put(key, &open);
        }
    }
    Ok(MutationResult::Done)
}

/// Records that the session no longer has a file open. Deletes the file if it is unlinked and no other session has it
/// open.
pub(super) fn close(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<(), StorageError> {
    drop_exclusive(state, session, id)?;
    state.delete(keys::open(id, session));
    state.delete(keys::session_open(session, id));
    let orphan = keys::orphan(id);
    if read::plain::<Orphan>(state.view(), &orphan)?.is_none() || is_open(state.view(), id)? {
        return Ok(());
    }
    state.delete(orphan);
    let inode = read::named_inode(state.view(), id)?;
    if inode.links != 0 {
        return Err(corrupt(format!("orphan {id} has {} links", inode.links)));
    }
    if state.follows(Rule::Claims)? {
        state.affected.closed_orphans.insert(id);
    }
    removal::remove_inode(state, id, inode).map(drop)
}

/// Returns whether any session has the file open.
pub(super) fn is_open(view: &dyn ReadView, id: InodeId) -> Result<bool, StorageError> {
    read::any(view, keys::opens(id))
}
