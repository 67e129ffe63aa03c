//! Searches the trash in the order of the removals. The name and the place of an entry follow from its key, so the
//! records of other entries are not read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::{MAX_PATTERN_BYTES, TrashDirectory, TrashEntry, TrashFinds, TrashKey, TrashSearch};
use glob::Pattern;

use super::exclusion::is_full;
use super::reads::Subtree;
use super::{index, queues};
use crate::fault::{Fault, corrupt};
use crate::keys::{self, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, TrashedName};
use crate::storage::{ReadView, StorageError};

/// The search for the name of a removed directory counts as this many entries of a page.
const BISECTION_COST: usize = 4;

/// Returns a page of a search by a client that may see `granted`.
pub(super) fn page(view: &dyn ReadView, granted: &mut Subtree<'_>, wanted: &TrashSearch) -> Result<TrashFinds, Fault> {
    granted.require(wanted.top)?;
    read::requested_inode(view, wanted.top)?;
    let compile = |text: &str| (text.len() <= MAX_PATTERN_BYTES).then(|| Pattern::new(text).ok()).flatten();
    let pattern = wanted.pattern.as_deref().map(|text| compile(text).ok_or(FsError::Invalid)).transpose()?;
    let second = |time: Timestamp| u64::try_from(time.seconds).unwrap_or(0);
    let from = wanted.position.unwrap_or((wanted.since.map_or(0, second), 0));
    let (queued, mut next) = match wanted.id {
        Some(id) => queues::with_id(view, id, wanted.position)?,
        None => queues::in_order(view, from, wanted.before.map_or(u64::MAX, |before| second(before) + 1))?,
    };
    let (mut places, mut below, mut candidates) = (Places::default(), Subtree::of(view, wanted.top), Vec::new());
    for (position, key) in queued {
        if is_full(places.work, 0) {
            next = Some(position);
            break;
        }
        let name = String::from_utf8_lossy(key.name.as_bytes());
        let has_name = pattern.as_ref().is_none_or(|pattern| pattern.matches(&name));
        // The end of a page must not tell a confined client whether the names of others match.
        if !has_name && wanted.top == InodeId::ROOT {
            continue;
        }
        if places.add(view, &mut below, key.parent, &wanted.path)? && has_name {
            candidates.push((position, key));
        }
    }
    places.name_removed(view)?;
    let (mut finds, mut sent, mut bytes) = (TrashFinds { next, ..TrashFinds::default() }, BTreeSet::new(), 0);
    for (position, key) in candidates {
        if is_full(0, bytes) {
            finds.next = Some(position);
            break;
        }
        let (existing, above) = places.of(key.parent)?;
        let path = &places.existing[&existing];
        let names = path.iter().chain(above.iter().map(|(_, key)| &key.name)).chain([&key.name]);
        if !names.take(wanted.path.len()).eq(&wanted.path) {
            continue;
        }
        let Some(entry) = described(view, granted, &key)?.filter(|entry| wanted.accepts(entry)) else { continue };
        if sent.insert(existing) {
            bytes += path.iter().map(|name| name.as_bytes().len()).sum::<usize>();
            finds.existing.push(TrashDirectory { directory: existing, path: path.clone() });
        }
        for (_, key) in above.into_iter().filter(|(directory, _)| sent.insert(*directory)) {
            bytes += key.name.as_bytes().len();
            finds.removed.extend(described(view, granted, key)?);
        }
        bytes += key.name.as_bytes().len() + entry.contents.as_ref().map_or(0, Bytes::len);
        finds.entries.push((entry, index::is_superseded(view, &key)?));
    }
    Ok(finds)
}

/// Describes an entry without the contents of a file.
fn described(view: &dyn ReadView, granted: &mut Subtree<'_>, key: &TrashKey) -> Result<Option<TrashEntry>, Fault> {
    let Some(stored) = index::entry(view, key)? else { return Ok(None) };
    let Some(entry) = granted.describe(key.clone(), &stored)? else { return Ok(None) };
    Ok(Some(TrashEntry { contents: entry.contents.filter(|_| entry.kind != NodeKind::File), ..entry }))
}

/// An existing directory, and the removed directories that lead down from it, with their entries.
type Place<'p> = (InodeId, Vec<(InodeId, &'p TrashKey)>);

/// The directories above the entries of one page.
#[derive(Default)]
struct Places {
    /// The paths of existing directories, from the top of the search.
    existing: BTreeMap<InodeId, Vec<Name>>,
    /// The existing directories that lie elsewhere.
    outside: BTreeSet<InodeId>,
    /// The parent of each removed directory, and whether the wanted path may lead to it.
    parents: BTreeMap<InodeId, (InodeId, bool)>,
    /// The entries of those removed directories to which it may lead.
    entries: BTreeMap<InodeId, TrashKey>,
    /// What the visits of these directories cost, in entries of a page.
    work: usize,
}

impl Places {
    /// Traces a directory to an existing one, and returns whether the wanted path may lead to its entries.
    fn add(
        &mut self,
        view: &dyn ReadView,
        below: &mut Subtree<'_>,
        mut at: InodeId,
        path: &[Name],
    ) -> Result<bool, Fault> {
        let mut chain = Vec::new();
        let may_match = loop {
            if let Some((_, may_match)) = self.parents.get(&at) {
                break *may_match;
            }
            if self.outside.contains(&at) {
                break false;
            }
            if let Some(names) = self.existing.get(&at) {
                break names.iter().zip(path).all(|(name, wanted)| name == wanted);
            }
            if let Some(saved) = index::trashed(view, at)?.and_then(|trashed| trashed.saved) {
                // This preliminary answer ends the loop if damaged records form a cycle.
                self.parents.insert(at, (saved.parent, false));
                chain.push((at, saved.parent));
                at = saved.parent;
            } else if !below.has(at)? {
                self.outside.insert(at);
            } else {
                let names = below.path(at)?;
                self.work += 1 + names.len();
                self.existing.insert(at, names);
            }
        };
        self.work += chain.len() * BISECTION_COST;
        self.parents.extend(chain.into_iter().map(|(directory, parent)| (directory, (parent, may_match))));
        Ok(may_match)
    }

    /// Finds the entries of the removed directories by their numbers. Those from below feature level 9 do not record
    /// them, and take one pass over the entries of their parent.
    fn name_removed(&mut self, view: &dyn ReadView) -> Result<(), StorageError> {
        let mut missing = BTreeMap::<InodeId, BTreeSet<InodeId>>::new();
        for (directory, (parent, _)) in self.parents.iter().filter(|(_, (_, may_match))| *may_match) {
            let stamps = index::trashed(view, *directory)?.and_then(|trashed| trashed.stamps);
            if let Some((_, key)) = stamps.map_or(Ok(None), |stamps| queues::bisect(view, stamps.last.id))? {
                self.entries.insert(*directory, key);
            } else {
                missing.entry(*parent).or_default().insert(*directory);
            }
        }
        for (parent, mut directories) in missing {
            read::scan(view, keys::trash_entries(parent), Direction::Forward, &mut |key, value| {
                let TrashedName { inode, .. } = records::decode(value)?;
                if directories.remove(&inode) {
                    self.entries.insert(inode, KeyFields::of(key).trash_entry()?);
                }
                Ok(if directories.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
        }
        Ok(())
    }

    fn of(&self, mut at: InodeId) -> Result<Place<'_>, StorageError> {
        let mut above = Vec::new();
        while let Some((parent, _)) = self.parents.get(&at) {
            let key = self.entries.get(&at).ok_or_else(|| corrupt(format!("the trash lacks directory {at}")))?;
            above.push((at, key));
            at = *parent;
        }
        above.reverse();
        Ok((at, above))
    }
}
