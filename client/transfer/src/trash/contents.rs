//! Reads all entries of the trash at and below a path. Several directories can have had one path, of which at most one
//! still exists.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client::api::{Client, parts_of};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::leftovers::LOG_SUFFIXES;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query};
use cairn_proto::protocol::trash::{GAP, TrashEntry, TrashKey, TrashPeriod, TrashRequest};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;

use crate::error::{Error, Result};
use crate::tree::no_directory;
use crate::window::for_all;

/// A request counts as this many entries towards a [`Limit`].
const REQUEST_COST: usize = 8;

/// How much a read of the entries below a path may cost.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    /// It gives up after this many entries.
    pub(super) entries: usize,
    /// It keeps the contents of small files up to this total.
    pub(super) inline_bytes: usize,
}

impl Limit {
    /// Reads all entries, but keeps no contents of files.
    pub(super) const NAMES: Self = Self { entries: usize::MAX, inline_bytes: 0 };

    /// Reads as many entries as this many pages hold.
    pub(super) fn pages(count: usize) -> Self {
        let entries = count.saturating_mul(tunables().server_page_entries as usize);
        Self { entries, inline_bytes: tunables().cached_inline_bytes }
    }
}

/// An entry with its path.
#[derive(Clone)]
pub(super) struct Found {
    pub(super) path: PathBuf,
    pub(super) entry: TrashEntry,
}

/// What the trash holds for a path.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) path: PathBuf,
    /// The entries at and below the path, newest first. A directory thus comes before its contents.
    pub(super) entries: Vec<Found>,
    /// The entries of the path's ancestors, from the root downwards.
    pub(super) above: Vec<Found>,
    /// The directories above the path whose early expiry can have taken a later copy of it, or the log of a database.
    pub(super) doubtful: Vec<(InodeId, PathBuf)>,
    /// It was read last, so it shows whether anything has expired during the search.
    pub(super) period: TrashPeriod,
    pub(super) is_excluded: bool,
    /// Whether the path is that of an existing file.
    pub(super) is_file: bool,
}

impl Contents {
    pub(super) async fn read(client: &Client, wanted: &Path) -> Result<Self> {
        Ok(Self::read_within(client, wanted, Limit::pages(usize::MAX)).await?.0)
    }

    /// Also returns whether the limit has sufficed. Otherwise, any entries below the path may be missing.
    #[boxed]
    pub(super) async fn read_within(client: &Client, wanted: &Path, mut limit: Limit) -> Result<(Self, bool)> {
        let (mut path, mut live, mut nearest) = (PathBuf::from("/"), Some(InodeId::ROOT), InodeId::ROOT);
        let (mut entries, mut above, mut is_file) = (Vec::<Found>::new(), Vec::new(), false);
        let mut doubtful = Vec::new();
        for name in names_of(wanted)? {
            is_file = false;
            let (outer, live_parent) = (path.clone(), live);
            let parents = Vec::from_iter(entries.iter().filter_map(directory_of).map(|(inode, _)| inode).chain(live));
            // The lookup comes first, because it makes a client with a delegation send its removals.
            if let Some(parent) = live {
                let found = look_up(client.clone(), parent, name.clone()).await?;
                is_file = found.is_some_and(|found| found.kind == NodeKind::File);
                live = found.filter(|found| found.kind == NodeKind::Directory).map(|found| found.inode);
            }
            (path, nearest) = (join(&path, &name), live.unwrap_or(nearest));
            above.append(&mut entries);
            let named = for_all(parents.clone(), |parent| versions(client.clone(), parent, name.clone())).await?;
            for (parent, listed) in parents.into_iter().zip(&named) {
                // The last version of a name expires after all others.
                let leads_on = !listed.is_empty() || (live.is_some() && live_parent == Some(parent));
                let has_file = listed.iter().any(|entry| entry.kind == NodeKind::File);
                doubtful.extend((has_file || !leads_on).then(|| (parent, outer.clone())));
            }
            entries.extend(named.into_iter().flatten().map(|entry| Found { path: path.clone(), entry }));
        }
        let mut directories = Vec::from_iter(entries.iter().filter_map(directory_of));
        recall(client.clone(), nearest).await?;
        let mut after = None;
        while let Some(top) = live.filter(|_| limit.entries > 0) {
            let (page, next) = client.trash(typed!(TrashRequest::Directories { top, after })).await.map_err(explain)?;
            let cost = if next.is_some() { Limit::pages(1).entries } else { 0 };
            limit.entries = limit.entries.saturating_sub(cost);
            if page.len() * REQUEST_COST > limit.entries {
                break;
            }
            let inodes = Vec::from_iter(page.iter().map(|found| found.directory));
            for_all(inodes, |inode| recall(client.clone(), inode)).await?;
            for found in page {
                directories
                    .push((found.directory, found.path.iter().fold(path.clone(), |path, name| join(&path, name))));
            }
            (live, after) = (next.and(live), next);
        }
        let is_whole = live.is_none() && descend(client, directories, &mut entries, limit).await?;
        entries.sort_unstable_by_key(|found| Reverse(found.entry.key.id));
        let (period, is_excluded) = client.trash(typed!(TrashRequest::Period(nearest))).await.map_err(explain)?;
        Ok((Self { path, entries, above, doubtful, period, is_excluded, is_file }, is_whole))
    }

    /// Reads a removed directory and all that was ever removed from it, without the contents of files.
    #[boxed]
    pub(super) async fn of_tree(client: &Client, top: Found) -> Result<Self> {
        let (path, directories, mut entries) = (top.path.clone(), Vec::from_iter(directory_of(&top)), vec![top]);
        descend(client, directories, &mut entries, Limit::NAMES).await?;
        entries.sort_unstable_by_key(|found| Reverse(found.entry.key.id));
        Ok(Self { path, entries, ..Self::default() })
    }

    /// Replaces the entries below the path by these, and by all that was ever removed from the directories among them.
    pub(super) async fn replace_entries(&mut self, client: &Client, mut tops: Vec<Found>) -> Result<()> {
        let directories = Vec::from_iter(tops.iter().filter_map(directory_of));
        descend(client, directories, &mut tops, Limit::pages(usize::MAX)).await?;
        self.entries.retain(|found| found.path == self.path);
        self.entries.append(&mut tops);
        self.entries.sort_unstable_by_key(|found| Reverse(found.entry.key.id));
        self.entries.dedup_by_key(|found| found.entry.key.id);
        Ok(())
    }

    /// If the path names removed files, adds the entries beside them that would be their logs if they were databases.
    #[boxed]
    pub(super) async fn add_logs(&mut self, client: &Client) -> Result<()> {
        let files = self.entries.iter().filter(|found| found.path == self.path && found.entry.kind == NodeKind::File);
        let places = BTreeSet::from_iter(files.map(|found| (found.entry.key.parent, found.entry.key.name.clone())));
        let mut logs = Vec::new();
        for (parent, name) in places {
            for suffix in LOG_SUFFIXES {
                let log = Name::new([name.as_bytes(), suffix.as_bytes()].concat()).ok();
                logs.extend(log.map(|log| (parent, log)));
            }
        }
        let listed = for_all(logs, |(parent, name)| versions(client.clone(), parent, name)).await?;
        for entry in listed.into_iter().flatten() {
            let path = self.path.with_file_name(OsStr::from_bytes(entry.key.name.as_bytes()));
            self.entries.push(Found { path, entry });
        }
        self.entries.sort_unstable_by_key(|found| Reverse(found.entry.key.id));
        Ok(())
    }

    /// Takes the gaps out of the entries, and adds those of the doubtful directories above the path.
    #[boxed]
    pub(super) async fn take_gaps(&mut self, client: &Client) -> Result<Vec<Found>> {
        let mut gaps = Vec::from_iter(self.entries.extract_if(.., |found| found.entry.is_gap()));
        let above = for_all(self.doubtful.clone(), |(inode, _)| gap_of(client.clone(), inode)).await?;
        for ((_, path), gap) in self.doubtful.iter().zip(above) {
            gaps.extend(gap.map(|entry| Found { path: path.join(GAP), entry }));
        }
        Ok(gaps)
    }

    /// Returns these entries and those of the removed directories that contained them, newest first.
    pub(super) fn with_ancestors<'a>(&'a self, selected: &[&'a Found]) -> Vec<&'a Found> {
        let ids: HashSet<u64> = selected.iter().map(|found| found.entry.key.id).collect();
        let (mut all, mut parents) = (Vec::new(), HashSet::new());
        for found in self.entries.iter().rev().chain(self.above.iter().rev()) {
            if ids.contains(&found.entry.key.id) || parents.contains(&found.entry.inode) {
                parents.insert(found.entry.key.parent);
                all.push(found);
            }
        }
        all.sort_unstable_by_key(|found| Reverse(found.entry.key.id));
        all
    }
}

/// Adds the entries of these directories, and of all removed directories below them. Returns whether the limit has
/// sufficed.
async fn descend(
    client: &Client,
    directories: Vec<(InodeId, PathBuf)>,
    entries: &mut Vec<Found>,
    mut limit: Limit,
) -> Result<bool> {
    // A directory that is removed during the search can be found twice.
    let mut seen: HashSet<InodeId> = directories.iter().map(|(inode, _)| *inode).collect();
    let mut pending = Vec::from_iter(directories.into_iter().map(|(inode, path)| (inode, path, None)));
    let (mut inline_bytes, mut vanished, mut has_gap) = (0, HashSet::new(), HashSet::new());
    while !pending.is_empty() {
        if pending.len() * REQUEST_COST > limit.entries {
            return Ok(false);
        }
        // Each request can return a full page.
        let requests = limit.entries.div_ceil(Limit::pages(1).entries).min(tunables().session_slots.into());
        let batch = pending.split_off(pending.len().saturating_sub(requests));
        let pages = for_all(batch.clone(), |(inode, _, after)| page(client.clone(), inode, None, after)).await?;
        for ((inode, path, after), page) in batch.into_iter().zip(pages) {
            vanished.extend(page.is_none().then_some(inode));
            let (mut listed, next) = page.unwrap_or_default();
            has_gap.extend(listed.iter().any(TrashEntry::is_gap).then_some(inode));
            // Entries of later pages may have expired in the meantime, and left a gap on an earlier one.
            if after.is_some() && next.is_none() && !has_gap.contains(&inode) {
                listed.extend(gap_of(client.clone(), inode).await?);
            }
            limit.entries = limit.entries.saturating_sub(REQUEST_COST + listed.len());
            for mut entry in listed {
                inline_bytes += entry.contents.as_ref().map_or(0, |bytes| bytes.len());
                if entry.kind == NodeKind::File && inline_bytes > limit.inline_bytes {
                    entry.contents = None;
                }
                let path = join(&path, &entry.key.name);
                if entry.kind == NodeKind::Directory && seen.insert(entry.inode) {
                    pending.push((entry.inode, path.clone(), None));
                }
                entries.push(Found { path, entry });
            }
            if next.is_some() {
                pending.push((inode, path, next));
            }
        }
    }
    // Such a directory must not return as if it had been empty.
    for found in entries.iter_mut().filter(|found| vanished.contains(&found.entry.inode)) {
        found.entry.attributes = None;
    }
    Ok(true)
}

async fn gap_of(client: Client, directory: InodeId) -> Result<Option<TrashEntry>> {
    let named = versions(client, directory, Name::new(GAP).expect("the constant is a valid name")).await?;
    Ok(named.into_iter().find(TrashEntry::is_gap))
}

/// Returns the entries of one name.
pub(super) async fn versions(client: Client, directory: InodeId, name: Name) -> Result<Vec<TrashEntry>> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let (listed, next) = page(client.clone(), directory, Some(name.clone()), after).await?.unwrap_or_default();
        all.extend(listed);
        if next.is_none() {
            return Ok(all);
        }
        after = next;
    }
}

/// Returns `None` if the directory has just left the trash, with its contents.
async fn page(
    client: Client,
    directory: InodeId,
    name: Option<Name>,
    after: Option<TrashKey>,
) -> Result<Option<(Vec<TrashEntry>, Option<TrashKey>)>> {
    match client.trash(typed!(TrashRequest::Entries { directory, name, after })).await {
        Err(ClientError::Fs(FsError::Stale)) => Ok(None),
        listed => listed.map(Some).map_err(explain),
    }
}

/// Makes the client that has buffered changes to an inode send them, if the inode still exists.
pub(super) async fn recall(client: Client, inode: InodeId) -> Result<()> {
    match client.query(None, typed!(Query::Attributes { inode })).await {
        Ok(_) | Err(ClientError::Fs(FsError::Stale)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Looks up a live name without taking a lease.
pub(super) async fn look_up(client: Client, parent: InodeId, name: Name) -> Result<Option<Attributes>> {
    match client.query(None, typed!(Query::Lookup { parent, name })).await {
        Err(ClientError::Fs(FsError::NotFound | FsError::Stale)) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Converts the error of a request about the trash.
pub(super) fn explain(error: ClientError) -> Error {
    match error {
        ClientError::Fs(FsError::Stale) => Error::TrashChanged,
        error => error.into(),
    }
}

pub(super) fn names_of(path: &Path) -> Result<Vec<Name>> {
    parts_of(path).into_iter().map(|part| Name::new(part).map_err(|_| no_directory(path))).collect()
}

fn directory_of(found: &Found) -> Option<(InodeId, PathBuf)> {
    (found.entry.kind == NodeKind::Directory).then(|| (found.entry.inode, found.path.clone()))
}

pub(super) fn join(directory: &Path, name: &Name) -> PathBuf {
    directory.join(OsStr::from_bytes(name.as_bytes()))
}
