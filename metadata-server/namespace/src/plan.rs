//! Predicts from the current state which inodes a mutation will affect. Before it proposes the mutation, the leader
//! sets a mutation fence on these inodes, which blocks new leases. The prediction may be wrong. If an inode is missing
//! from the prediction, `apply` rejects the mutation (`Outcome::OutsideFence`). An extra inode only costs an
//! unnecessary lease recall.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Mutation, NodeKind, OpenMode, Placement};
use cairn_proto::protocol::publication::{Condition, Content};

use super::trash::index;
use super::{keys, ops, read};
use crate::storage::{ReadView, StorageError};

/// How a mutation affects one inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AffectedInode {
    /// The inode.
    pub inode: InodeId,
    /// Whether the inode changes. Otherwise it only appears in the response.
    pub change: bool,
    /// Whether the client requests the exclusive lease. The client receives the lease if the inode has a mutation
    /// fence.
    pub take: bool,
    /// Whether the inode is a file that loses its last link.
    pub last_name: bool,
    /// The session that currently holds the exclusive lease.
    pub exclusive: Option<SessionId>,
}

/// Returns the inodes that a mutation will affect. The result may be incomplete if the mutation needs no mutation fence
/// or will fail.
pub fn plan(view: &dyn ReadView, mutation: &Mutation) -> Result<Vec<AffectedInode>, StorageError> {
    let mut plan = Plan { view, affected: Vec::new(), known: BTreeMap::new(), is_batch: false };
    match mutation {
        // The exclusive lease must be recalled, because the holder may have locks on the file that it has not reported
        // to the cluster yet.
        Mutation::SetLock { lock, .. } => plan.show(lock.inode, false)?,
        _ if ops::needs_mutation_fence(mutation) => {
            plan.mutation(mutation)?;
            // The directories are included even if the mutation appears to fail, so that their delegations are
            // recalled. Only the holder of a directory delegation knows the current entries, so the stored entries may
            // be outdated.
            for (directory, _) in mutation.entries() {
                if !plan.known.contains_key(&directory) {
                    plan.show(directory, false)?;
                }
            }
        }
        _ => {}
    }
    Ok(plan.affected)
}

/// Returns whether a mutation affects anything on which clients may hold leases. For example, closing a file does not.
pub fn needs_mutation_fence(mutation: &Mutation) -> bool {
    ops::needs_mutation_fence(mutation)
}

/// Returns whether a mutation leaves the data of all existing files as it is, so that other clients may keep their pages.
/// A request for an exclusive lease counts if it can succeed without the lease.
pub fn keeps_data(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::SetAttributes { changes, .. } => changes.size.is_none(),
        Mutation::Flush { extents, placement, .. } => extents.is_empty() && *placement != Placement::Replacement,
        // Pages that were modified through a mapping must be stored before a flag forbids that.
        Mutation::SetXattr { name, .. } => name != FLAGS_XATTR,
        Mutation::Open { .. }
        | Mutation::LeaseInAdvance { .. }
        | Mutation::RemoveXattr { .. }
        | Mutation::SetAcl { .. }
        | Mutation::Link { .. }
        | Mutation::Unlink { .. }
        | Mutation::RemoveIf { .. }
        | Mutation::Rename { .. }
        | Mutation::ChangeMode { .. }
        | Mutation::PublishFile { .. }
        | Mutation::Publish(_) => true,
        _ => false,
    }
}

/// Returns the entries of a directory that a mutation can change, if it can change nothing else but the directory's
/// attributes. No mutation moves or removes a directory in which it also names an entry, so the result holds in every
/// state. A batch has no result, because no other client has a lease on a delegated directory.
pub fn changed_entries(mutation: &Mutation, directory: InodeId) -> Option<Vec<Name>> {
    let entries = mutation.entries().filter(|(parent, _)| *parent == directory);
    let names: Vec<Name> = entries.map(|(_, name)| name.clone()).collect();
    (!names.is_empty() && names.iter().all(|name| name.check().is_ok())).then_some(names)
}

/// Returns the offset below which a mutation changes no existing byte of a file, if it can change that file's data.
///
/// The state machine decides where an append begins, but never places it below the end of the file. A client keeps
/// nothing beyond the size that it knows, and a truncation recalls the rest. An append thus needs no lower limit.
/// A flush of appends has no result, because only the state machine decides whether its offsets apply.
pub fn changed_data(mutation: &Mutation, file: InodeId) -> Option<u64> {
    let offset = match mutation {
        Mutation::Commit { append: true, .. } | Mutation::CommitStored { append: true, .. } => Some(u64::MAX),
        Mutation::Commit { extents, .. }
        | Mutation::CommitStored { extents, .. }
        | Mutation::CommitMerged { extents, .. }
        | Mutation::Flush { extents, placement: Placement::Offsets, .. } => {
            extents.iter().map(|new| new.extent.offset).min()
        }
        Mutation::SetAttributes { changes, .. } => changes.size,
        Mutation::Allocate { offset, .. } | Mutation::CopyRange { offset, .. } => Some(*offset),
        _ => None,
    };
    offset.filter(|offset| *offset > 0 && mutation.inode() == Some(file))
}

struct Plan<'v> {
    view: &'v dyn ReadView,
    affected: Vec<AffectedInode>,
    /// Maps each inode that changes to its index in `affected`. `None` marks a new inode, which no other client can
    /// know.
    known: BTreeMap<InodeId, Option<usize>>,
    /// Whether the mutation is a batch. In a batch, a later operation may remove a file that an earlier operation has
    /// renamed.
    is_batch: bool,
}

impl Plan<'_> {
    fn mutation(&mut self, mutation: &Mutation) -> Result<(), StorageError> {
        match mutation {
            Mutation::Create { parent, name, exclusive, .. } => {
                let existing = read::entry(self.view, *parent, name.as_bytes())?;
                match existing {
                    Some(entry) if !exclusive && entry.kind == NodeKind::File => self.show(entry.inode, false)?,
                    Some(_) => {}
                    None => self.change(*parent, false)?,
                }
            }
            Mutation::Open { inode, mode, exclusive_lease } => {
                self.show(*inode, *exclusive_lease && *mode == OpenMode::Write)?;
            }
            Mutation::AcquireExclusive { inode } | Mutation::AcquireToRewrite { inode } => self.show(*inode, true)?,
            Mutation::LeaseInAdvance { inodes } => inodes.iter().try_for_each(|inode| self.show(*inode, true))?,
            Mutation::SetAttributes { inode, .. }
            | Mutation::Commit { inode, .. }
            | Mutation::CommitStored { inode, .. }
            | Mutation::CommitMerged { inode, .. }
            | Mutation::Flush { inode, .. }
            | Mutation::SetXattr { inode, .. }
            | Mutation::RemoveXattr { inode, .. }
            | Mutation::SetAcl { inode, .. }
            | Mutation::ChangeMode { inode, .. }
            | Mutation::CopyFromSnapshot { inode, .. }
            | Mutation::Allocate { inode, .. } => self.change(*inode, false)?,
            Mutation::CopyRange { source, inode, .. } => {
                self.change(*inode, false)?;
                if source != inode {
                    self.show(*source, false)?;
                }
            }
            Mutation::CopyFromTrash { source, inode, .. } => {
                self.change(*inode, false)?;
                if let Some(entry) = index::with_inode(self.view, source)?
                    && entry.inode != *inode
                    && !index::holds(self.view, entry.inode)?
                {
                    self.show(entry.inode, false)?;
                }
            }
            Mutation::Link { inode, parent, .. } => {
                self.change(*inode, false)?;
                self.change(*parent, false)?;
            }
            Mutation::Publish(new) | Mutation::PublishFile { publication: new, .. } => {
                if let Content::Unnamed(inode) = new.content {
                    self.change(inode, false)?;
                }
                if new.condition != Condition::Absent {
                    self.name(new.parent, &new.name, true)?;
                }
                self.change(new.parent, false)?;
            }
            Mutation::Unlink { parent, name }
            | Mutation::RemoveDirectory { parent, name }
            | Mutation::RemoveIf { parent, name, .. } => {
                if self.name(*parent, name, true)? {
                    self.change(*parent, false)?;
                }
            }
            Mutation::Rename { parent, name, new_parent, new_name, .. } => {
                if self.name(*parent, name, false)? {
                    self.name(*new_parent, new_name, true)?;
                    self.change(*parent, false)?;
                    self.change(*new_parent, false)?;
                }
            }
            // These mutations affect nothing that another client can have cached.
            Mutation::CreateUnnamed { .. }
            | Mutation::Release { .. }
            | Mutation::GiveUpExclusive { .. }
            | Mutation::SetLock { .. }
            | Mutation::Unlock { .. }
            | Mutation::RetainLocks { .. }
            | Mutation::RetainFile { .. }
            | Mutation::Accessed { .. }
            | Mutation::AccessedStrictly { .. }
            | Mutation::ReserveInodes { .. } => {}
            Mutation::Batch { operations } => {
                self.is_batch = true;
                self.known.extend(operations.iter().filter_map(|operation| Some((operation.inode?, None))));
                for operation in operations {
                    match &operation.mutation {
                        // The client has already checked that the name is unused, so the plan assumes that only the
                        // parent directory changes.
                        Mutation::Create { parent, .. } => self.change(*parent, false)?,
                        Mutation::Release { opens } => {
                            for (inode, _) in opens {
                                self.close(*inode)?;
                            }
                        }
                        mutation => self.mutation(mutation)?,
                    }
                }
            }
        }
        Ok(())
    }

    fn change(&mut self, inode: InodeId, last_name: bool) -> Result<(), StorageError> {
        match self.known.get(&inode) {
            Some(Some(place)) => self.affected[*place].last_name |= last_name,
            Some(None) => {}
            None => {
                let exclusive = read::exclusive_holder(self.view, inode)?;
                self.known.insert(inode, Some(self.affected.len()));
                self.affected.push(AffectedInode { inode, change: true, take: false, last_name, exclusive });
            }
        }
        Ok(())
    }

    /// Plans the closing of a file. The last close of an unlinked file deletes the file, and therefore needs a mutation
    /// fence. If other sessions still have the file open, the close deletes nothing, and no fence is set. An
    /// unnecessary fence would make this batch wait for those sessions, which may in turn be waiting for this batch.
    fn close(&mut self, inode: InodeId) -> Result<(), StorageError> {
        let has_name = read::inode(self.view, inode)?.is_none_or(|inode| inode.links > 0);
        let is_open_elsewhere = || Ok(read::keys_of(self.view, keys::opens(inode))?.len() > 1);
        if has_name || is_open_elsewhere()? { Ok(()) } else { self.change(inode, false) }
    }

    fn show(&mut self, inode: InodeId, take: bool) -> Result<(), StorageError> {
        if self.known.get(&inode) == Some(&None) {
            return Ok(());
        }
        let exclusive = read::exclusive_holder(self.view, inode)?;
        self.affected.push(AffectedInode { inode, change: false, take, last_name: false, exclusive });
        Ok(())
    }

    /// Looks up `name` in `parent`, and adds the inode that it finds to the plan. Returns whether the name exists.
    /// `removed` means that the mutation may remove this directory entry.
    fn name(&mut self, parent: InodeId, name: &Name, removed: bool) -> Result<bool, StorageError> {
        let Some(entry) = read::entry(self.view, parent, name.as_bytes())? else { return Ok(false) };
        let is_file = entry.kind == NodeKind::File;
        let last = (removed || self.is_batch)
            && is_file
            && read::inode(self.view, entry.inode)?.is_some_and(|inode| inode.links == 1);
        self.change(entry.inode, last)?;
        Ok(true)
    }
}
