//! What certificates may do, whose sessions are, and where inodes lie. Reads only.

use std::ops::ControlFlow;

use cairn_common::clock::Timestamp;
use cairn_common::identity::Revocation;
use cairn_common::ids::{InodeId, SessionId};
use cairn_common::posix_acl::{AclKind, AclTag, PosixAcl};
use cairn_common::protocol::access::Grant;

use super::fault::corrupt;
use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Entry, Granted, Indexed, Inode, Opaque, Open, OrderedEntry, RevokedCertificates};
use crate::storage::{ReadView, StorageError};

/// Directories above one another that are climbed; what lies deeper lies in no granted folder.
pub(super) const MAX_DEPTH: usize = 65_536;

/// Read, write, and search or execute.
pub const READ: u8 = 4;
/// See [`READ`].
pub const WRITE: u8 = 2;
/// See [`READ`].
pub const SEARCH: u8 = 1;

/// Revoked certificates, and when that was said.
pub fn revocations(view: &dyn ReadView) -> Result<Vec<(Revocation, Timestamp)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Revoked, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        let role = fields.role()?;
        let RevokedCertificates { valid_from_s, at } = records::decode(value)?;
        all.push((Revocation { role, name: text(fields.rest())?, valid_from_s }, at));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Counts up with each revocation, and from feature level 6 on with each change of a key or a grant.
pub fn revocation_count(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::Revocations, 0)
}

/// What certificates were granted, by name, and when; None: nothing.
pub fn grants(view: &dyn ReadView) -> Result<Vec<(String, Option<Grant>, Timestamp)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Granted, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let Granted { grant, at } = records::decode(value)?;
        all.push((text(KeyFields::of(key).rest())?, grant, at));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// What a certificate opens: everything, if nothing was said of it.
pub fn grant_of(view: &dyn ReadView, certificate: &str) -> Result<Option<Grant>, StorageError> {
    let granted = read::plain::<Granted>(view, &keys::granted(certificate))?;
    Ok(granted.map_or(Some(Grant::ALL), |granted| granted.grant))
}

/// The certificate that has opened a session; None: that was not recorded, or the session is gone.
pub fn session_owner(view: &dyn ReadView, session: SessionId) -> Result<Option<String>, StorageError> {
    let owner = read::plain::<Opaque>(view, &keys::session_owner(session))?;
    owner.map(|Opaque(name)| text(&name)).transpose()
}

fn text(bytes: &[u8]) -> Result<String, StorageError> {
    String::from_utf8(bytes.to_vec()).map_err(|error| corrupt(format!("the name of a certificate: {error}")))
}

/// Whether `Action::IndexNames` has nothing to do any more.
pub fn names_are_indexed(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(read::plain::<Indexed>(view, &keys::indexed())?.is_none())
}

/// Counts up whenever something that stays may lie elsewhere.
pub fn moves(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::Moves, 0)
}

/// Whether an inode is a folder or has a name in it or below. `is_known` may say it of directories that were looked at
/// before.
pub fn lies_within(
    view: &dyn ReadView,
    inode: InodeId,
    folder: InodeId,
    is_known: &dyn Fn(InodeId) -> bool,
) -> Result<bool, StorageError> {
    if folder == InodeId::ROOT || inode == folder {
        return Ok(true);
    }
    match read::inode(view, inode)? {
        None => Ok(false),
        Some(directory) if directory.is_directory() => climbs_to(view, directory.parent, folder, is_known),
        Some(_) => {
            for (parent, _) in names_of(view, inode, usize::MAX)? {
                if climbs_to(view, parent, folder, is_known)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
    }
}

fn climbs_to(
    view: &dyn ReadView,
    from: InodeId,
    folder: InodeId,
    is_known: &dyn Fn(InodeId) -> bool,
) -> Result<bool, StorageError> {
    let mut at = from;
    for _ in 0..MAX_DEPTH {
        if at == folder || is_known(at) {
            return Ok(true);
        }
        if at == InodeId::ROOT {
            return Ok(false);
        }
        at = read::named_inode(view, at)?.parent;
    }
    Ok(false)
}

/// The first names of an inode: directory and place in it.
pub(super) fn names_of(view: &dyn ReadView, inode: InodeId, most: usize) -> Result<Vec<(InodeId, u64)>, StorageError> {
    let mut names = Vec::new();
    read::scan(view, keys::names_of(inode), Direction::Forward, &mut |key, _| {
        let mut fields = KeyFields::of(key);
        fields.u64()?;
        names.push((InodeId(fields.u64()?), fields.u64()?));
        fields.end()?;
        Ok(if names.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(names)
}

/// A path of an inode from the root, bytes between slashes; empty for the root. None: it has no name, or names are not
/// recorded yet.
pub fn path_of(view: &dyn ReadView, inode: InodeId) -> Result<Option<Vec<u8>>, StorageError> {
    let (mut names, mut at) = (Vec::new(), inode);
    while at != InodeId::ROOT {
        let Some((parent, cookie)) = names_of(view, at, 1)?.into_iter().next() else { return Ok(None) };
        let entry = read::latest::<OrderedEntry>(view, &keys::entry_order(parent, cookie))?;
        let (_, entry) = entry.ok_or_else(|| corrupt(format!("inode {at} has a name that is gone")))?;
        names.push(entry.name);
        at = parent;
        if names.len() == MAX_DEPTH {
            return Ok(None);
        }
    }
    Ok(Some(names.into_iter().rev().flat_map(|name| [b"/", &name[..]].concat()).collect()))
}

/// Whether a session has a file open.
pub fn has_open(view: &dyn ReadView, session: SessionId, inode: InodeId) -> Result<bool, StorageError> {
    Ok(read::plain::<Open>(view, &keys::open(inode, session))?.is_some())
}

/// Whether somebody for whom a mount speaks may do this ([`READ`], [`WRITE`], [`SEARCH`]) with an inode.
pub fn permits(view: &dyn ReadView, grant: &Grant, inode: InodeId, wanted: u8) -> Result<bool, StorageError> {
    if grant.has_root() {
        return Ok(true);
    }
    let Some(record) = read::inode(view, inode)? else { return Ok(true) };
    Ok(grant.speaks_for(record.uid) || granted_bits(view, grant, inode, &record)? & wanted == wanted)
}

/// What those who are not the owner may do, all together.
fn granted_bits(view: &dyn ReadView, grant: &Grant, id: InodeId, inode: &Inode) -> Result<u8, StorageError> {
    let bits = |shift: u32| (inode.mode >> shift & 7) as u8;
    let other = bits(0);
    if !inode.access_acl {
        return Ok(if grant.speaks_for(inode.gid) { bits(3) | other } else { other });
    }
    let value = read::latest::<Opaque>(view, &keys::xattr(id, AclKind::Access.xattr_name().as_bytes()))?;
    let acl = value.and_then(|(_, Opaque(value))| PosixAcl::from_xattr(&value).ok().flatten());
    let acl = acl.ok_or_else(|| corrupt(format!("inode {id} has an access control list that is gone")))?;
    // The mode shows the mask as the group's bits.
    let named = acl.entries().iter().filter(|entry| match entry.tag {
        AclTag::User(user) => grant.speaks_for(user),
        AclTag::Group(group) => grant.speaks_for(group),
        AclTag::GroupObj => grant.speaks_for(inode.gid),
        AclTag::UserObj | AclTag::Mask | AclTag::Other => false,
    });
    Ok(named.fold(other, |all, entry| all | entry.permissions & bits(3)))
}

/// Whether a mount speaks for the owner of an inode, as changes of rights demand.
pub fn owns(view: &dyn ReadView, grant: &Grant, inode: InodeId) -> Result<bool, StorageError> {
    if grant.has_root() {
        return Ok(true);
    }
    Ok(read::inode(view, inode)?.is_none_or(|record| grant.speaks_for(record.uid)))
}

/// Whether a mount may take a name away: where a directory is sticky only who owns it or what is named.
pub fn may_remove(view: &dyn ReadView, grant: &Grant, parent: InodeId, name: &[u8]) -> Result<bool, StorageError> {
    if !permits(view, grant, parent, WRITE | SEARCH)? {
        return Ok(false);
    }
    let is_sticky = read::inode(view, parent)?.is_some_and(|directory| directory.mode & 0o1000 != 0);
    if grant.has_root() || !is_sticky || owns(view, grant, parent)? {
        return Ok(true);
    }
    match read::entry(view, parent, name)? {
        Some(Entry { inode, .. }) => owns(view, grant, inode),
        None => Ok(true),
    }
}
