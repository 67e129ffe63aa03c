//! Describes the contents of the trash, for a person or for a purge.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client::api::Client;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::TrashKey;

use super::contents::{Contents, Found};
use super::neighbors::Neighbors;
use super::removals::groups;
use crate::error::Result;
use crate::tree::pinned_root;

/// A removed file or tree. What had been removed from the tree earlier is a removal of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The number that selects it for a restore or a purge.
    pub id: u64,
    /// The path of its top.
    pub path: PathBuf,
    /// The kind of its top.
    pub kind: NodeKind,
    /// When its top was removed.
    pub removed: Timestamp,
    /// The owner of its top, or `u32::MAX` if the top cannot be read.
    pub uid: u32,
    /// The number of names, including the top.
    pub entries: u64,
    /// The allocated bytes of its files.
    pub bytes: u64,
    /// The number of files that were open for writing.
    pub possibly_incomplete: u64,
}

/// The entries that a purge destroys.
#[derive(Clone, Debug, Default)]
pub struct Purge {
    /// The entries. The contents of a directory come before the directory.
    pub entries: Vec<TrashKey>,
    /// The allocated bytes of their files.
    pub bytes: u64,
    /// The number of files whose data outlives the purge, because they are open or have other names or entries.
    pub remaining_files: u64,
    /// The path of the entry with the given ID, or else the given path.
    pub top: PathBuf,
    /// The time from the first creation of an entry to the last removal.
    pub lifetime: (Timestamp, Timestamp),
    /// What stays beside a single file.
    pub neighbors: Neighbors,
}

/// Lists the removals at and below a path that are not older than `since`, oldest first.
pub async fn list(client: &Client, path: &Path, since: Option<Duration>) -> Result<Vec<Removal>> {
    let contents = Contents::read(&pinned_root(client)?, path).await?;
    let mut all = Vec::from_iter(groups(&contents, None).iter().rev().map(|group| describe(&group.members)));
    all.retain(|removal| since.is_none_or(|age| removal.removed.plus(age) >= contents.period.now));
    Ok(all)
}

fn describe(members: &[&Found]) -> Removal {
    let Found { path, entry } = members[0];
    Removal {
        id: entry.key.id,
        path: path.clone(),
        kind: entry.kind,
        removed: entry.removed,
        uid: entry.attributes.map_or(u32::MAX, |known| known.uid),
        entries: members.len() as u64,
        bytes: bytes_of(members),
        possibly_incomplete: members.iter().filter(|found| found.entry.may_be_incomplete).count() as u64,
    }
}

/// Selects every version at and below a path, or only the entry with this ID and all that was ever removed from it.
pub async fn select_for_purge(client: &Client, path: &Path, id: Option<u64>) -> Result<Purge> {
    let client = pinned_root(client)?;
    let contents = Contents::read(&client, path).await?;
    let (mut selected, mut inodes) = (Vec::new(), HashSet::new());
    for found in &contents.entries {
        if id.is_none_or(|id| id == found.entry.key.id) || inodes.contains(&found.entry.key.parent) {
            inodes.insert(found.entry.inode);
            selected.push(found);
        }
    }
    let entries = selected.iter().rev().map(|found| found.entry.key.clone()).collect();
    let top = id.and(selected.first()).map_or(&contents.path, |found| &found.path).clone();
    let created =
        selected.iter().map(|found| found.entry.attributes.map(|known| known.btime).unwrap_or_default()).min();
    let lifetime = created.zip(selected.iter().map(|found| found.entry.removed).max()).unwrap_or_default();
    let is_one_file = selected.first().is_some_and(|found| found.path == top);
    let neighbors = if is_one_file { Neighbors::of(&client, &selected).await? } else { Neighbors::default() };
    let (bytes, remaining_files) = (bytes_of(&selected), count_remaining(&selected));
    Ok(Purge { entries, bytes, remaining_files, top, lifetime, neighbors })
}

fn count_remaining(selected: &[&Found]) -> u64 {
    let mut others = HashMap::new();
    for Found { entry, .. } in selected.iter().filter(|found| found.entry.kind == NodeKind::File) {
        // The link count of a deleted file is its number of entries.
        let links = entry.attributes.filter(|_| !entry.survives).map_or(i64::MAX, |known| i64::from(known.links));
        *others.entry(entry.inode).or_insert(links) -= 1;
    }
    others.into_values().filter(|count| *count > 0).count() as u64
}

/// A file with several names counts once.
fn bytes_of(entries: &[&Found]) -> u64 {
    let mut seen = HashSet::new();
    let files = entries.iter().filter_map(|found| found.entry.attributes).filter(|file| seen.insert(file.inode));
    files.fold(0, |sum: u64, file| sum.saturating_add(file.allocated))
}
