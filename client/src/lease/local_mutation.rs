//! Tracks the mutations that this client sends to the cluster. While a mutation is in flight, the items that it affects
//! are neither served from memory nor cached. The response to the mutation then updates the cache.

use bytes::Bytes;
use cairn_proto::ids::{CommitSequence, InodeId};
use cairn_proto::mode::CAPABILITY_XATTR;
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{Attributes, ChangeEffects, Mutation, MutationResult, NewNode, RenameMode};
use cairn_proto::protocol::publication::{DELETED_LABEL, IMPLICIT_LABEL, LABEL_XATTR};

use super::cached_inode::{CachedInode, KnownName};
use super::in_flight_requests::InFlightRequest;
use super::lease_cache::LeaseCache;
use crate::cluster::LeaseTime;

/// The items that a mutation affects, as far as this client can know.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MutationScope {
    /// The inodes whose records the mutation may change. The leader does not need to recall this client's leases on
    /// these inodes.
    pub inodes: Vec<InodeId>,
    /// The directory entries that the mutation may change.
    pub names: Vec<(InodeId, Name)>,
    /// Whether this client can predict all effects of the mutation, provided that the client holds the file's exclusive
    /// lease.
    pub flushes: bool,
}

/// A mutation in flight.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[must_use = "what it touches is not cached until it is given back"]
pub struct LocalMutation {
    request: InFlightRequest,
    scope: MutationScope,
}

/// The cached lookup results for the old and the new name of a rename, at the time when the rename begins.
pub type NamesBefore = (Option<KnownName>, Option<KnownName>);

/// The effect of a mutation on cached facts other than attributes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NameEffect {
    /// A name now refers to this inode, or no longer exists (`None`).
    Name(InodeId, Name, Option<InodeId>),
    /// The client does not know what the name refers to now.
    Unknown(InodeId, Name),
    /// A rename has made `to` refer to `inode`, provided that `from` still referred to `inode` when the rename was
    /// applied.
    Moved {
        /// The inode that the cache had for the old name.
        inode: InodeId,
        /// The old directory and name.
        from: (InodeId, Name),
        /// The new directory and name.
        to: (InodeId, Name),
    },
    /// An inode was created. If it is a directory, its only entry is `..`.
    New {
        /// The inode.
        inode: InodeId,
        /// The directory in which it was created.
        parent: InodeId,
        /// The kind of inode that was created.
        node: NewNode,
    },
    /// An inode that was created locally has this extended attribute.
    Xattr(InodeId, Bytes, Bytes),
    /// An extended attribute has changed. Another client may have changed it again before the leader responded.
    UnknownXattr(InodeId, Bytes),
    /// Any extended attribute of an inode may have changed.
    UnknownXattrs(InodeId),
    /// A file may have lost its capabilities.
    UnknownCapability(InodeId),
    /// An access control list has changed.
    UnknownAcl(InodeId, AclKind),
    /// Any directory that the mutation changed may have a different parent now.
    Renamed,
}

impl MutationScope {
    /// Returns the items that a mutation affects. Names are resolved through `cache` even if the leases are not valid.
    /// Resolving a name to the wrong inode costs at most one extra message.
    pub fn of(mutation: &Mutation, cache: &LeaseCache) -> Self {
        let mut scope = Self::default();
        scope.inodes.extend(mutation.inode());
        for (parent, name) in mutation.entries() {
            scope.inodes.push(parent);
            scope.inodes.extend(cache.guess(parent, name));
            scope.names.push((parent, name.clone()));
        }
        scope.flushes = match mutation {
            Mutation::CommitStored { .. }
            | Mutation::CommitMerged { .. }
            | Mutation::Flush { .. }
            | Mutation::Open { .. }
            | Mutation::AcquireExclusive { .. }
            | Mutation::AcquireToRewrite { .. } => true,
            Mutation::SetAttributes { changes, .. } => changes.was_kept_in_memory(),
            _ => false,
        };
        scope.inodes.sort_unstable();
        scope.inodes.dedup();
        scope.names.sort_unstable();
        scope.names.dedup();
        scope
    }
}

impl NameEffect {
    /// Returns the effects of a mutation with this result.
    pub fn of(mutation: &Mutation, result: &MutationResult, before: NamesBefore) -> Vec<Self> {
        match (mutation, result) {
            (Mutation::Create { parent, name, node, .. }, MutationResult::Node { attributes, created, .. }) => {
                let mut effects = vec![Self::Name(*parent, name.clone(), Some(attributes.inode))];
                if *created {
                    effects.push(Self::New { inode: attributes.inode, parent: *parent, node: node.clone() });
                }
                effects
            }
            (Mutation::Link { inode, parent, name }, _) => vec![Self::Name(*parent, name.clone(), Some(*inode))],
            (
                Mutation::Publish(new) | Mutation::PublishFile { publication: new, .. },
                MutationResult::Node { attributes, .. },
            ) => vec![
                Self::Name(new.parent, new.name.clone(), Some(attributes.inode)),
                Self::UnknownXattrs(attributes.inode),
            ],
            (
                Mutation::Unlink { parent, name }
                | Mutation::RemoveDirectory { parent, name }
                | Mutation::RemoveIf { parent, name, .. },
                _,
            ) => {
                vec![Self::Name(*parent, name.clone(), None)]
            }
            (Mutation::Rename { parent, name, new_parent, new_name, mode }, _) => {
                let (from, to) = ((*parent, name.clone()), (*new_parent, new_name.clone()));
                let moved = |from: &(InodeId, Name), to: &(InodeId, Name), known| match known {
                    Some(KnownName::Present(inode)) => Self::Moved { inode, from: from.clone(), to: to.clone() },
                    Some(KnownName::Absent) | None => Self::Unknown(to.0, to.1.clone()),
                };
                let old = match mode {
                    RenameMode::Exchange => moved(&to, &from, before.1),
                    RenameMode::Whiteout { .. } => Self::Unknown(*parent, name.clone()),
                    RenameMode::Replace | RenameMode::NoReplace if (parent, name) == (new_parent, new_name) => {
                        Self::Unknown(*parent, name.clone())
                    }
                    // Renaming onto another name of the same inode does nothing, so the old name remains. The client
                    // can rule out that case only if both names were cached.
                    RenameMode::Replace if before.0.is_none() || before.1.is_none() || before.0 == before.1 => {
                        Self::Unknown(*parent, name.clone())
                    }
                    RenameMode::Replace | RenameMode::NoReplace => Self::Name(*parent, name.clone(), None),
                };
                vec![old, moved(&from, &to, before.0), Self::Renamed]
            }
            (Mutation::SetXattr { inode, name, .. } | Mutation::RemoveXattr { inode, name }, _) => {
                vec![Self::UnknownXattr(*inode, name.clone())]
            }
            // The new access control list is not cached, because the server may not store the list exactly as it was
            // set. The attributes show whether the server stored a list at all.
            (Mutation::SetAcl { inode, kind, .. }, _) => vec![Self::UnknownAcl(*inode, *kind)],
            (Mutation::ChangeMode { inode, .. }, _) => vec![Self::UnknownAcl(*inode, AclKind::Access)],
            (Mutation::SetAttributes { inode, changes }, _) if changes.mode.is_some() => {
                vec![Self::UnknownAcl(*inode, AclKind::Access), Self::UnknownCapability(*inode)]
            }
            (Mutation::Flush { inode, changes: Some(changes), .. }, _) if changes.mode.is_some() => {
                vec![Self::UnknownAcl(*inode, AclKind::Access), Self::UnknownCapability(*inode)]
            }
            (
                Mutation::SetAttributes { inode, .. }
                | Mutation::Flush { inode, .. }
                | Mutation::CommitStored { inode, .. }
                | Mutation::CommitMerged { inode, .. }
                | Mutation::Allocate { inode, .. }
                | Mutation::CopyRange { inode, .. }
                | Mutation::CopyFromSnapshot { inode, .. }
                | Mutation::CopyFromTrash { inode, .. },
                _,
            ) => vec![Self::UnknownCapability(*inode)],
            _ => Vec::new(),
        }
    }

    /// Returns the inode whose lease covers this effect, or `None` if the effect applies to all changed inodes.
    fn inode(&self) -> Option<InodeId> {
        match self {
            Self::Name(parent, ..) | Self::Unknown(parent, _) | Self::Moved { to: (parent, _), .. } => Some(*parent),
            Self::New { inode, .. }
            | Self::Xattr(inode, ..)
            | Self::UnknownXattr(inode, _)
            | Self::UnknownXattrs(inode)
            | Self::UnknownAcl(inode, _)
            | Self::UnknownCapability(inode) => Some(*inode),
            Self::Renamed => None,
        }
    }
}

impl LeaseCache {
    /// Returns the inode that a name last referred to, even if the lease is not valid. The result must not be returned
    /// to an application.
    pub fn guess(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        match self.inodes.get(&parent)?.name(name)? {
            KnownName::Present(inode) => Some(inode),
            KnownName::Absent => None,
        }
    }

    /// Returns what the names of a rename refer to. Other mutations need neither name.
    pub(crate) fn names_before(&mut self, mutation: &Mutation, time: &LeaseTime) -> NamesBefore {
        let Mutation::Rename { parent, name, new_parent, new_name, .. } = mutation else { return (None, None) };
        (self.name(*parent, name, time), self.name(*new_parent, new_name, time))
    }

    /// Registers a mutation that is about to be sent. From now on, the items that it affects are not served from
    /// memory.
    pub fn begin_mutation(&mut self, scope: MutationScope) -> LocalMutation {
        let mut mutation = LocalMutation { request: self.requests.begin(self.epoch), scope: MutationScope::default() };
        mutation.scope.flushes = scope.flushes;
        self.extend_mutation(&mut mutation, scope.inodes);
        for name in &scope.names {
            self.mutating_names.begin(name);
        }
        mutation.scope.names = scope.names;
        mutation
    }

    /// Adds inodes to the scope of a mutation that has not been applied yet.
    pub fn extend_mutation(&mut self, mutation: &mut LocalMutation, inodes: Vec<InodeId>) {
        for inode in inodes {
            if !mutation.scope.inodes.contains(&inode) {
                self.mutating.begin(&inode);
                if !mutation.scope.flushes {
                    self.unpredicted.begin(&inode);
                }
                mutation.scope.inodes.push(inode);
            }
        }
    }

    /// Returns whether this client has an unpredictable mutation of the inode in flight. The client cannot predict the
    /// effects of such a mutation even if it holds the exclusive lease.
    pub fn has_unpredicted_mutation(&self, inode: InodeId) -> bool {
        self.unpredicted.contains(&inode)
    }

    /// Ends a mutation that was rejected and therefore changed nothing.
    pub fn mutation_refused(&mut self, mutation: LocalMutation) {
        self.end_mutation(&mutation);
        self.requests.end(mutation.request);
    }

    /// Ends a mutation that may or may not have been applied, and that will not be applied later. Drops the cached
    /// state of all items that the mutation affects.
    pub fn mutation_unknown(&mut self, mutation: LocalMutation) {
        let changed = mutation.scope.inodes.clone();
        self.mutation_made(mutation, &ChangeEffects { changed, ..ChangeEffects::default() }, Vec::new());
    }

    /// Ends a mutation that was applied. The new state of a changed inode is cached if the response includes that state
    /// and the inode was not recalled in the meantime. The cached state of the other changed inodes is dropped.
    pub fn mutation_made(&mut self, mutation: LocalMutation, effects: &ChangeEffects, names: Vec<NameEffect>) {
        let contested = self.end_mutation(&mutation);
        let keeps = effects.generation == self.epoch && mutation.request.epoch == self.epoch && self.epoch.0 != 0;
        let mut kept = Vec::new();
        for inode in &effects.changed {
            let held = effects.held.iter().find(|attributes| attributes.inode == *inode);
            match held {
                Some(attributes) if keeps && !self.requests.was_recalled(&mutation.request, *inode) => {
                    self.keep(*inode, effects.sequence, attributes, contested.inodes.contains(inode));
                    kept.push(*inode);
                }
                _ => self.mark_stale(*inode),
            }
            self.requests.changed(*inode);
        }
        for effect in names {
            let effect = match effect {
                // The client cannot know which inode was moved. Before the rename, another mutation may have made the
                // old name refer to a different inode.
                NameEffect::Moved { from, to, .. }
                    if contested.names.contains(&from) || self.requests.was_recalled(&mutation.request, from.0) =>
                {
                    NameEffect::Unknown(to.0, to.1)
                }
                effect => effect,
            };
            // An effect can be applied only if the earlier state is cached and the client still holds a lease.
            match effect.inode() {
                Some(inode) if kept.contains(&inode) => self.apply(inode, effect, &contested),
                // The effect is not cached. The response includes no lease, so other clients may already have changed
                // the inode again.
                Some(_) => {}
                None => self.forget_parents(&effects.changed),
            }
        }
        self.requests.end(mutation.request);
    }

    /// Drops the cached state of an inode but keeps an empty cache entry. The leader may still record this client as a
    /// holder of the lease, and the kernel may have cached replies about the inode. The entry therefore stays until the
    /// inode is recalled or evicted.
    fn mark_stale(&mut self, inode: InodeId) {
        if self.inodes.contains_key(&inode) {
            self.forget(inode);
            self.inodes.insert(inode, CachedInode::default());
        }
    }

    /// Records that the cluster has stored a batch of delegated mutations. The session holds a lease on every inode of
    /// the batch except those in `effects.changed`.
    pub fn told(&mut self, effects: &ChangeEffects) {
        if effects.generation == self.epoch {
            effects.changed.iter().for_each(|inode| self.mark_stale(*inode));
        }
    }

    fn keep(&mut self, inode: InodeId, sequence: CommitSequence, attributes: &Attributes, contested: bool) {
        if self.is_returning(inode) {
            return;
        }
        let cached = self.inodes.entry(inode).or_default();
        cached.set_attributes(self.accesses.shown(*attributes), sequence);
        (cached.used, cached.prefix) = (true, None);
        cached.credit.changed();
        cached.forget_listing();
        if contested {
            cached.forget_xattrs();
        }
    }

    fn forget_parents(&mut self, changed: &[InodeId]) {
        for inode in changed {
            if let Some(cached) = self.inodes.get_mut(inode) {
                cached.parent = None;
            }
        }
    }

    fn apply(&mut self, inode: InodeId, effect: NameEffect, contested: &Contested) {
        let Some(cached) = self.inodes.get_mut(&inode) else { return };
        let names_before = cached.names_known();
        match effect {
            NameEffect::Moved { inode, to: (parent, name), .. } => {
                return self.apply(parent, NameEffect::Name(parent, name, Some(inode)), contested);
            }
            NameEffect::Name(parent, name, _) if contested.names.contains(&(parent, name.clone())) => {
                cached.forget_name(&name);
            }
            NameEffect::Name(_, name, stands_for) => cached.set_name(name, stands_for),
            NameEffect::Unknown(_, name) => cached.forget_name(&name),
            // Another client may have filled or moved the directory before the leader responded.
            NameEffect::New { node: NewNode::Directory, .. }
                if cached.attributes.is_some_and(|it| it.size > 0 || it.ctime != it.mtime) => {}
            NameEffect::New { parent, node: NewNode::Directory, .. } => return cached.set_empty(parent),
            NameEffect::New { node: NewNode::Symlink(target), .. } => cached.target = Some(target),
            NameEffect::Xattr(_, name, value) => {
                cached.forget_xattr(&name);
                cached.set_xattr(name, Some(value));
            }
            NameEffect::UnknownXattr(_, name) => {
                // The cluster ends these labels when it sets an attribute.
                let label = cached.xattr(LABEL_XATTR).flatten().unwrap_or_default();
                if name != LABEL_XATTR && (label.ends_with(IMPLICIT_LABEL) || label.ends_with(DELETED_LABEL)) {
                    cached.forget_xattr(LABEL_XATTR);
                }
                cached.forget_xattr(&name);
            }
            NameEffect::UnknownXattrs(_) => cached.forget_xattrs(),
            NameEffect::UnknownCapability(_) if cached.xattr(CAPABILITY_XATTR) == Some(None) => {}
            NameEffect::UnknownCapability(_) => cached.forget_xattr(CAPABILITY_XATTR),
            NameEffect::UnknownAcl(_, kind) => cached.forget_xattr(kind.xattr_name().as_bytes()),
            NameEffect::New { .. } | NameEffect::Renamed => {}
        }
        self.names_known = (self.names_known + cached.names_known()).saturating_sub(names_before);
    }

    fn end_mutation(&mut self, mutation: &LocalMutation) -> Contested {
        let mut contested = Contested::default();
        for inode in &mutation.scope.inodes {
            if !mutation.scope.flushes {
                self.unpredicted.end(inode);
            }
            if self.mutating.end(inode) {
                contested.inodes.push(*inode);
            }
        }
        for name in &mutation.scope.names {
            if self.mutating_names.end(name) {
                contested.names.push(name.clone());
            }
        }
        contested
    }
}

/// The items that were affected by two concurrent mutations of this client.
#[derive(Debug, Default)]
struct Contested {
    inodes: Vec<InodeId>,
    names: Vec<(InodeId, Name)>,
}
