//! Read-only queries for authorization: what certificates may do, and which certificate owns a session.

use std::ops::ControlFlow;

use cairn_proto::clock::Timestamp;
use cairn_proto::grant_rules::InodeFacts;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::Stamp;
use cairn_proto::protocol::revocation::Revocation;

use super::fault::corrupt;
use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Granted, Opaque, Open, RevokedCertificates, Slot};
use crate::storage::{ReadView, StorageError};

/// Returns the certificate revocations, each with the time at which it was recorded.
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

/// Returns a counter that increases with each revocation and, from feature level 6, with each change of a key or grant.
pub fn revocation_count(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::Revocations, 0)
}

/// Returns the recorded grants with their certificate names and times. A grant of `None` authorizes nothing.
pub fn grants(view: &dyn ReadView) -> Result<Vec<(String, Option<Grant>, Timestamp)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Granted, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let Granted { grant, at, .. } = records::decode(value)?;
        all.push((text(KeyFields::of(key).rest())?, grant, at));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns the grant of a certificate. A certificate without a recorded grant is authorized for everything.
pub fn grant_of(view: &dyn ReadView, certificate: &str) -> Result<Option<Grant>, StorageError> {
    let granted = read::plain::<Granted>(view, &keys::granted(certificate))?;
    Ok(granted.map_or(Some(Grant::ALL), |granted| granted.grant))
}

/// Returns whether a session that was opened under `old` can continue under `new`. A client learns its grant only once,
/// and leaves just the decisions about further users to the leader.
pub fn is_extension(old: Option<Grant>, new: &Grant) -> bool {
    let outline = |grant: &Grant| (grant.folder, grant.read_only, grant.has_root());
    old.is_some_and(|old| outline(&old) == outline(new) && new.users.0 <= old.users.0 && old.users.1 <= new.users.1)
}

/// Returns the granted directory of a certificate that is a manager.
pub fn managed_directory(view: &dyn ReadView, certificate: &str) -> Result<Option<InodeId>, StorageError> {
    let granted = read::plain::<Granted>(view, &keys::granted(certificate))?;
    Ok(granted.filter(|granted| granted.is_manager).and_then(|granted| granted.grant).map(|grant| grant.folder))
}

/// Returns the names of the certificates that are managers.
pub fn managers(view: &dyn ReadView) -> Result<Vec<String>, StorageError> {
    let mut managers = Vec::new();
    for (certificate, ..) in grants(view)? {
        managers.extend(managed_directory(view, &certificate)?.map(|_| certificate));
    }
    Ok(managers)
}

/// Returns the grant of a certificate that is a gateway.
pub fn gateway_grant(view: &dyn ReadView, certificate: &str) -> Result<Option<Grant>, StorageError> {
    let granted = read::plain::<Granted>(view, &keys::granted(certificate))?;
    Ok(granted.filter(|granted| granted.is_gateway).and_then(|granted| granted.grant))
}

/// Returns the name of the certificate that opened a session, or `None` if the name was not recorded or the session has
/// ended.
pub fn session_owner(view: &dyn ReadView, session: SessionId) -> Result<Option<String>, StorageError> {
    let owner = read::plain::<Opaque>(view, &keys::session_owner(session))?;
    owner.map(|Opaque(name)| text(&name)).transpose()
}

/// Returns the sessions that a certificate has opened, including those that have expired but can be resumed.
pub fn sessions_of(view: &dyn ReadView, certificate: &str) -> Result<Vec<SessionId>, StorageError> {
    let mut sessions = Vec::new();
    read::scan(view, keys::table_range(Table::SessionOwner, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let Opaque(owner) = records::decode(value)?;
        if owner == certificate.as_bytes() {
            sessions.push(SessionId(KeyFields::of(key).u64()?));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(sessions)
}

pub(super) fn text(bytes: &[u8]) -> Result<String, StorageError> {
    String::from_utf8(bytes.to_vec()).map_err(|error| corrupt(format!("invalid name: {error}")))
}

/// Returns the properties of an inode that are needed to check a grant, except for the inode's location in the
/// directory tree. Returns `None` if the inode does not exist.
pub fn facts(view: &dyn ReadView, session: SessionId, id: InodeId) -> Result<Option<InodeFacts>, StorageError> {
    let Some(inode) = read::inode(view, id)? else { return Ok(None) };
    let mut facts = InodeFacts::of(inode.attributes(id));
    if inode.access_acl {
        let value = read::latest::<Opaque>(view, &keys::xattr(id, AclKind::Access.xattr_name().as_bytes()))?;
        let acl = value.and_then(|(_, Opaque(value))| PosixAcl::from_xattr(&value).ok().flatten());
        facts.acl = Some(acl.ok_or_else(|| corrupt(format!("the access control list of inode {id} is missing")))?);
    }
    if inode.is_file() {
        let open = read::plain::<Open>(view, &keys::open(id, session))?.unwrap_or_default();
        (facts.is_open_to_read, facts.is_open_to_write) = (open.readers > 0, open.writers > 0);
    }
    Ok(Some(facts))
}

/// Returns the inode that a name in a directory refers to.
pub fn named_by(view: &dyn ReadView, parent: InodeId, name: &Name) -> Result<Option<InodeId>, StorageError> {
    Ok(read::entry(view, parent, name.as_bytes())?.map(|entry| entry.inode))
}

/// Returns the largest inode number that was used or reserved.
pub fn last_inode(view: &dyn ReadView) -> Result<InodeId, StorageError> {
    read::counter(view, Counter::LastInode, InodeId::ROOT.0).map(InodeId)
}

/// Returns the ID of the newest session, which may have ended.
pub fn last_session(view: &dyn ReadView) -> Result<SessionId, StorageError> {
    read::counter(view, Counter::LastSession, 0).map(SessionId)
}

/// Returns whether the mutation with this stamp has already been applied. This is the case if the session's request
/// slot, which stores the last result, has the same sequence number as the stamp.
pub fn was_applied(view: &dyn ReadView, stamp: &Stamp) -> Result<bool, StorageError> {
    let slot = read::plain::<Slot>(view, &keys::slot(stamp.session, stamp.slot))?;
    Ok(slot.is_some_and(|slot| slot.sequence == stamp.sequence))
}
