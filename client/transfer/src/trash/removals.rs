//! Decides which entries were removed together, and which of them a restore takes. The numbers in the comments are
//! those of the five rules in `docs/trash.md`.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::leftovers::{SHORT_LIFE, between, database_of, fits, has_temporary_name, life};
use cairn_proto::protocol::metadata::NodeKind;

use super::contents::{Contents, Found};
use super::search::Moment;

/// The longest pause within a removal. It outlasts a change of the leader, or a prompt of `rm`.
pub(super) const PAUSE: Duration = Duration::from_secs(60);
/// The longest pause between calls that count as one step.
pub(super) const SHORT_PAUSE: Duration = Duration::from_secs(1);

/// What a restore takes of the entries at and below its path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Selection {
    /// The last removal.
    #[default]
    Latest,
    /// The newest version of each name that was removed since this moment.
    Since(Moment),
    /// The version that each name had just before this moment, if it has been removed or replaced since.
    Before(Moment),
    /// The removal with this ID.
    Id(u64),
}

/// An entry, and everything below it that was removed with it.
pub(super) struct Group<'a> {
    /// The entries, newest first. The first one is the top.
    pub(super) members: Vec<&'a Found>,
    /// The time of the earliest member.
    start: Timestamp,
    longest_pause: Duration,
    /// The index of the group that contains the top's directory, if that has been removed too.
    around: Option<usize>,
    /// Whether all its entries are young.
    is_young: bool,
}

/// Returns the IDs of the entries whose names were less than a minute old. A name outlives a replacing rename.
pub(super) fn young_entries(contents: &Contents) -> HashSet<u64> {
    let (mut young, mut replaced) = (HashSet::new(), HashMap::<_, (Duration, Timestamp)>::new());
    for Found { entry, .. } in contents.entries.iter().rev() {
        let name = (entry.key.parent, &entry.key.name);
        let inherited = replaced.remove(&name).map(|(age, time)| age.saturating_add(between(time, entry.removed)));
        let age = life(entry).max(inherited.unwrap_or_default());
        replaced.extend(entry.replaced.then_some((name, (age, entry.removed))));
        young.extend((age < SHORT_LIFE).then_some(entry.key.id));
    }
    young
}

/// Divides the entries into groups, newest first. The entry with the ID `top` starts its own group.
pub(super) fn groups(contents: &Contents, top: Option<u64>) -> Vec<Group<'_>> {
    let (mut all, mut group_of) = (Vec::<Group<'_>>::new(), HashMap::<InodeId, usize>::new());
    let (young, mut names, mut last_additions) = (young_entries(contents), HashSet::new(), HashMap::new());
    for found in &contents.entries {
        let (entry, parent) = (&found.entry, found.entry.key.parent);
        let (is_young, around) = (young.contains(&entry.key.id), group_of.get(&parent).copied());
        // Rule 2.
        let is_last = !entry.replaced && !entry.is_gap() && names.insert((parent, &entry.key.name));
        let precedes_addition = is_last && *last_additions.entry(parent).or_insert(entry.additions) != entry.additions;
        let tree = around.filter(|index| {
            let pause = all[*index].longest_pause.max(between(entry.removed, all[*index].start));
            let belongs = match has_temporary_name(entry) {
                // Rule 3.
                true => !is_young && pause <= SHORT_PAUSE,
                // Rules 1 and 5.
                false => pause <= PAUSE && !(is_young && precedes_addition),
            };
            belongs && is_last && top != Some(entry.key.id)
        });
        let index = tree.unwrap_or(all.len());
        if tree.is_none() {
            let (start, longest_pause) = (entry.removed, Duration::ZERO);
            all.push(Group { members: Vec::new(), start, longest_pause, around, is_young });
        }
        let group = &mut all[index];
        group.members.push(found);
        group.longest_pause = group.longest_pause.max(between(entry.removed, group.start));
        group.start = group.start.min(entry.removed);
        group.is_young &= is_young;
        if entry.kind == NodeKind::Directory {
            group_of.insert(entry.inode, index);
        }
    }
    all
}

/// Returns the selected entries, newest first, followed by the logs of the databases among them.
pub(super) fn select(contents: &Contents, selection: Selection) -> Vec<&Found> {
    let mut selected = match selection {
        Selection::Latest => latest(contents).concat(),
        // `period::turn_back` has dropped the later versions.
        Selection::Since(start) | Selection::Before(start) => {
            let is_recent = |found: &Found| found.entry.removed >= start.time(contents.period.now);
            let mut recent = candidates(contents);
            recent.retain(|group| is_recent(group.members[0]));
            // A version that a rename has replaced belongs to an earlier state, however young it was.
            let is_state = matches!(selection, Selection::Before(_));
            let replaced = Vec::from_iter(recent.extract_if(.., |group| is_state && group.members[0].entry.replaced));
            prefer_old(contents, &mut recent);
            recent.extend(replaced);
            recent.into_iter().flat_map(|group| group.members).filter(|found| is_recent(found)).collect()
        }
        Selection::Id(id) => {
            let group = groups(contents, Some(id)).into_iter().find(|group| group.members[0].entry.key.id == id);
            group.map(|group| group.members).unwrap_or_default()
        }
    };
    selected.sort_unstable_by_key(|found| Reverse(found.entry.key.id));
    // Rule 4.
    let is_named = |found: &Found| found.path == contents.path || selection == Selection::Id(found.entry.key.id);
    selected.retain(|found| is_named(found) || database_of(&found.path, &found.entry).is_none());
    let newest: HashMap<&Path, &Found> = selected.iter().rev().map(|&found| (found.path.as_path(), found)).collect();
    let span = Span::of(&selected);
    for log in contents.entries.iter().filter(|found| span.is_near(found.entry.removed, PAUSE)) {
        let database = database_of(&log.path, &log.entry).and_then(|path| newest.get(path.as_path()).copied());
        selected.extend(database.filter(|database| fits(&log.entry, &database.entry)).map(|_| log));
    }
    selected
}

/// The times of the first and the last of some entries, if there are any.
#[derive(Clone, Copy)]
pub(super) struct Span(Option<(Timestamp, Timestamp)>);

impl Span {
    pub(super) fn of(entries: &[&Found]) -> Self {
        let times = || entries.iter().map(|found| found.entry.removed);
        Self(times().min().zip(times().max()))
    }

    /// Returns whether a time lies in the span, or at most `margin` outside it.
    pub(super) fn is_near(self, time: Timestamp, margin: Duration) -> bool {
        self.0.is_some_and(|(first, last)| between(time, first) <= margin && between(last, time) <= margin)
    }
}

/// Returns the groups of the path itself, and those that rules 2 to 4 allow to return separately, newest first.
fn candidates(contents: &Contents) -> Vec<Group<'_>> {
    let removed = contents.entries.iter().rev().filter(|found| !found.entry.replaced);
    let last: HashMap<&Path, u64> = removed.map(|found| (found.path.as_path(), found.entry.key.id)).collect();
    let (mut all, mut allowed) = (groups(contents, None), Vec::<bool>::new());
    all.retain(|group| {
        let Found { path, entry } = group.members[0];
        let is_superseded =
            entry.kind != NodeKind::Directory && last.get(path.as_path()).is_some_and(|id| *id > entry.key.id);
        let is_leftover = has_temporary_name(entry) || database_of(path, entry).is_some();
        // An entry would bring its removed directory with it.
        let has_place = group.around.is_none_or(|index| allowed[index]);
        let is_allowed = *path == contents.path || (has_place && !is_superseded && !is_leftover);
        allowed.push(is_allowed);
        is_allowed
    });
    all
}

/// Rule 5: drops the young groups, which may be the working files of any program, unless nothing older was removed.
fn prefer_old(contents: &Contents, groups: &mut Vec<Group<'_>>) {
    let can_return = |top: &Found| !top.entry.replaced && !top.entry.has_expired();
    if groups.iter().any(|group| !group.is_young && can_return(group.members[0])) {
        groups.retain(|group| !group.is_young || group.members[0].path == contents.path);
    }
}

/// Returns the last removal. It has many groups if the directory still exists, as after `rm -r *` or an interruption.
/// The result is divided where a pause between two groups leaves open whether they belong together, newest part first.
pub(super) fn latest(contents: &Contents) -> Vec<Vec<&Found>> {
    let is_whole = |group: &Group<'_>| group.members[0].path == contents.path;
    let mut all = candidates(contents);
    all.retain(|group| is_whole(group) || (group.around.is_none() && !group.members[0].entry.replaced));
    if let Some(index) = all.iter().position(is_whole) {
        all.truncate(index + 1);
    }
    prefer_old(contents, &mut all);
    let (mut parts, mut start, mut paths) = (Vec::<Vec<&Found>>::new(), None::<Timestamp>, HashSet::<&Path>::new());
    for group in all {
        // Rules 1 and 5.
        let (top, pause) = (group.members[0], if group.is_young { SHORT_PAUSE } else { PAUSE });
        if start.is_none_or(|start| between(top.entry.removed, start) <= pause) && paths.insert(&top.path) {
            let continues = start.is_some_and(|start| between(top.entry.removed, start) <= SHORT_PAUSE);
            start = Some(start.map_or(group.start, |start| start.min(group.start)));
            match parts.last_mut().filter(|_| continues) {
                Some(part) => part.extend(group.members),
                None => parts.push(group.members),
            }
        }
    }
    parts
}

/// Counts the removed names at and below `top` that are not among the selected ones.
pub(super) fn count_others(contents: &Contents, top: &Path, selected: &[&Found]) -> u64 {
    let mut paths: HashSet<&Path> = selected.iter().map(|found| found.path.as_path()).collect();
    let removed = contents.entries.iter().filter(|found| !found.entry.replaced && found.path.starts_with(top));
    removed.filter(|found| paths.insert(&found.path)).count() as u64
}
