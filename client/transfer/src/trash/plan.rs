//! Compares the selected entries with the live directories, and finds the gaps. It changes nothing.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client::api::{Client, Resolved, View};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::leftovers::{database_of, fits, has_temporary_name};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind};
use cairn_proto::protocol::trash::{TrashEntry, TrashRequest};
use cairn_proto::typed;

use super::contents::{Found, explain, join, look_up};
use super::left_out::{LeftOut, Reason};
use crate::change::Place;
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::ranges::are_equal;
use crate::tree::{Tree, no_directory};
use crate::window::for_all;

/// The result of a restore, or the forecast of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// The files and the tops of the trees that have returned.
    pub paths: Vec<PathBuf>,
    /// The number of names that have returned.
    pub entries: u64,
    /// The allocated bytes of their files.
    pub bytes: u64,
    /// The number of names that were there already.
    pub present: u64,
    /// What has not returned because another file has its name.
    pub taken: Vec<PathBuf>,
    /// What has not returned because it bypassed the trash, has expired early, or exists only outside the client's grant.
    pub unavailable: Vec<PathBuf>,
    /// The files that were open for writing when they were removed, whether this run or an earlier one restored them.
    pub possibly_incomplete: Vec<PathBuf>,
    /// Whether a part of what was asked for may have expired.
    pub expired: bool,
    /// Whether a later version, or a part of the removal, may never have been kept. A warning gives the reason.
    pub is_doubtful: bool,
    /// The time of the latest removal that has expired anywhere in the cluster, if `expired` is set.
    pub expired_until: Timestamp,
    /// The directories that are known to have lost entries of the selected period, whose names are unknown.
    pub expired_in: Vec<PathBuf>,
    /// The time of the earliest removal that was selected.
    pub since: Timestamp,
    /// The number of other names below the path, which were removed at other times.
    pub older: u64,
    /// What has stayed in the trash, newest first.
    pub left_out: Vec<LeftOut>,
}

impl Restored {
    /// Returns whether all that was asked for is known to be back.
    pub fn is_complete(&self) -> bool {
        let has_gap = self.expired || !self.expired_in.is_empty() || self.left_out.iter().any(|left| left.is_missing);
        let has_gap = has_gap || self.is_doubtful;
        self.taken.is_empty() && self.unavailable.is_empty() && self.possibly_incomplete.is_empty() && !has_gap
    }
}

/// A name that is to be created.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) path: PathBuf,
    /// The parent is a live directory for the top of a gap, and otherwise the original of an earlier item.
    pub(super) place: Place,
    /// The index of the top of its gap.
    pub(super) top: usize,
    pub(super) original: Attributes,
    /// It is `None` for the copy of a live directory, in a restore to another place.
    pub(super) entry: Option<TrashEntry>,
}

#[derive(Default)]
pub(super) struct Plan {
    /// A directory comes before its contents.
    pub(super) items: Vec<Item>,
    /// The names that are wanted in each live directory, whether they exist or not.
    pub(super) names: BTreeMap<InodeId, Vec<Name>>,
    /// The files that have been restored already, by their originals.
    pub(super) copies: HashMap<InodeId, InodeId>,
    /// The live directories whose modes allow more than those of their removed predecessors.
    pub(super) wider: Vec<PathBuf>,
    /// The selected entries that must not return to this destination, by their IDs.
    pub(super) refused: HashMap<u64, Reason>,
    pub(super) report: Restored,
}

/// The newest entry of each path. A live directory that leads to entries has none.
type Wanted<'a> = BTreeMap<&'a Path, Option<&'a TrashEntry>>;

/// A directory of the destination, with the top of its gap unless it exists.
type Parent = (PathBuf, InodeId, Option<usize>);

fn is_directory(wanted: Option<&TrashEntry>) -> bool {
    wanted.is_none_or(|entry| entry.kind == NodeKind::Directory)
}

/// The owner of the newest directory of each path.
type Owners<'a> = HashMap<&'a Path, Option<u32>>;

/// Returns the owners of the live directories that lead to entries, and whose paths removed directories had, too.
async fn live_owners<'a>(client: &Client, selected: &[&'a Found]) -> Result<Owners<'a>> {
    let removed: HashSet<InodeId> = selected.iter().map(|found| found.entry.inode).collect();
    let (mut live, mut owners) = (HashSet::<&Path>::new(), Owners::new());
    for Found { path, entry } in selected.iter().copied() {
        if !removed.contains(&entry.key.parent) {
            live.extend(path.ancestors().skip(1));
        }
    }
    for &found in selected {
        let Found { path, entry } = found;
        if entry.kind == NodeKind::Directory && live.remove(path.as_path()) {
            let (attributes, _) = original(client, path, None).await?;
            owners.insert(path.as_path(), attributes.map(|known| known.uid));
        }
    }
    Ok(owners)
}

/// Merges directories with the same path. Between a file and a directory, the later removal decides. A directory is
/// left out and added to `taken` if a later one has another owner, because one would get the files of the other.
fn merge<'a>(selected: &[&'a Found], mut owners: Owners<'a>, taken: &mut Vec<PathBuf>) -> Wanted<'a> {
    let (mut wanted, mut left_out) = (Wanted::new(), HashSet::new());
    for Found { path, entry } in selected.iter().copied() {
        if left_out.contains(&entry.key.parent) {
            left_out.insert(entry.inode);
            continue;
        }
        if path.ancestors().find_map(|at| wanted.get(at)).is_some_and(|nearest| !is_directory(*nearest)) {
            continue;
        }
        let owner = entry.attributes.map(|known| known.uid);
        if entry.kind == NodeKind::Directory && *owners.entry(path.as_path()).or_insert(owner) != owner {
            left_out.insert(entry.inode);
            taken.push(path.clone());
            continue;
        }
        let newest = wanted.entry(path.as_path()).or_insert(Some(entry));
        if newest.is_none() && entry.kind == NodeKind::Directory {
            *newest = Some(entry);
        }
        let missing = Vec::from_iter(path.ancestors().skip(1).take_while(|at| !wanted.contains_key(at)));
        wanted.extend(missing.into_iter().map(|at| (at, None)));
    }
    wanted
}

fn last_name(path: &Path) -> Result<Name> {
    Name::new(path.file_name().unwrap_or_default().as_bytes().to_vec()).map_err(|_| no_directory(path))
}

/// Divides the paths below `base` by their depth.
fn levels<'a>(wanted: &Wanted<'a>, base: &Path) -> Vec<Vec<&'a Path>> {
    let mut levels = BTreeMap::<usize, Vec<&Path>>::new();
    for path in wanted.keys().copied().filter(|path| *path != base && path.starts_with(base)) {
        levels.entry(path.iter().count()).or_default().push(path);
    }
    levels.into_values().collect()
}

impl Plan {
    /// Plans the return of entries at and below `top`, to their places or to the directory `to`.
    pub(super) async fn make(client: &Client, selected: &[&Found], top: &Path, to: Option<&Path>) -> Result<Self> {
        let (mut plan, root) = (Self::default(), Path::new("/"));
        let wanted = merge(selected, live_owners(client, selected).await?, &mut plan.report.taken);
        let (base, to) = match to {
            None => (root, root.to_owned()),
            Some(to) if is_directory(wanted[top]) => (top, root.join(to)),
            Some(to) => (top.parent().unwrap_or(root), root.join(to)),
        };
        let start = match client.resolve(View::Uncached, InodeId::ROOT, &to).await? {
            Resolved::Directory(inode) => {
                // An earlier run may have created the directory, and left its staging directory beside it.
                if inode != InodeId::ROOT {
                    plan.names.insert(client.parent(inode).await?, Vec::from_iter(last_name(&to).ok()));
                }
                Some((to, inode, None))
            }
            Resolved::LastMissing(parent, name) => {
                plan.names.insert(parent, vec![name.clone()]);
                plan.add(to, Place { parent, name }, None, original(client, base, wanted[base]).await?)
            }
            _ => return Err(no_directory(&to)),
        };
        let mut parents: HashMap<&Path, Parent> = start.map(|start| (base, start)).into_iter().collect();
        for level in levels(&wanted, base) {
            let (mut steps, mut lookups) = (Vec::new(), Vec::new());
            for source in level {
                let Some((path, parent, gap)) = parents.get(source.parent().unwrap_or(root)) else { continue };
                let place = Place { parent: *parent, name: last_name(source)? };
                if gap.is_none() {
                    plan.names.entry(*parent).or_default().push(place.name.clone());
                    lookups.push((place.clone(), wanted[source].cloned()));
                }
                steps.push((source, join(path, &place.name), place, *gap));
            }
            let mut found = for_all(lookups, |(place, entry)| examine(client.clone(), place, entry)).await?.into_iter();
            for (source, path, place, gap) in steps {
                let occupant = if gap.is_none() { found.next().flatten() } else { None };
                let is_named = top.starts_with(source);
                if occupant.is_none() && !is_named && plan.refuses(source, &wanted, gap.is_none()) {
                    continue;
                }
                let parent = match occupant {
                    None => plan.add(path, place, gap, original(client, source, wanted[source]).await?),
                    Some((live, true)) => plan.keep(path, &live, wanted[source]),
                    Some((_, false)) => {
                        plan.report.taken.push(path);
                        plan.refused.extend(wanted[source].map(|entry| (entry.key.id, Reason::Taken)));
                        None
                    }
                };
                if let Some(parent) = parent {
                    parents.insert(source, parent);
                }
            }
        }
        Ok(plan)
    }

    /// Returns whether an entry could harm what is there, and records that. A database is planned before its log.
    fn refuses(&mut self, source: &Path, wanted: &Wanted<'_>, has_live_parent: bool) -> bool {
        let Some(entry) = wanted[source] else { return false };
        let reason = match database_of(source, entry) {
            Some(path) => {
                let database = wanted.get(path.as_path()).copied().flatten();
                let returns = database.is_some_and(|it| fits(entry, it) && !self.refused.contains_key(&it.key.id));
                (!returns).then_some(Reason::Log)
            }
            None => (has_live_parent && has_temporary_name(entry)).then_some(Reason::Temporary),
        };
        self.refused.extend(reason.map(|reason| (entry.key.id, reason)));
        reason.is_some()
    }

    fn add(&mut self, path: PathBuf, place: Place, gap: Option<usize>, original: Original) -> Option<Parent> {
        let (Some(original), entry) = original else {
            self.report.unavailable.push(path);
            return None;
        };
        let top = gap.unwrap_or(self.items.len());
        self.items.push(Item { path: path.clone(), place, top, original, entry });
        (original.kind == NodeKind::Directory).then_some((path, original.inode, Some(top)))
    }

    fn keep(&mut self, path: PathBuf, live: &Attributes, entry: Option<&TrashEntry>) -> Option<Parent> {
        if let Some(entry) = entry {
            self.report.present += 1;
            self.copies.insert(entry.inode, live.inode);
            if entry.kind == NodeKind::Directory
                && entry.attributes.is_some_and(|old| live.mode & !old.mode & 0o077 != 0)
            {
                self.wider.push(path.clone());
            }
            if entry.may_be_incomplete {
                self.report.possibly_incomplete.push(path.clone());
            }
        }
        is_directory(entry).then_some((path, live.inode, None))
    }

    /// Returns the indexes of the tops of the gaps.
    pub(super) fn tops(&self) -> Vec<usize> {
        (0..self.items.len()).filter(|index| self.items[*index].top == *index).collect()
    }

    /// Completes the report. `taken` are the gaps that another client has filled in the meantime.
    pub(super) fn into_report(self, taken: &HashSet<usize>) -> Restored {
        let (mut report, mut seen) = (self.report, HashSet::new());
        for (index, Item { path, top, original, entry, .. }) in self.items.into_iter().enumerate() {
            if taken.contains(&top) {
                report.taken.extend((top == index).then_some(path));
                continue;
            }
            report.entries += 1;
            if seen.insert(original.inode) {
                report.bytes = report.bytes.saturating_add(original.allocated);
            }
            if entry.is_some_and(|entry| entry.may_be_incomplete) {
                report.possibly_incomplete.push(path.clone());
            }
            report.paths.extend((top == index).then_some(path));
        }
        report
    }
}

/// The attributes of what is copied, unless they cannot be read, and its entry.
type Original = (Option<Attributes>, Option<TrashEntry>);

/// A directory without a selected entry is copied from the live one.
async fn original(client: &Client, path: &Path, entry: Option<&TrashEntry>) -> Result<Original> {
    if let Some(entry) = entry {
        return Ok((entry.attributes, Some(entry.clone())));
    }
    let Resolved::Directory(inode) = client.resolve(View::Uncached, InodeId::ROOT, path).await? else {
        return Err(Error::TrashChanged);
    };
    Ok((Some(live_tree(client).attributes(inode).await?), None))
}

/// Returns the inode that has a name, and whether it counts as the wanted one. A file does if it has the same owner,
/// modification time and contents.
async fn examine(client: Client, place: Place, entry: Option<TrashEntry>) -> Result<Option<(Attributes, bool)>> {
    let Some(found) = look_up(client.clone(), place.parent, place.name).await? else { return Ok(None) };
    let Some(entry) = entry else { return Ok(Some((found, found.kind == NodeKind::Directory))) };
    if entry.kind == NodeKind::Directory {
        // Another user could otherwise get the files by creating a directory of that name.
        return Ok(Some((found, entry.attributes.is_some_and(|old| (old.kind, old.uid) == (found.kind, found.uid)))));
    }
    let (tree, looks) = (live_tree(&client), |of: Attributes| (of.kind, of.uid, of.size, of.mtime, of.device));
    let is_same = match entry.contents.clone() {
        _ if found.inode == entry.inode => true,
        _ if entry.attributes.map(looks) != Some(looks(found)) => false,
        Some(target) if found.kind == NodeKind::Symlink => tree.node(&found).await? == NewNode::Symlink(target),
        _ => found.kind != NodeKind::File || has_same_bytes(&tree, &entry, &found).await?,
    };
    Ok(Some((found, is_same)))
}

/// Compares a removed file with a live one of the same size. Only the data that they store differently is read.
async fn has_same_bytes(tree: &Tree, entry: &TrashEntry, live: &Attributes) -> Result<bool> {
    let mut from = 0;
    while from < live.size {
        let request = typed!(TrashRequest::Extents { entry: entry.key.clone(), from });
        let (extents, end) = tree.client.trash(request).await.map_err(explain)?;
        let range = from..end.min(live.size);
        let mut removed = Cursor::loaded((tree, entry.inode), range.clone(), extents);
        if !are_equal(&mut removed, &mut Cursor::new(Some((tree, live.inode)), range.clone()), vec![range]).await? {
            return Ok(false);
        }
        from = end;
    }
    Ok(true)
}

/// Returns a reader of the present state.
pub(super) fn live_tree(client: &Client) -> Tree {
    Tree { client: client.clone(), snapshot: SnapshotId(0), top: InodeId::ROOT, is_live: true }
}
