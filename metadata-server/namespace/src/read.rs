//! Reads and decodes records. The same functions read a snapshot, because a snapshot is just another view.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::{CommitSequence, InodeId, SessionId};
use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::protocol::publication::{LABEL_XATTR, current_label};

use super::fault::{Fault, corrupt};
use super::keys::{self, Counter};
use super::records::{self, Entry, Inode, Number, Opaque, Record, Session, Versioned};
use crate::storage::{ReadView, StorageError};

/// Returns a versioned record, and the commit sequence of the command that wrote it.
pub(crate) fn latest<R: Versioned>(
    view: &dyn ReadView,
    key: &[u8],
) -> Result<Option<(CommitSequence, R)>, StorageError> {
    view.get(key)?.map(|value| records::decode_versioned(&value)).transpose()
}

/// Returns a value without decoding it.
pub(crate) fn raw(view: &dyn ReadView, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
    view.get(key)
}

/// Returns an unversioned record.
pub(crate) fn plain<R: Record>(view: &dyn ReadView, key: &[u8]) -> Result<Option<R>, StorageError> {
    view.get(key)?.map(|value| records::decode(&value)).transpose()
}

/// Returns the value of a counter, or `initial` if it has never been written.
pub(crate) fn counter(view: &dyn ReadView, counter: Counter, initial: u64) -> Result<u64, StorageError> {
    Ok(plain::<Number>(view, &keys::counter(counter))?.map_or(initial, |number| number.0))
}

/// Returns an inode, if it exists.
pub(crate) fn inode(view: &dyn ReadView, inode: InodeId) -> Result<Option<Inode>, StorageError> {
    Ok(latest(view, &keys::inode(inode))?.map(|(_, inode)| inode))
}

/// Returns an inode that a directory entry or another record references. If the inode is missing, the state is corrupt.
pub(crate) fn named_inode(view: &dyn ReadView, id: InodeId) -> Result<Inode, StorageError> {
    inode(view, id)?.ok_or_else(|| corrupt(format!("inode {id} is referenced but does not exist")))
}

/// Returns an inode that a request specifies. Fails with `Stale` if the inode no longer exists.
pub(crate) fn requested_inode(view: &dyn ReadView, id: InodeId) -> Result<Inode, Fault> {
    Ok(inode(view, id)?.ok_or(FsError::Stale)?)
}

/// Returns a directory that a request specifies. Fails with `NotFound` or `NotDirectory`.
pub(crate) fn directory(view: &dyn ReadView, id: InodeId) -> Result<Inode, Fault> {
    let inode = inode(view, id)?.ok_or(FsError::NotFound)?;
    if inode.is_directory() { Ok(inode) } else { Err(FsError::NotDirectory.into()) }
}

/// Returns a regular file that a request specifies. Fails with `Stale`, `IsDirectory` or `Invalid`.
pub(crate) fn file(view: &dyn ReadView, id: InodeId) -> Result<Inode, Fault> {
    regular(requested_inode(view, id)?)
}

/// Returns the inode if it is a regular file. Otherwise fails with `IsDirectory` or `Invalid`.
pub(crate) fn regular(inode: Inode) -> Result<Inode, Fault> {
    if inode.is_file() {
        Ok(inode)
    } else if inode.is_directory() {
        Err(FsError::IsDirectory.into())
    } else {
        Err(FsError::Invalid.into())
    }
}

/// Returns the session that holds the exclusive lease on an inode.
pub(crate) fn exclusive_holder(view: &dyn ReadView, id: InodeId) -> Result<Option<SessionId>, StorageError> {
    Ok(plain::<Number>(view, &keys::exclusive(id))?.map(|session| SessionId(session.0)))
}

/// Returns the sessions that have a claim on an inode.
pub(crate) fn claimants(view: &dyn ReadView, id: InodeId) -> Result<Vec<SessionId>, StorageError> {
    Ok(plain::<records::Claimants>(view, &keys::claimants(id))?.unwrap_or_default().0)
}

/// Returns the claims of all sessions but one on an inode.
pub(crate) fn claims_of_others(
    view: &dyn ReadView,
    session: Option<SessionId>,
    id: InodeId,
) -> Result<Vec<(SessionId, records::Claim)>, StorageError> {
    let mut found = Vec::new();
    for other in claimants(view, id)?.into_iter().filter(|other| Some(*other) != session) {
        found.extend(plain(view, &keys::claim(other, id))?.map(|claim| (other, claim)));
    }
    Ok(found)
}

/// Returns the directory entry for a name, if it exists.
pub(crate) fn entry(view: &dyn ReadView, parent: InodeId, name: &[u8]) -> Result<Option<Entry>, StorageError> {
    Ok(latest(view, &keys::entry(parent, name))?.map(|(_, entry)| entry))
}

/// The direction of a scan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Reverse,
}

/// A visitor that receives a key and its value, and returns whether the scan should continue.
pub(crate) type Visitor<'v> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StorageError> + 'v;

/// Visits a range until the visitor returns `Break` or an error.
pub(crate) fn scan(
    view: &dyn ReadView,
    (from, to): (Vec<u8>, Vec<u8>),
    direction: Direction,
    visit: &mut Visitor<'_>,
) -> Result<(), StorageError> {
    let mut failure = None;
    let mut visit = |key: &[u8], value: &[u8]| match visit(key, value) {
        Ok(flow) => flow,
        Err(error) => {
            failure = Some(error);
            ControlFlow::Break(())
        }
    };
    match direction {
        Direction::Forward => view.scan(&from, &to, &mut visit)?,
        Direction::Reverse => view.scan_reverse(&from, &to, &mut visit)?,
    }
    failure.map_or(Ok(()), Err)
}

/// Returns whether a range contains any key.
pub(crate) fn any(view: &dyn ReadView, range: (Vec<u8>, Vec<u8>)) -> Result<bool, StorageError> {
    let mut found = false;
    scan(view, range, Direction::Forward, &mut |_, _| {
        found = true;
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Returns all keys in a range. Use this only for ranges that are known to be short.
pub(crate) fn keys_of(view: &dyn ReadView, range: (Vec<u8>, Vec<u8>)) -> Result<Vec<Vec<u8>>, StorageError> {
    let mut found = Vec::new();
    scan(view, range, Direction::Forward, &mut |key, _| {
        found.push(key.to_vec());
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Returns the label of an inode, which is empty if the inode has none.
pub(crate) fn label(view: &dyn ReadView, attributes: &Attributes) -> Result<Bytes, StorageError> {
    if !attributes.xattrs.others {
        return Ok(Bytes::new());
    }
    let stored = latest::<Opaque>(view, &keys::xattr(attributes.inode, LABEL_XATTR))?;
    Ok(stored.map(|(_, Opaque(stored))| current_label(attributes, &stored)).unwrap_or_default())
}

/// Returns the flags of an inode. An inode that does not exist has none.
pub(crate) fn flags(view: &dyn ReadView, id: InodeId) -> Result<InodeFlags, StorageError> {
    if inode(view, id)?.is_none_or(|inode| inode.xattr_list_bytes == 0) {
        return Ok(InodeFlags::default());
    }
    let stored = latest::<Opaque>(view, &keys::xattr(id, FLAGS_XATTR))?;
    Ok(stored.map(|(_, Opaque(letters))| InodeFlags::of(&letters)).unwrap_or_default())
}

/// Returns a session, unless it has ended or must be resumed.
pub(crate) fn served_session(view: &dyn ReadView, session: SessionId) -> Result<Option<Session>, StorageError> {
    Ok(plain::<Session>(view, &keys::session(session))?.filter(|record| !record.must_resume))
}

/// Returns whether a session exists, and its client may still rely on its locks.
pub(crate) fn is_served(view: &dyn ReadView, session: SessionId) -> Result<bool, StorageError> {
    Ok(served_session(view, session)?.is_some())
}
