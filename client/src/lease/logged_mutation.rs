//! Applies delegated mutations, which the client performs locally. The client may perform a mutation locally if it
//! holds the delegations of the affected directories and no other client can know about the affected inodes. The result
//! equals what the metadata servers' state machine later computes for the mutation, because the client and the state
//! machine both use [`cairn_proto::name_rules`]. Any mutation that is not certain to succeed is left to the cluster.

use std::collections::BTreeMap;

use crate::cluster::LeaseTime;
use bytes::Bytes;
use cairn_proto::charge;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::limits::{LINK_MAX, XATTR_VALUE_MAX_BYTES};
use cairn_proto::mode::{SETGID, SETUID};
use cairn_proto::name::Name;
use cairn_proto::name_rules;
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::metadata::{
    AttributeChanges, Attributes, ChangeEffects, Mutation, MutationResult, NewNode, NodeKind, OpenMode, RenameMode,
    TakenFor, XattrPresence,
};

use super::cached_inode::KnownName;
use super::delegations::DelegatedInodes;
use super::lease_cache::LeaseCache;
use super::local_mutation::{MutationScope, NameEffect, NamesBefore};

/// Returns the most bytes that moving a file can add to a quota, or `None` if the client does not know that.
pub fn moved_bytes(file: &Attributes) -> Option<u64> {
    let acl = charge::of_xattr(AclKind::Access.xattr_name().as_bytes(), XATTR_VALUE_MAX_BYTES);
    let bytes = charge::of_data(file.allocated).saturating_add(charge::of_target(file.kind, file.size));
    (!file.xattrs.others).then(|| bytes.saturating_add(if file.xattrs.access_acl { acl } else { 0 }))
}

/// A file that applications are using. The state of such a file is more recent than the lease cache.
#[derive(Clone, Copy, Debug)]
pub struct InUse {
    /// The attributes that the cluster will have once it has stored all logged operations.
    pub attributes: Attributes,
    /// Whether the cluster knows that the file is open, or will learn that from the operation log.
    pub is_registered: bool,
}

/// The context that a delegated mutation needs.
#[derive(Debug)]
pub struct Circumstances<'c> {
    /// The time of the mutation.
    pub now: Timestamp,
    /// The current validity of the leases.
    pub leases: &'c LeaseTime,
    /// The next reserved inode number.
    pub number: Option<InodeId>,
    /// The files in use that the mutation may affect.
    pub in_use: &'c [InUse],
    /// The directories that the mutation's file names refer to in the kernel's cache.
    pub expected: &'c [TakenFor],
    /// The most bytes that the mutation may add to the usage of a directory. No quota can refuse a logged mutation, so
    /// the leader has to decide about a larger one.
    pub room: u64,
}

/// A mutation that was applied locally.
#[derive(Debug)]
pub struct LoggedMutation {
    /// The result for the application.
    pub result: MutationResult,
    /// Everything that the mutation changed.
    pub effects: ChangeEffects,
    /// The inode that the mutation created with the reserved number, if any.
    pub made: Option<InodeId>,
    /// The most bytes that the mutation adds to the usage of a directory.
    pub added: u64,
}

/// A mutation whose effects are being computed and have not been applied to the cache yet.
struct Draft<'d> {
    cache: &'d mut LeaseCache,
    held: &'d DelegatedInodes,
    given: &'d Circumstances<'d>,
    /// The new attributes of each changed inode, or `None` for a deleted inode.
    changed: BTreeMap<InodeId, Option<Attributes>>,
    /// The ACLs that a new inode inherits.
    acls: Vec<NameEffect>,
    /// See [`LoggedMutation::added`].
    added_bytes: u64,
}

impl LeaseCache {
    /// Applies a mutation in memory if this client is allowed to and the mutation is certain to succeed.
    pub fn make(
        &mut self,
        held: &mut DelegatedInodes,
        mutation: &Mutation,
        given: &Circumstances<'_>,
    ) -> Option<LoggedMutation> {
        let before = self.names_before(mutation, given.leases);
        let mut draft = Draft { cache: self, held, given, changed: BTreeMap::new(), acls: Vec::new(), added_bytes: 0 };
        let result = draft.mutation(mutation, before)?;
        let Draft { changed, acls, added_bytes: added, .. } = draft;
        if added > given.room {
            return None;
        }
        let sequence = changed.keys().filter_map(|inode| self.inodes.get(inode)).map(|cached| cached.sequence).max();
        let effects = ChangeEffects {
            sequence: sequence.unwrap_or_default(),
            changed: changed.keys().copied().collect(),
            held: changed.values().flatten().copied().collect(),
            generation: self.epoch,
        };
        let scope = MutationScope::of(mutation, self);
        let local = self.begin_mutation(scope);
        let mut names = NameEffect::of(mutation, &result, before);
        names.extend(acls);
        self.mutation_made(local, &effects, names);
        for gone in changed.iter().filter(|(_, attributes)| attributes.is_none()).map(|(inode, _)| *inode) {
            self.forget(gone);
            held.forget(gone);
        }
        let made = match (&result, mutation) {
            (MutationResult::Node { attributes, .. }, Mutation::Create { parent, exclusive_lease, .. }) => {
                match attributes.kind {
                    NodeKind::Directory if *exclusive_lease => held.take(attributes.inode, Some(*parent)),
                    NodeKind::Directory => {}
                    _ => held.put_unseen(attributes.inode, *parent),
                }
                Some(attributes.inode)
            }
            _ => None,
        };
        if let (Mutation::Rename { new_parent, .. }, Some(KnownName::Present(moved))) = (mutation, before.0)
            && held.place_of(moved).is_some()
        {
            held.put_unseen(moved, *new_parent);
        }
        Some(LoggedMutation { result, effects, made, added })
    }

    /// Records the attributes that a new file has after its logged contents.
    pub fn logged_contents(&mut self, file: Attributes) {
        let sequence = self.inodes.get(&file.inode).map(|cached| cached.sequence).unwrap_or_default();
        let effects = ChangeEffects { sequence, changed: vec![file.inode], held: vec![file], generation: self.epoch };
        let local = self.begin_mutation(MutationScope { inodes: vec![file.inode], names: Vec::new(), flushes: true });
        self.mutation_made(local, &effects, Vec::new());
    }
}

impl Draft<'_> {
    fn mutation(&mut self, mutation: &Mutation, before: NamesBefore) -> Option<MutationResult> {
        match mutation {
            Mutation::Create { parent, name, node, mode, umask, uid, gid, open, exclusive_lease, exclusive: _ } => {
                let rights = (*mode & 0o7777, *umask, *uid, *gid);
                let attributes = self.create((*parent, name), node, rights)?;
                let exclusive =
                    *exclusive_lease && (attributes.kind == NodeKind::Directory || *open == Some(OpenMode::Write));
                Some(MutationResult::Node { attributes, created: true, exclusive })
            }
            Mutation::Link { inode, parent, name } => self.link(*inode, *parent, name),
            Mutation::Unlink { parent, name } => self.unlink(*parent, name),
            Mutation::RemoveDirectory { parent, name } => self.remove_directory(*parent, name),
            Mutation::Rename { parent, name, new_parent, new_name, mode } => {
                self.rename((*parent, name), (*new_parent, new_name), *mode, before)
            }
            Mutation::SetAttributes { inode, changes } => self.set_attributes(*inode, changes),
            _ => None,
        }
    }

    /// Returns an inode's attributes, including the changes that this mutation has made so far.
    fn known(&mut self, inode: InodeId) -> Option<Attributes> {
        if let Some(changed) = self.changed.get(&inode) {
            return *changed;
        }
        match self.given.in_use.iter().find(|file| file.attributes.inode == inode) {
            Some(file) => Some(file.attributes),
            None => self.cache.attributes(inode, self.given.leases),
        }
    }

    fn put(&mut self, attributes: Attributes) {
        self.changed.insert(attributes.inode, Some(attributes));
    }

    fn held_directory(&mut self, inode: InodeId) -> Option<Attributes> {
        if self.held.holds(inode) { self.known(inode) } else { None }
    }

    fn added(&mut self, parent: InodeId, kind: NodeKind) -> Option<()> {
        let mut directory = self.held_directory(parent)?;
        directory.directory_fields().added(kind, self.given.now)?;
        self.put(directory);
        Some(())
    }

    fn removed(&mut self, parent: InodeId, kind: NodeKind) -> Option<()> {
        let mut directory = self.held_directory(parent)?;
        directory.directory_fields().removed(kind, self.given.now)?;
        self.put(directory);
        Some(())
    }

    fn name(&mut self, parent: InodeId, name: &Name) -> Option<KnownName> {
        self.cache.name(parent, name, self.given.leases)
    }

    fn create(
        &mut self,
        (parent, name): (InodeId, &Name),
        node: &NewNode,
        (mode, umask, uid, gid): (u32, u32, u32, u32),
    ) -> Option<Attributes> {
        let directory = self.held_directory(parent)?;
        let is_free = name.check().is_ok() && self.name(parent, name)? == KnownName::Absent;
        if !is_free {
            return None;
        }
        let (kind, device, target) = name_rules::node_parts(node).ok()?;
        let (mode, gid) = name_rules::inherited((directory.mode, directory.gid), kind, (mode, gid));
        let (mode, acls) = match kind {
            NodeKind::Symlink => (0o777, Vec::new()),
            _ if directory.xattrs.default_acl => {
                name_rules::permissions(Some(self.default_acl(parent)?), kind, mode, umask)
            }
            _ => name_rules::permissions(None, kind, mode, umask),
        };
        let has = |wanted| acls.iter().any(|(kind, _)| *kind == wanted);
        let now = self.given.now;
        let made = Attributes {
            inode: self.given.number?,
            kind,
            mode,
            links: name_rules::first_links(kind),
            uid,
            gid,
            device,
            size: target.map_or(0, |target| target.len() as u64),
            allocated: 0,
            atime: now,
            mtime: now,
            ctime: now,
            btime: now,
            data_version: DataVersion(0),
            xattrs: XattrPresence {
                access_acl: has(AclKind::Access),
                default_acl: has(AclKind::Default),
                others: false,
            },
        };
        self.added(parent, kind)?;
        self.put(made);
        self.added_bytes += charge::of_target(kind, made.size);
        for (kind, acl) in acls {
            let (name, value) =
                (Bytes::from_static(kind.xattr_name().as_bytes()), self.cache.shared_acl(acl.to_xattr()));
            self.added_bytes += charge::of_xattr(&name, value.len());
            self.acls.push(NameEffect::Xattr(made.inode, name, value));
        }
        Some(made)
    }

    /// Returns a directory's default ACL if it is cached. The ACL cannot change before the logged operation is stored.
    /// Another client must first recall the delegation, and this client stores its log before it changes an ACL.
    fn default_acl(&mut self, directory: InodeId) -> Option<PosixAcl> {
        let value = self.cache.xattr(directory, AclKind::Default.xattr_name().as_bytes(), self.given.leases)??;
        PosixAcl::from_xattr(&value).ok()?
    }

    /// Returns an inode's attributes if only this client knows about the inode and all of the inode's names are in
    /// `directory`.
    fn unseen(&mut self, inode: InodeId, directory: InodeId) -> Option<Attributes> {
        if self.held.is_unseen(inode, directory) { self.known(inode) } else { None }
    }

    fn link(&mut self, inode: InodeId, parent: InodeId, name: &Name) -> Option<MutationResult> {
        let is_free = name.check().is_ok() && self.name(parent, name)? == KnownName::Absent;
        let mut linked = self.unseen(inode, parent).filter(|known| (1..LINK_MAX).contains(&known.links))?;
        if !is_free {
            return None;
        }
        linked.links += 1;
        linked.ctime = name_rules::changed_at(self.given.now, linked.ctime);
        self.put(linked);
        self.added(parent, linked.kind)?;
        Some(MutationResult::Node { attributes: linked, created: true, exclusive: false })
    }

    fn unlink(&mut self, parent: InodeId, name: &Name) -> Option<MutationResult> {
        let KnownName::Present(inode) = self.name(parent, name)? else { return None };
        let unlinked = self.unseen(inode, parent)?;
        self.removed(parent, unlinked.kind)?;
        self.drop_name(unlinked)?;
        Some(MutationResult::Done)
    }

    /// Updates an inode that has lost one of its names.
    fn drop_name(&mut self, mut inode: Attributes) -> Option<()> {
        inode.links = inode.links.checked_sub(1)?;
        inode.ctime = name_rules::changed_at(self.given.now, inode.ctime);
        let in_use = self.given.in_use.iter().find(|file| file.attributes.inode == inode.inode);
        let stays = inode.links > 0 || in_use.is_some_and(|file| file.is_registered);
        self.changed.insert(inode.inode, stays.then_some(inode));
        Some(())
    }

    fn remove_directory(&mut self, parent: InodeId, name: &Name) -> Option<MutationResult> {
        let KnownName::Present(inode) = self.name(parent, name)? else { return None };
        if !self.is_expected() || self.held_directory(inode)?.size > 0 {
            return None;
        }
        self.removed(parent, NodeKind::Directory)?;
        self.changed.insert(inode, None);
        Some(MutationResult::Done)
    }

    /// Returns whether the names refer to the directories that the kernel expects.
    fn is_expected(&mut self) -> bool {
        let expected = self.given.expected;
        expected.iter().all(|taken| self.name(taken.parent, &taken.name) == Some(KnownName::Present(taken.inode)))
    }

    fn rename(
        &mut self,
        (parent, name): (InodeId, &Name),
        (new_parent, new_name): (InodeId, &Name),
        mode: RenameMode,
        before: NamesBefore,
    ) -> Option<MutationResult> {
        let (Some(KnownName::Present(moved)), Some(target)) = before else { return None };
        if mode.keeps_old_name() || (parent, name) == (new_parent, new_name) || !self.is_expected() {
            return None;
        }
        new_name.check().ok()?;
        // Only the cluster can decide whether a directory may be moved to a different parent.
        let moves_directory = self.held.holds(moved) && parent == new_parent;
        let kind = if moves_directory { self.known(moved)?.kind } else { self.unseen(moved, parent)?.kind };
        if let KnownName::Present(replaced) = target {
            let replaced = self.unseen(replaced, new_parent)?;
            if mode == RenameMode::NoReplace || moves_directory || replaced.inode == moved {
                return None;
            }
            self.removed(new_parent, replaced.kind)?;
            self.drop_name(replaced)?;
        }
        // If a file has several hard links, the client renames it locally only within the same directory. The client
        // relies on all names of such a file being in one directory.
        let mut settled = self.known(moved).filter(|known| parent == new_parent || known.links == 1)?;
        if parent != new_parent {
            self.added_bytes = moved_bytes(&settled)?;
        }
        self.removed(parent, kind)?;
        self.added(new_parent, kind)?;
        settled.ctime = name_rules::changed_at(self.given.now, settled.ctime);
        self.put(settled);
        Some(MutationResult::Done)
    }

    fn set_attributes(&mut self, inode: InodeId, changes: &AttributeChanges) -> Option<MutationResult> {
        let place = self.held.place_of(inode);
        let mut changed = match place {
            Some(directory) => self.unseen(inode, directory)?,
            None => self.held_directory(inode)?,
        };
        let AttributeChanges { mode, uid, gid, size, atime, mtime, clear_suid_sgid, ctime } = *changes;
        // Changes that remove a file's privileges, or that also affect an access control list, are left to the metadata
        // servers.
        let is_plain = !changed.xattrs.any() && (place.is_none() || changed.mode & (SETUID | SETGID) == 0);
        let takes_rights_away = clear_suid_sgid && mode.unwrap_or_default() & (SETUID | SETGID) != 0;
        if size.is_some() || ctime.is_some() || !is_plain || takes_rights_away {
            return None;
        }
        let now = self.given.now;
        changed.mode = mode.map_or(changed.mode, |mode| mode & 0o7777);
        changed.uid = uid.unwrap_or(changed.uid);
        changed.gid = gid.unwrap_or(changed.gid);
        changed.atime = atime.map_or(changed.atime, |change| change.at(now));
        changed.mtime = mtime.map_or(changed.mtime, |change| change.at(now));
        if changed.atime.nanos >= 1_000_000_000 || changed.mtime.nanos >= 1_000_000_000 {
            return None;
        }
        changed.ctime = name_rules::changed_at(now, changed.ctime);
        self.put(changed);
        Some(MutationResult::Attributes(changed))
    }
}
