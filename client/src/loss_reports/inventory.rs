//! Turns the changes that a client has lost into a list with one item for each file and each namespace operation. A
//! file whose creation was lost gets its name and its owner from the lost operations.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cairn_proto::extent::{ExtentContent, NewExtent};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::losses::{LossKind, Place};
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, NewNode, RenameMode};

/// Changes that applications have made and that the cluster will not receive.
pub(crate) enum Loss {
    /// The buffered data or attribute changes of one file. `data` is in ascending order of offsets and may be empty.
    /// `owner` is the user who has made all of the changes, if there is one.
    File { inode: InodeId, owner: Option<u32>, data: Vec<(u64, Bytes)> },
    /// Logged namespace operations and inline commits, in their order.
    Operations(Vec<LoggedOperation>),
    /// The locks on a file.
    Locks { inode: InodeId, owner: Option<u32> },
}

/// The lost changes of one file, or one lost operation.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) kind: LossKind,
    pub(super) inode: Option<InodeId>,
    pub(super) place: Place,
    /// The user who may see the item. If the user is unknown, only the client's own user sees the item.
    pub(super) owner: Option<u32>,
    /// The description of an operation.
    pub(super) operation: String,
    /// The second path of an operation, such as the new name in a rename.
    pub(super) target: Option<Place>,
    pub(super) content: Content,
}

/// The lost data of a file.
#[derive(Debug, Default)]
pub(super) struct Content {
    /// The writes with their offsets, oldest first. They may overlap.
    pub(super) writes: Vec<(u64, Bytes)>,
    /// The amount of data that cannot be saved, because the client no longer has it or does not know its offset.
    pub(super) unsaved_bytes: u64,
}

impl Item {
    /// Returns the amount of lost data.
    pub(super) fn bytes(&self) -> u64 {
        let saved: u64 = self.content.ranges().iter().map(|range| range.end - range.start).sum();
        saved + self.content.unsaved_bytes
    }
}

impl Content {
    /// Returns the ranges that the writes cover, merged and in ascending order.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        let mut all: Vec<_> = self.writes.iter().map(|(at, bytes)| *at..at + bytes.len() as u64).collect();
        all.sort_by_key(|range| range.start);
        let mut merged: Vec<Range<u64>> = Vec::new();
        for range in all.into_iter().filter(|range| !range.is_empty()) {
            match merged.last_mut() {
                Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
                _ => merged.push(range),
            }
        }
        merged
    }

    fn commit(&mut self, extents: Vec<NewExtent>, append: bool) {
        for NewExtent { extent, .. } in extents {
            match extent.content {
                ExtentContent::Inline(bytes) if !append => self.writes.push((extent.offset, bytes)),
                _ => self.unsaved_bytes += extent.length,
            }
        }
    }

    fn truncate(&mut self, size: u64) {
        self.writes.retain(|(at, _)| *at < size);
        for (at, bytes) in &mut self.writes {
            bytes.truncate(usize::try_from(size - *at).unwrap_or(usize::MAX));
        }
    }
}

/// Lists the files first, then the operations in their order, and then the locks.
pub(super) fn list(losses: Vec<Loss>) -> Vec<Item> {
    let mut inventory = Inventory::default();
    let mut buffers = Vec::new();
    for loss in losses {
        match loss {
            Loss::Operations(operations) => operations.into_iter().for_each(|operation| inventory.add(operation)),
            Loss::File { inode, owner, data } => buffers.push((inode, owner, data)),
            Loss::Locks { inode, owner } => inventory.locks.push((inode, owner)),
        }
    }
    // Buffered data is newer than the commits in the log.
    for (inode, owner, data) in buffers {
        inventory.files.entry(inode).or_default().writes.extend(data);
        inventory.writers.entry(inode).and_modify(|only| *only = owner.filter(|_| *only == owner)).or_insert(owner);
    }
    inventory.into_items()
}

/// An inode, or an entry in a directory.
type Subject = (InodeId, Option<Name>);

struct Operation {
    text: String,
    subject: Subject,
    target: Option<Subject>,
    inode: Option<InodeId>,
    user: Option<u32>,
}

#[derive(Default)]
struct Inventory {
    files: BTreeMap<InodeId, Content>,
    operations: Vec<Operation>,
    locks: Vec<(InodeId, Option<u32>)>,
    /// The only user who has changed each file. A file's owner may be unable to reach it, and so does not count.
    writers: BTreeMap<InodeId, Option<u32>>,
    /// The directory entries that the lost operations have created and not removed again.
    entries: BTreeMap<(InodeId, Name), InodeId>,
    /// The latest name that the lost operations have given to each inode.
    names: BTreeMap<InodeId, (InodeId, Name)>,
}

impl Inventory {
    fn add(&mut self, LoggedOperation { inode: created, mut user, mutation, .. }: LoggedOperation) {
        let (text, subject, target, inode) = match mutation {
            Mutation::Commit { inode, extents, append, .. } | Mutation::CommitStored { inode, extents, append, .. } => {
                self.writers.extend(created.map(|file| (file, user)));
                return self.files.entry(inode).or_default().commit(extents, append);
            }
            Mutation::CommitMerged { inode, extents, .. } => {
                return self.files.entry(inode).or_default().commit(extents, false);
            }
            Mutation::Create { parent, name, node, mode, uid, .. } => {
                user = Some(uid);
                self.name(created, (parent, name.clone()));
                let text = match node {
                    NewNode::File => format!("create a file with mode {:o}", mode & 0o7777),
                    NewNode::Directory => format!("create a directory with mode {:o}", mode & 0o7777),
                    NewNode::Symlink(target) => format!("create a symlink to \"{}\"", target.escape_ascii()),
                    _ => "create a special file".to_owned(),
                };
                (text, (parent, Some(name)), None, created)
            }
            Mutation::Link { inode, parent, name } => {
                self.name(Some(inode), (parent, name.clone()));
                ("create a hard link".to_owned(), (parent, Some(name)), None, Some(inode))
            }
            Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => {
                let removed = self.entries.remove(&(parent, name.clone()));
                ("remove".to_owned(), (parent, Some(name)), None, removed)
            }
            Mutation::Rename { parent, name, new_parent, new_name, mode } => {
                let (old, new) = ((parent, name.clone()), (new_parent, new_name.clone()));
                let (moved, replaced) = (self.entries.remove(&old), self.entries.remove(&new));
                let is_exchange = mode == RenameMode::Exchange;
                self.name(moved, new);
                self.name(replaced.filter(|_| is_exchange), old);
                let text = if is_exchange { "exchange with" } else { "rename to" };
                (text.to_owned(), (parent, Some(name)), Some((new_parent, Some(new_name))), moved)
            }
            Mutation::SetAttributes { inode, changes } => {
                if let Some((content, size)) = self.files.get_mut(&inode).zip(changes.size) {
                    content.truncate(size);
                }
                let parts = [
                    changes.size.map(|size| format!("size {size}")),
                    changes.mode.map(|mode| format!("mode {mode:o}")),
                    changes.uid.map(|uid| format!("owner {uid}")),
                    changes.gid.map(|gid| format!("group {gid}")),
                    changes.mtime.or(changes.atime).map(|_| "timestamps".to_owned()),
                ];
                let parts: Vec<_> = parts.into_iter().flatten().collect();
                (format!("set attributes ({})", parts.join(", ")), (inode, None), None, Some(inode))
            }
            Mutation::SetXattr { inode, name, .. } | Mutation::RemoveXattr { inode, name } => {
                let text = format!("change the extended attribute \"{}\"", name.escape_ascii());
                (text, (inode, None), None, Some(inode))
            }
            Mutation::ChangeMode { inode, .. } => ("change the mode".to_owned(), (inode, None), None, Some(inode)),
            Mutation::SetAcl { inode, .. } => ("change an ACL".to_owned(), (inode, None), None, Some(inode)),
            Mutation::Allocate { inode, offset, length, .. }
            | Mutation::CopyRange { inode, offset, length, .. }
            | Mutation::CopyFromSnapshot { inode, offset, length, .. }
            | Mutation::CopyFromTrash { inode, offset, length, .. } => {
                (format!("allocate or replace {length} bytes at offset {offset}"), (inode, None), None, Some(inode))
            }
            // The other mutations concern leases, registrations and access times, or are never buffered.
            _ => return,
        };
        self.operations.push(Operation { text, subject, target, inode, user });
    }

    fn name(&mut self, inode: Option<InodeId>, entry: (InodeId, Name)) {
        if let Some(inode) = inode {
            self.entries.insert(entry.clone(), inode);
            self.names.insert(inode, entry);
        }
    }

    fn place(&self, (start, last): &Subject) -> Place {
        let (mut inode, mut names) = (*start, Vec::from_iter(last));
        // The bound ends the walk even if the names form a cycle.
        for _ in 0..self.names.len() {
            let Some((parent, name)) = self.names.get(&inode) else { break };
            names.push(name);
            inode = *parent;
        }
        let below = names.iter().rev().flat_map(|name| b"/".iter().chain(name.as_bytes())).copied().collect();
        Place { inode, below }
    }

    fn file_item(&self, kind: LossKind, inode: InodeId, owner: Option<u32>, content: Content) -> Item {
        let place = self.place(&(inode, None));
        Item { kind, inode: Some(inode), place, owner, operation: String::new(), target: None, content }
    }

    fn into_items(mut self) -> Vec<Item> {
        let files = std::mem::take(&mut self.files).into_iter().map(|(inode, content)| {
            let has_data = content.unsaved_bytes > 0 || content.writes.iter().any(|(_, bytes)| !bytes.is_empty());
            self.file_item(
                if has_data { LossKind::Data } else { LossKind::Attributes },
                inode,
                self.writers.get(&inode).copied().flatten(),
                content,
            )
        });
        let operations = self.operations.iter().map(|operation| Item {
            kind: LossKind::Operation,
            inode: operation.inode,
            place: self.place(&operation.subject),
            owner: operation.user,
            operation: operation.text.clone(),
            target: operation.target.as_ref().map(|target| self.place(target)),
            content: Content::default(),
        });
        let locks =
            self.locks.iter().map(|(inode, user)| self.file_item(LossKind::Locks, *inode, *user, Content::default()));
        files.chain(operations).chain(locks).collect()
    }
}
