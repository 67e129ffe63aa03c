//! Renames directory entries. The errors of rename(2) are checked in the same order as in Linux.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MutationResult, NewNode, RenameMode};

use super::create::{self, Create};
use super::directory::{self, NewEntry};
use super::unlink::drop_name;
use super::{conversion, names, reserved_names, stamps, usage, xattr};
use crate::ancestry::{self, Search};
use crate::fault::{Fault, corrupt};
use crate::keys;
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Entry, Number};
use crate::state::State;
use crate::storage::{ReadView, StorageError};

/// One side of a rename.
#[derive(Clone, Copy)]
pub(super) struct Place<'m> {
    pub(super) parent: InodeId,
    pub(super) name: &'m Name,
}

pub(super) fn rename(
    state: &mut State<'_, '_>,
    session: SessionId,
    from: Place<'_>,
    to: Place<'_>,
    mode: RenameMode,
    openers: &[SessionId],
) -> Result<MutationResult, Fault> {
    from.name.check()?;
    to.name.check()?;
    read::directory(state.view(), from.parent)?;
    read::directory(state.view(), to.parent)?;
    let source = read::entry(state.view(), from.parent, from.name.as_bytes())?.ok_or(FsError::NotFound)?;
    let target = read::entry(state.view(), to.parent, to.name.as_bytes())?;
    match (mode, &target) {
        (RenameMode::NoReplace | RenameMode::Whiteout { replaces: false, .. }, Some(_)) => {
            return Err(FsError::Exists.into());
        }
        (RenameMode::Exchange, None) => return Err(FsError::NotFound.into()),
        (_, None) => reserved_names::check(state, session, to.parent, to.name)?,
        (_, Some(_)) => {}
    }
    check_ancestry(state.view(), from, to, &source, target.as_ref(), mode)?;
    let exchanged = target.filter(|_| mode == RenameMode::Exchange);
    if from.parent != to.parent {
        names::moved(state)?;
    }
    if from.parent != to.parent && target.is_none_or(|target| target.inode != source.inode) {
        state.record_departure(source.inode, from.parent, Some(to.parent))?;
        if let Some(target) = exchanged {
            state.record_departure(target.inode, to.parent, Some(from.parent))?;
        }
    }
    match target {
        Some(target) if target.inode == source.inode => {}
        Some(target) if mode == RenameMode::Exchange => exchange(state, from, to, &source, &target)?,
        Some(target) => {
            check_replaceable(state.view(), &source, &target)?;
            directory::remove(state, to.parent, to.name.as_bytes(), &target)?;
            // The target name exists both before and after the rename, so that name keeps its position in the listing.
            move_entry(state, from, to, &source, Some(target.cookie))?;
            drop_name(state, (to.parent, to.name), &target, openers)?;
        }
        None => {
            // A file that is renamed within one directory also keeps its position, unless the old name needs it.
            let cookie = (from.parent == to.parent && !mode.keeps_old_name()).then_some(source.cookie);
            move_entry(state, from, to, &source, cookie)?;
        }
    }
    if from.parent != to.parent && (is_directory(&source) || exchanged.as_ref().is_some_and(is_directory)) {
        state.directory_has_moved();
    }
    if let RenameMode::Whiteout { uid, gid, .. } = mode
        && target.is_none_or(|target| target.inode != source.inode)
    {
        let whiteout = Create {
            parent: from.parent,
            name: from.name,
            node: &NewNode::WHITEOUT,
            mode: 0,
            umask: 0,
            uid,
            gid,
            exclusive: true,
            open: None,
            exclusive_lease: false,
            number: None,
            cookie: Some(source.cookie),
        };
        create::create(state, session, &whiteout)?;
    }
    Ok(MutationResult::Done)
}

/// Checks that a directory is neither moved into itself nor replaced by one of its descendants.
fn check_ancestry(
    view: &dyn ReadView,
    from: Place<'_>,
    to: Place<'_>,
    source: &Entry,
    target: Option<&Entry>,
    mode: RenameMode,
) -> Result<(), Fault> {
    if from.parent == to.parent {
        return Ok(());
    }
    if is_directory(source) && lies_within(view, to.parent, source.inode)? {
        return Err(FsError::Invalid.into());
    }
    if let Some(target) = target
        && is_directory(target)
        && lies_within(view, from.parent, target.inode)?
    {
        let error = if mode == RenameMode::Exchange { FsError::Invalid } else { FsError::NotEmpty };
        return Err(error.into());
    }
    Ok(())
}

fn is_directory(entry: &Entry) -> bool {
    entry.kind == cairn_proto::protocol::metadata::NodeKind::Directory
}

/// Returns whether `directory` is in the subtree whose root is `top`. Fails with `Invalid` if `directory` is nested too
/// deeply.
fn lies_within(view: &dyn ReadView, directory: InodeId, top: InodeId) -> Result<bool, Fault> {
    match ancestry::search(view, directory, |at| Ok((at == top).then_some(())))? {
        Search::Found(()) => Ok(true),
        Search::NotFound => Ok(false),
        Search::TooDeep => Err(FsError::Invalid.into()),
    }
}

fn check_replaceable(view: &dyn ReadView, source: &Entry, target: &Entry) -> Result<(), Fault> {
    match (is_directory(source), is_directory(target)) {
        (true, false) => Err(FsError::NotDirectory.into()),
        (false, true) => Err(FsError::IsDirectory.into()),
        (false, false) => Ok(()),
        (true, true) if read::named_inode(view, target.inode)?.size != 0 => Err(FsError::NotEmpty.into()),
        (true, true) => Ok(()),
    }
}

/// Moves an entry to an unused name.
fn move_entry(
    state: &mut State<'_, '_>,
    from: Place<'_>,
    to: Place<'_>,
    entry: &Entry,
    cookie: Option<u64>,
) -> Result<(), Fault> {
    directory::remove(state, from.parent, from.name.as_bytes(), entry)?;
    let new = NewEntry { inode: entry.inode, kind: entry.kind, cookie };
    directory::insert(state, to.parent, to.name.as_bytes(), new)?;
    Ok(update_moved_inode(state, entry, from.parent, to.parent)?)
}

/// Swaps the inodes that two names refer to. Each name keeps its position in its listing.
fn exchange(
    state: &mut State<'_, '_>,
    from: Place<'_>,
    to: Place<'_>,
    source: &Entry,
    target: &Entry,
) -> Result<(), Fault> {
    directory::remove(state, from.parent, from.name.as_bytes(), source)?;
    directory::remove(state, to.parent, to.name.as_bytes(), target)?;
    let to_source = NewEntry { inode: target.inode, kind: target.kind, cookie: Some(source.cookie) };
    directory::insert(state, from.parent, from.name.as_bytes(), to_source)?;
    let to_target = NewEntry { inode: source.inode, kind: source.kind, cookie: Some(target.cookie) };
    directory::insert(state, to.parent, to.name.as_bytes(), to_target)?;
    update_moved_inode(state, source, from.parent, to.parent)?;
    Ok(update_moved_inode(state, target, to.parent, from.parent)?)
}

/// Updates the ctime of a moved inode. For a directory, also updates the recorded parent and the time of the rename.
fn update_moved_inode(
    state: &mut State<'_, '_>,
    entry: &Entry,
    old_parent: InodeId,
    new_parent: InodeId,
) -> Result<(), StorageError> {
    let mut inode = read::named_inode(state.view(), entry.inode)?;
    inode.ctime = state.changed_at(inode.ctime);
    if inode.is_directory() {
        if inode.parent != old_parent {
            return Err(corrupt(format!(
                "the recorded parent of directory {} is not the directory that contains it",
                entry.inode
            )));
        }
        inode.parent = new_parent;
        if new_parent != old_parent {
            stamps::moved(state, &mut inode, old_parent)?;
        }
        state.forget_exclusions();
        if state.follows(Rule::RenameTimes)? {
            state.put(keys::rename_time(entry.inode), &Number(inode.ctime.seconds as u64));
        }
        xattr::end_implicit_label(state, entry.inode, &mut inode)?;
    }
    usage::moved(state, entry.inode, &mut inode, (old_parent, new_parent))?;
    state.put_inode(entry.inode, &inode)?;
    conversion::moved(state, entry, old_parent, new_parent)
}
