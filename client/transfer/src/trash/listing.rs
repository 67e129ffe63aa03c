//! Selects the entries that a purge destroys.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use cairn_client::api::Client;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::trash::TrashKey;

use super::contents::{Contents, Found};
use super::neighbors::Neighbors;
use super::search::narrow;
use crate::error::Result;
use crate::tree::pinned_root;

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

/// Selects every version at and below a path, or only the entry with this ID and all that was ever removed from it.
pub async fn select_for_purge(client: &Client, path: &Path, id: Option<u64>) -> Result<Purge> {
    let client = pinned_root(client)?;
    let Some(path) = narrow(&client, path, id).await? else { return Ok(Purge::default()) };
    let contents = Contents::read(&client, &path).await?;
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
pub(super) fn bytes_of(entries: &[&Found]) -> u64 {
    let mut seen = HashSet::new();
    let files = entries.iter().filter_map(|found| found.entry.attributes).filter(|file| seen.insert(file.inode));
    files.fold(0, |sum: u64, file| sum.saturating_add(file.allocated))
}
