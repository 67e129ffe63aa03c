//! Decides which entries were removed together, and which of them a restore takes. The cluster sees only single calls,
//! so a removal is traced backwards from its last call until there is a pause.
//!
//! The rules are stricter for short-lived entries. Programs remove their lock files and journals all the time, and
//! would be misled by their return.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;

use super::contents::{Contents, Found};

/// The longest pause within a removal. It outlasts a change of the leader, or a prompt of `rm`.
pub(super) const PAUSE: Duration = Duration::from_secs(60);
/// An entry is short-lived if it was younger than this.
const SHORT_LIFE: Duration = Duration::from_secs(60);
/// The longest pause after a short-lived entry.
const SHORT_PAUSE: Duration = Duration::from_secs(10);
/// The same if its name has been removed before.
const REPEATED_PAUSE: Duration = Duration::from_secs(1);

/// What a restore takes of the entries at and below its path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Selection {
    /// The last removal.
    #[default]
    Latest,
    /// The newest version of each name that was removed within this time, by the leader's clock.
    Since(Duration),
    /// The removal with this ID.
    Id(u64),
}

/// An entry, and everything below it that was removed with it.
pub(super) struct Group<'a> {
    /// The entries, newest first. The first one is the top.
    pub(super) members: Vec<&'a Found>,
    start: Timestamp,
    /// The time until which the removal of the top may have continued with other entries, if it may have.
    continues_until: Option<Timestamp>,
}

/// Divides the entries into groups, newest first. The entry with the ID `top` starts its own group.
pub(super) fn groups(contents: &Contents, top: Option<u64>) -> Vec<Group<'_>> {
    let mut removals = HashMap::<(InodeId, &Name), usize>::new();
    for Found { entry, .. } in contents.entries.iter().filter(|found| !found.entry.replaced) {
        *removals.entry((entry.key.parent, &entry.key.name)).or_default() += 1;
    }
    let (mut all, mut group_of) = (Vec::<Group<'_>>::new(), HashMap::<InodeId, usize>::new());
    let mut last_additions = HashMap::new();
    for found in &contents.entries {
        let (entry, parent) = (&found.entry, found.entry.key.parent);
        // Only the last removal of a name finds the count.
        let count = if entry.replaced { None } else { removals.remove(&(parent, &entry.key.name)) };
        let pause = count.and_then(|count| {
            let precedes_addition = *last_additions.entry(parent).or_insert(entry.additions) != entry.additions;
            if entry.attributes.is_none_or(|known| known.btime.plus(SHORT_LIFE) <= entry.removed) {
                return Some(PAUSE);
            }
            (!precedes_addition).then_some(if count > 1 { REPEATED_PAUSE } else { SHORT_PAUSE })
        });
        let (until, around) = (pause.map(|pause| entry.removed.plus(pause)), group_of.get(&parent).copied());
        let joined = around.filter(|index| top != Some(entry.key.id) && until >= Some(all[*index].start));
        let index = joined.unwrap_or(all.len());
        if joined.is_none() {
            let continues_until = until.filter(|_| around.is_none());
            all.push(Group { members: Vec::new(), start: entry.removed, continues_until });
        }
        all[index].members.push(found);
        all[index].start = all[index].start.min(entry.removed);
        if entry.kind == NodeKind::Directory {
            group_of.insert(entry.inode, index);
        }
    }
    all
}

/// Returns the selected entries, newest first.
pub(super) fn select(contents: &Contents, selection: Selection) -> Vec<&Found> {
    match selection {
        Selection::Latest => latest(contents),
        Selection::Since(age) => {
            contents.entries.iter().filter(|found| found.entry.removed.plus(age) >= contents.period.now).collect()
        }
        Selection::Id(id) => {
            let group = groups(contents, Some(id)).into_iter().find(|group| group.members[0].entry.key.id == id);
            group.map(|group| group.members).unwrap_or_default()
        }
    }
}

/// Returns the last removal. It has many groups if the directory still exists, as after `rm -r *` or an interruption.
fn latest(contents: &Contents) -> Vec<&Found> {
    let (mut selected, mut start, mut paths) = (Vec::<&Found>::new(), None::<Timestamp>, HashSet::<&Path>::new());
    for group in groups(contents, None) {
        let top = group.members[0];
        let is_whole = top.path == contents.path;
        if (is_whole || !top.entry.replaced) && group.continues_until >= start && paths.insert(&top.path) {
            start = Some(start.map_or(group.start, |start| start.min(group.start)));
            selected.extend(group.members);
            if is_whole {
                break;
            }
        }
    }
    selected.sort_unstable_by_key(|found| std::cmp::Reverse(found.entry.key.id));
    selected
}

/// Counts the removed names at and below `top` that are not among the selected ones.
pub(super) fn count_others(contents: &Contents, top: &Path, selected: &[&Found]) -> u64 {
    let mut paths: HashSet<&Path> = selected.iter().map(|found| found.path.as_path()).collect();
    let removed = contents.entries.iter().filter(|found| !found.entry.replaced && found.path.starts_with(top));
    removed.filter(|found| paths.insert(&found.path)).count() as u64
}
