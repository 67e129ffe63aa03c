//! Which inodes a mutation will affect, as far as the state shows it now. The leader gives them a mutation fence before it
//! proposes the mutation. The plan may be wrong: `apply` refuses a mutation that affects more
//! (`Outcome::OutsideFence`), and an inode too many costs a needless recall.

use std::collections::BTreeMap;

use cairn_common::ids::{InodeId, SessionId};
use cairn_common::name::Name;
use cairn_common::protocol::metadata::{Mutation, NodeKind, OpenMode};

use super::keys;
use super::ops;
use super::read;
use crate::storage::{ReadView, StorageError};

/// How a mutation affects one inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AffectedInode {
    /// The inode.
    pub inode: InodeId,
    /// It changes; else the answer only shows it.
    pub change: bool,
    /// The sender wants the exclusive lease, and gets it if the inode has a mutation fence.
    pub take: bool,
    /// It is a file whose last name goes.
    pub last_name: bool,
    /// Who holds it exclusively now.
    pub exclusive: Option<SessionId>,
}

/// What a mutation will affect; nothing for one that needs no fence, or that will fail.
pub fn plan(view: &dyn ReadView, mutation: &Mutation) -> Result<Vec<AffectedInode>, StorageError> {
    let mut plan = Plan { view, affected: Vec::new(), known: BTreeMap::new(), is_batch: false };
    match mutation {
        // Who holds the file exclusively may keep locks on it to itself.
        Mutation::SetLock { lock, .. } => plan.show(lock.inode, false)?,
        _ if ops::needs_mutation_fence(mutation) => {
            plan.mutation(mutation)?;
            // A name may only seem to be there, or not: who holds the directory exclusively knows.
            for directory in directories(mutation).into_iter().flatten() {
                if !plan.known.contains_key(&directory) {
                    plan.show(directory, false)?;
                }
            }
        }
        _ => {}
    }
    Ok(plan.affected)
}

/// The directories whose names a mutation is about.
pub(super) fn directories(mutation: &Mutation) -> [Option<InodeId>; 2] {
    match mutation {
        Mutation::Create { parent, .. }
        | Mutation::Link { parent, .. }
        | Mutation::Unlink { parent, .. }
        | Mutation::RemoveDirectory { parent, .. } => [Some(*parent), None],
        Mutation::Rename { parent, new_parent, .. } => [Some(*parent), Some(*new_parent)],
        _ => [None, None],
    }
}

/// Whether a mutation affects anything that mounts may have leases on; one that gives back does not.
pub fn needs_mutation_fence(mutation: &Mutation) -> bool {
    ops::needs_mutation_fence(mutation)
}

struct Plan<'v> {
    view: &'v dyn ReadView,
    affected: Vec<AffectedInode>,
    /// Places among `affected` of what changes; None: nobody can know of it.
    known: BTreeMap<InodeId, Option<usize>>,
    /// What gets a name may lose it again.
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
            Mutation::AcquireExclusive { inode } => self.show(*inode, true)?,
            Mutation::Hold { inodes } => inodes.iter().try_for_each(|inode| self.show(*inode, true))?,
            Mutation::SetAttributes { inode, .. }
            | Mutation::Commit { inode, .. }
            | Mutation::CommitStored { inode, .. }
            | Mutation::SetXattr { inode, .. }
            | Mutation::RemoveXattr { inode, .. }
            | Mutation::SetAcl { inode, .. }
            | Mutation::Allocate { inode, .. } => self.change(*inode, false)?,
            Mutation::CopyRange { source, inode, .. } => {
                self.change(*inode, false)?;
                if source != inode {
                    self.show(*source, false)?;
                }
            }
            Mutation::Link { inode, parent, .. } => {
                self.change(*inode, false)?;
                self.change(*parent, false)?;
            }
            Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => {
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
            // Nobody can know of it.
            Mutation::CreateUnnamed { .. }
            | Mutation::Release { .. }
            | Mutation::GiveUpExclusive { .. }
            | Mutation::SetLock { .. }
            | Mutation::Unlock { .. }
            | Mutation::Accessed { .. }
            | Mutation::ReserveInodes { .. } => {}
            Mutation::Batch { operations } => {
                self.is_batch = true;
                self.known.extend(operations.iter().filter_map(|operation| Some((operation.inode?, None))));
                for operation in operations {
                    match &operation.mutation {
                        // The name is free, or the mount is wrong.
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

    /// A file without a name goes with the last open. While others have it open nothing changes, and a fence would wait
    /// for them, who may wait for this batch.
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

    /// What a name stands for changes, and (`removed`) may lose the name; whether the name is there.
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
