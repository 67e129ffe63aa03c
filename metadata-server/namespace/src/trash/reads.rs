//! Answers the requests of a client about the trash, in pages, and only for what its grant covers now and has
//! covered at the time of the removal.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::is_hidden_xattr;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::{TrashDirectory, TrashEntry, TrashKey, TrashReply};
use cairn_proto::tunables::tunables;

use super::exclusion::{self, ExclusionSearches, is_full};
use super::viewer::{Past, Viewer};
use super::{index, small_tree};
use crate::ancestry::{self, Step};
use crate::fault::{Fault, corrupt};
use crate::file_map;
use crate::keys::{self, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, DirectorySettings, Inode, Opaque, StoredExtent, TrashedInode, TrashedName};
use crate::storage::{ReadView, StorageError};

/// Returns whether an entry exists, and a client may read its inode.
pub fn may_read(view: &dyn ReadView, viewer: Viewer, key: &TrashKey) -> Result<bool, StorageError> {
    Ok(Subtree::seen_by(view, viewer).find(key)?.is_some())
}

/// Returns the last settings of a removed directory, if [`may_read`] allows it.
pub fn settings(
    view: &dyn ReadView,
    viewer: Viewer,
    key: &TrashKey,
) -> Result<Option<DirectorySettings>, StorageError> {
    Ok(Subtree::seen_by(view, viewer).find(key)?.map(|(_, trashed)| trashed.settings))
}

/// The existing and the removed directories below an existing directory.
pub(super) struct Subtree<'v> {
    view: &'v dyn ReadView,
    top: InodeId,
    known: BTreeMap<InodeId, bool>,
    past: Past<'v>,
}

impl<'v> Subtree<'v> {
    pub(super) fn of(view: &'v dyn ReadView, top: InodeId) -> Self {
        Self::seen_by(view, Viewer::within(top))
    }

    pub(super) fn seen_by(view: &'v dyn ReadView, viewer: Viewer) -> Self {
        Self { view, top: viewer.folder, known: BTreeMap::new(), past: Past::of(view, viewer) }
    }

    pub(super) fn has(&mut self, directory: InodeId) -> Result<bool, StorageError> {
        let Self { view, top, known, past } = self;
        ancestry::walk_once(directory, known, |at| {
            let Some((inode, removal)) = index::directory(*view, at)? else { return Ok(Step::End) };
            if let Some(removal) = removal
                && !past.covers(inode.parent, removal)?
            {
                return Ok(Step::End);
            }
            let is_inside = *top == InodeId::ROOT || (at == *top && read::inode(*view, at)?.is_some());
            Ok(if is_inside { Step::Found(()) } else { Step::Up(inode.parent) })
        })
    }

    /// Returns whether the client may know of an entry.
    fn admits(&mut self, key: &TrashKey, entry: &TrashedName) -> Result<bool, StorageError> {
        Ok(self.past.covers(key.parent, entry.removal(key.id))? && self.has(key.parent)?)
    }

    pub(super) fn require(&mut self, directory: InodeId) -> Result<(), Fault> {
        if self.has(directory)? { Ok(()) } else { Err(FsError::Stale.into()) }
    }

    /// Returns whether an inode has a name in the subtree, or has lost its last name there. Otherwise it may contain
    /// what was written through a hard link after the subtree had lost the inode.
    pub(super) fn owns(&mut self, id: InodeId, trashed: &TrashedInode, inode: &Inode) -> Result<bool, StorageError> {
        if id == keys::NO_INODE {
            return Ok(false);
        }
        if has_name(trashed, inode) {
            return ancestry::lies_within(self.view, id, self.top);
        }
        let was_covered =
            trashed.stamps.map_or(Ok(true), |stamps| self.past.covers(trashed.last_parent, stamps.last))?;
        Ok(was_covered && (self.top == InodeId::ROOT || self.has(trashed.last_parent)?))
    }

    fn find(&mut self, key: &TrashKey) -> Result<Option<(InodeId, TrashedInode)>, StorageError> {
        let Some(entry) = index::entry(self.view, key)? else { return Ok(None) };
        let (trashed, inode) = index::inode_of(self.view, &entry)?;
        Ok((self.admits(key, &entry)? && self.owns(entry.inode, &trashed, &inode)?).then_some((entry.inode, trashed)))
    }

    pub(super) fn period(&mut self, directory: InodeId, now: Timestamp) -> Result<TrashReply, Fault> {
        self.require(directory)?;
        read::requested_inode(self.view, directory)?;
        let is_excluded = exclusion::covers(self.view, directory, &mut ExclusionSearches::default())?;
        Ok(TrashReply::Period(index::summary(self.view, now)?.period, is_excluded))
    }

    pub(super) fn directories(&mut self, top: InodeId, mut after: Option<InodeId>) -> Result<TrashReply, Fault> {
        self.require(top)?;
        read::requested_inode(self.view, top)?;
        let mut below = Self::of(self.view, top);
        let (mut page, mut examined, mut bytes) = (Vec::new(), 0, 0);
        let few = small_tree::directories_with_entries(self.view, top)?;
        while !is_full(examined, bytes) {
            let Some(directory) = small_tree::next_with_entries(self.view, few.as_ref(), after)? else {
                return Ok(TrashReply::Directories(page, None));
            };
            (after, examined) = (Some(directory), examined + 1);
            if read::inode(self.view, directory)?.is_some()
                && below.has(directory)?
                && self.first(keys::trash_entries(directory))?.is_some()
            {
                let path = below.path(directory)?;
                examined += path.len();
                bytes += path.iter().map(|name| name.as_bytes().len()).sum::<usize>();
                page.push(TrashDirectory { directory, path });
            }
        }
        Ok(TrashReply::Directories(page, after))
    }

    /// Returns the first entry in a range of which the client may know.
    pub(super) fn first(&mut self, range: (Vec<u8>, Vec<u8>)) -> Result<Option<TrashKey>, StorageError> {
        let mut found = None;
        read::scan(self.view, range, Direction::Forward, &mut |key, value| {
            let key = KeyFields::of(key).trash_entry()?;
            found = self.admits(&key, &records::decode(value)?)?.then_some(key);
            Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found)
    }

    /// Returns the names that lead from the top to an existing directory of the subtree.
    pub(super) fn path(&self, mut directory: InodeId) -> Result<Vec<Name>, Fault> {
        let mut names = Vec::new();
        while directory != self.top {
            let entry = ancestry::indexed_entry(self.view, directory)?;
            let (parent, name) = entry.ok_or_else(|| corrupt(format!("directory {directory} has no name")))?;
            names.push(Name::new(name)?);
            directory = parent;
        }
        names.reverse();
        Ok(names)
    }

    pub(super) fn entries(
        &mut self,
        parent: InodeId,
        name: Option<&Name>,
        after: Option<&TrashKey>,
    ) -> Result<TrashReply, Fault> {
        self.require(parent)?;
        name.map(Name::check).transpose()?;
        let range = name.map_or_else(|| keys::trash_entries(parent), |name| keys::trash_versions(parent, name));
        let (view, mut page, mut bytes, mut next) = (self.view, Vec::<TrashEntry>::new(), 0, None);
        read::scan(view, rest_of(range, after.map(keys::trash_entry)), Direction::Forward, &mut |key, value| {
            if is_full(page.len(), bytes) {
                next = page.last().map(|last| last.key.clone());
                return Ok(ControlFlow::Break(()));
            }
            if let Some(entry) = self.describe(KeyFields::of(key).trash_entry()?, &records::decode(value)?)? {
                bytes += entry.key.name.as_bytes().len() + entry.contents.as_ref().map_or(0, Bytes::len);
                page.push(entry);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(TrashReply::Entries(page, next))
    }

    /// Returns `None` if the client must not know of the entry.
    pub(super) fn describe(&mut self, key: TrashKey, entry: &TrashedName) -> Result<Option<TrashEntry>, StorageError> {
        if !self.admits(&key, entry)? {
            return Ok(None);
        }
        let (id, (trashed, inode)) = (entry.inode, index::inode_of(self.view, entry)?);
        let (is_readable, survives) = (self.owns(id, &trashed, &inode)?, trashed.saved.is_none());
        let mut attributes = inode.attributes(id);
        if !survives && !inode.is_directory() {
            attributes.links = u32::try_from(trashed.entries).unwrap_or(u32::MAX);
        }
        let is_complete = has_name(&trashed, &inode)
            || (trashed.complete == Some(inode.data_version)
                && (!survives || read::claimants(self.view, id)?.is_empty()));
        let DirectorySettings { quota, schedule, class, .. } = trashed.settings;
        // A client may have buffered newer data for a file that still has a name, or had a writer.
        let may_be_buffered = survives && inode.is_file() && (inode.links > 0 || !is_complete);
        Ok(Some(TrashEntry {
            key,
            inode: id,
            kind: inode.kind,
            removed: entry.removed,
            additions: entry.additions,
            replaced: entry.replaced,
            attributes: is_readable.then_some(attributes),
            survives,
            may_be_incomplete: inode.is_file() && !is_complete,
            has_settings: quota.is_set() || schedule.is_some() || class.is_some(),
            was_excluded: trashed.was_excluded,
            contents: if is_readable && !may_be_buffered { contents(self.view, id, &inode)? } else { None },
        }))
    }

    pub(super) fn extents(&mut self, key: &TrashKey, from: u64) -> Result<TrashReply, Fault> {
        let (id, trashed) = self.find(key)?.ok_or(FsError::Stale)?;
        let inode = match trashed.saved {
            Some(saved) => read::regular(saved)?,
            None => read::file(self.view, id)?,
        };
        let (mut page, mut bytes, mut end) = (Vec::new(), 0, u64::MAX);
        file_map::visit(self.view, id, &inode, (from, u64::MAX), &mut |extent| {
            if is_full(page.len(), bytes) {
                end = extent.offset;
                return ControlFlow::Break(());
            }
            if let ExtentContent::Inline(inline) = &extent.content {
                bytes += inline.len();
            }
            page.push(extent);
            ControlFlow::Continue(())
        })?;
        Ok(TrashReply::Extents(page, end))
    }

    pub(super) fn label(&mut self, key: &TrashKey) -> Result<TrashReply, Fault> {
        let (id, trashed) = self.find(key)?.ok_or(FsError::Stale)?;
        let inode = match trashed.saved {
            Some(saved) => saved,
            None => read::requested_inode(self.view, id)?,
        };
        Ok(TrashReply::Label(read::label(self.view, &inode.attributes(id))?))
    }

    pub(super) fn xattrs(&mut self, key: &TrashKey, after: Option<&[u8]>) -> Result<TrashReply, Fault> {
        let (id, _) = self.find(key)?.ok_or(FsError::Stale)?;
        let range = rest_of(keys::xattrs(id), after.map(|name| keys::xattr(id, name)));
        let (mut page, mut bytes, mut has_more) = (Vec::new(), 0, false);
        read::scan(self.view, range, Direction::Forward, &mut |key, value| {
            has_more = is_full(page.len(), bytes);
            let mut fields = KeyFields::of(key);
            fields.u64()?;
            let name = fields.rest();
            if !has_more && !is_hidden_xattr(name) {
                let (_, Opaque(value)) = records::decode_versioned(value)?;
                bytes += name.len() + value.len();
                page.push((Bytes::copy_from_slice(name), value));
            }
            Ok(if has_more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(TrashReply::Xattrs(page, has_more))
    }
}

fn has_name(trashed: &TrashedInode, inode: &Inode) -> bool {
    trashed.saved.is_none() && inode.links > 0
}

/// Returns the part of a range that follows a key. The key comes from a client, and may lie outside the range.
fn rest_of((from, to): (Vec<u8>, Vec<u8>), after: Option<Vec<u8>>) -> (Vec<u8>, Vec<u8>) {
    let mut next = after.unwrap_or_default();
    next.push(0);
    (next.clamp(from, to.clone()), to)
}

/// Returns the target of a symlink, or the bytes of a file that consists of one inline extent.
fn contents(view: &dyn ReadView, id: InodeId, inode: &Inode) -> Result<Option<Bytes>, StorageError> {
    if inode.kind == NodeKind::Symlink {
        return Ok(read::latest::<Opaque>(view, &keys::symlink(id))?.map(|(_, Opaque(target))| target));
    }
    if inode.allocated == 0 || inode.size > tunables().inline_bytes as u64 || inode.trim.is_some() {
        return Ok(None);
    }
    Ok(match read::latest::<StoredExtent>(view, &keys::extent(id, 0))? {
        Some((_, StoredExtent { length, content: ExtentContent::Inline(bytes) })) if length == inode.size => {
            Some(bytes)
        }
        _ => None,
    })
}
