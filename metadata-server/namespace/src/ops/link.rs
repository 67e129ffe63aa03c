//! Adds a hard link to a file, or gives an unnamed file its first name.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::LINK_MAX;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::MutationResult;

use super::directory::{self, NewEntry};
use super::{conversion, opens, payers, reserved_names};
use crate::fault::Fault;
use crate::keys;
use crate::read;
use crate::records::Orphan;
use crate::state::State;

/// Creates the link. Errors are checked in the same order as in Linux's link(2): first the file, then the new name, and
/// then whether linking is allowed. `cookie` is the position of the entry that is replaced, if there is one.
pub(super) fn link(
    state: &mut State<'_, '_>,
    session: SessionId,
    id: InodeId,
    (parent, name): (InodeId, &Name),
    cookie: Option<u64>,
) -> Result<MutationResult, Fault> {
    name.check()?;
    let mut inode = read::requested_inode(state.view(), id)?;
    read::directory(state.view(), parent)?;
    if read::entry(state.view(), parent, name.as_bytes())?.is_some() {
        return Err(FsError::Exists.into());
    }
    if cookie.is_none() {
        reserved_names::check(state, session, parent, name)?;
    }
    if inode.is_directory() {
        return Err(FsError::NotPermitted.into());
    }
    if inode.links == 0 {
        let orphan = read::plain::<Orphan>(state.view(), &keys::orphan(id))?;
        if !orphan.is_some_and(|orphan| orphan.may_be_named) {
            return Err(FsError::NotFound.into());
        }
        state.delete(keys::orphan(id));
    }
    if inode.links >= LINK_MAX {
        return Err(FsError::TooManyLinks.into());
    }
    payers::name_added(state, id, &mut inode, parent)?;
    inode.links += 1;
    inode.ctime = state.changed_at(inode.ctime);
    state.put_inode(id, &inode)?;
    directory::insert(state, parent, name.as_bytes(), NewEntry { inode: id, kind: inode.kind, cookie })?;
    conversion::queue_for_conversion(state, id, inode.kind)?;
    Ok(MutationResult::Node {
        attributes: inode.attributes(id),
        created: true,
        exclusive: opens::holds(state, session, id)?,
    })
}
