//! Lists what a restore leaves in the trash, why it does so, and whether the result may lack it.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::leftovers::{database_of, has_temporary_name};
use cairn_proto::protocol::metadata::NodeKind;

use super::contents::{Contents, Found};
use super::removals::{SHORT_PAUSE, Span, young_entries};

/// Why an entry has not returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It has the name of a lock or of a program's working file.
    Temporary,
    /// It is a log that is incomplete, or whose database does not return in the matching version.
    Log,
    /// It existed for less than a minute, so it may be a program's working file.
    Young,
    /// A rename gave its name to another file.
    Replaced,
    /// Another file has its name now.
    Taken,
    /// It belongs to another removal.
    OtherTime,
}

/// A file or a tree that has stayed in the trash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOut {
    /// Its original path.
    pub path: PathBuf,
    /// The number that selects it for a restore.
    pub id: u64,
    /// The directory that such a restore needs as its destination, if any.
    pub to: Option<PathBuf>,
    /// Why it has not returned.
    pub reason: Reason,
    /// Whether it may be a part of what was asked for, so that the restore is incomplete.
    pub is_missing: bool,
}

/// What a restore has chosen.
pub(super) struct Choice<'a> {
    pub(super) top: &'a Path,
    pub(super) to: Option<&'a Path>,
    /// The selected entries and their ancestors.
    pub(super) selected: &'a [&'a Found],
    /// Those of them that the state of the destination keeps from returning, by their IDs.
    pub(super) refused: &'a HashMap<u64, Reason>,
    /// A removal may belong to the selection if it preceded this time by at most this duration.
    pub(super) period: (Duration, Timestamp),
}

impl Choice<'_> {
    /// Returns the last version of each name that has not returned, newest first. A tree takes one item.
    pub(super) fn left_out(&self, contents: &Contents) -> Vec<LeftOut> {
        let ids: HashSet<u64> = self.selected.iter().map(|found| found.entry.key.id).collect();
        let inodes: HashSet<InodeId> = self.selected.iter().map(|found| found.entry.inode).collect();
        let chosen: HashMap<&Path, &Found> = self.selected.iter().rev().map(|&it| (it.path.as_path(), it)).collect();
        let mut files = self.selected.to_vec();
        files.retain(|found| database_of(&found.path, &found.entry).is_none());
        let (span, young) = (Span::of(&files), young_entries(contents));
        let first = files.last().map_or(u64::MAX, |found| found.entry.key.id);
        // If the restore undoes the removal of its top, a later directory of that name is not its subject.
        let whole = self.selected.iter().find(|found| found.path.starts_with(self.top));
        let whole = whole.filter(|found| found.path == self.top);
        let is_file = whole.is_some_and(|found| found.entry.kind != NodeKind::Directory);
        let base = if is_file { self.top.parent().unwrap_or(self.top) } else { self.top };
        let parents: HashSet<InodeId> = contents.entries.iter().map(|found| found.entry.key.parent).collect();
        let (mut all, mut paths, mut hidden) = (Vec::new(), HashSet::<&Path>::new(), HashSet::new());
        for found in &contents.entries {
            let Found { path, entry } = found;
            let (id, database) = (entry.key.id, database_of(path, entry));
            let (refusal, is_directory) = (self.refused.get(&id).copied(), entry.kind == NodeKind::Directory);
            let is_log_of_top = database.as_deref() == Some(self.top);
            if !(path.starts_with(self.top) || is_log_of_top) || (ids.contains(&id) && refusal.is_none()) {
                continue;
            }
            hidden.extend(is_directory.then_some(entry.inode));
            let is_superseded = !is_directory && (chosen.contains_key(path.as_path()) || !paths.insert(path));
            if hidden.contains(&entry.key.parent) || (is_superseded && refusal.is_none()) {
                continue;
            }
            let is_in_tree = inodes.contains(&entry.key.parent);
            let is_subject = whole.is_none() || is_log_of_top || is_in_tree;
            let is_recent = is_subject && entry.removed.plus(self.period.0) >= self.period.1;
            let reason = refusal.unwrap_or_else(|| reason_for(found, is_recent && young.contains(&id)));
            if refusal.is_none() && !is_recent && reason != Reason::OtherTime {
                continue;
            }
            // Nothing tells a program's own removal from a part of the user's removal that happened at the same moment.
            let is_amid = span.is_near(entry.removed, SHORT_PAUSE);
            let has_data = entry.attributes.is_none_or(|known| known.size > 0) || parents.contains(&entry.inode);
            let is_missing = match reason {
                // Git links a temporary file to its final name, so that inode returns anyway.
                Reason::Temporary if refusal.is_none() && inodes.contains(&entry.inode) => false,
                Reason::Temporary => (has_data && is_amid) || (is_in_tree && id > first),
                Reason::Log => {
                    let database = database.and_then(|path| chosen.get(path.as_path()).copied());
                    has_data && (is_amid || database.is_some_and(|it| it.entry.key.id < id))
                }
                Reason::Young => is_amid || (has_data && !is_in_tree),
                Reason::Taken => true,
                Reason::Replaced | Reason::OtherTime => false,
            };
            let (to, is_missing) = (self.destination(found, reason, base), is_missing || ids.is_empty());
            all.push(LeftOut { path: path.clone(), id, to, reason, is_missing });
        }
        all
    }

    /// Returns where an entry must go to join the restored ones, or to lie beside the file that has its name.
    fn destination(&self, Found { path, entry }: &Found, reason: Reason, base: &Path) -> Option<PathBuf> {
        let moved = self.to.map(|to| Path::new("/").join(to).join(path.strip_prefix(base).unwrap_or(path)));
        if reason == Reason::Taken || (reason == Reason::Replaced && moved.is_none()) {
            return Some(moved.as_ref().unwrap_or(path).with_file_name(format!("restored-{}", entry.key.id)));
        }
        if entry.kind == NodeKind::Directory { moved } else { moved?.parent().map(Path::to_owned) }
    }
}

fn reason_for(Found { path, entry }: &Found, is_young: bool) -> Reason {
    if database_of(path, entry).is_some() {
        Reason::Log
    } else if has_temporary_name(entry) {
        Reason::Temporary
    } else if entry.replaced {
        Reason::Replaced
    } else if is_young {
        Reason::Young
    } else {
        Reason::OtherTime
    }
}
