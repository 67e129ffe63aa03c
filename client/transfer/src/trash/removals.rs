//! Decides which entries were removed together, and which of them a restore takes. The cluster sees only single calls,
//! so a removal is traced backwards from its last call until there is a pause.
//!
//! What programs seem to have removed by themselves is no part of a removal, and returns only if it is named.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::leftovers::{SHORT_LIFE, between, database_of, fits, has_temporary_name, life};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;

use super::contents::{Contents, Found};

/// The longest pause within a removal. It outlasts a change of the leader, or a prompt of `rm`.
pub(super) const PAUSE: Duration = Duration::from_secs(60);
/// An entry does not belong to a removal that later paused for longer than the entry had lived, and longer than this.
pub(super) const SHORT_PAUSE: Duration = Duration::from_secs(1);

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
    span: Span,
    /// The longest pause after which the removal of the top may have continued with other entries, if it may have.
    allowed: Option<Duration>,
    /// Whether all its entries are young.
    is_young: bool,
}

/// The part of a removal that has been traced.
#[derive(Clone, Copy)]
struct Span {
    start: Timestamp,
    longest_pause: Duration,
}

impl Span {
    /// Returns the span with an earlier call, unless it would have a longer pause than that call allows.
    fn back_to(self, time: Timestamp, allowed: Option<Duration>) -> Option<Self> {
        let longest_pause = self.longest_pause.max(between(time, self.start));
        (longest_pause <= allowed?).then_some(Self { start: self.start.min(time), longest_pause })
    }
}

/// Divides the entries into groups, newest first. The entry with the ID `top` starts its own group.
pub(super) fn groups(contents: &Contents, top: Option<u64>) -> Vec<Group<'_>> {
    let (mut all, mut group_of) = (Vec::<Group<'_>>::new(), HashMap::<InodeId, usize>::new());
    let (mut names, mut last_additions) = (HashSet::<(InodeId, &Name)>::new(), HashMap::new());
    // A document that is saved by a rename is older than its inode.
    let replaced = contents.entries.iter().filter(|found| found.entry.replaced);
    let saved: HashSet<_> = replaced.map(|found| (found.entry.key.parent, &found.entry.key.name)).collect();
    for found in &contents.entries {
        let (entry, parent, mut allowed) = (&found.entry, found.entry.key.parent, None);
        let age = if saved.contains(&(parent, &entry.key.name)) { SHORT_LIFE } else { life(entry) };
        if !entry.replaced && names.insert((parent, &entry.key.name)) {
            let precedes_addition = *last_additions.entry(parent).or_insert(entry.additions) != entry.additions;
            allowed = match has_temporary_name(entry) {
                true => (life(entry) >= SHORT_LIFE && !precedes_addition).then_some(SHORT_PAUSE),
                false => (age >= SHORT_LIFE || !precedes_addition).then_some(age.clamp(SHORT_PAUSE, PAUSE)),
            };
        }
        let around = group_of.get(&parent).copied();
        let candidate = around.filter(|_| top != Some(entry.key.id));
        let joined = candidate.and_then(|index| Some((index, all[index].span.back_to(entry.removed, allowed)?)));
        let (index, span) = joined.unwrap_or((all.len(), Span { start: entry.removed, longest_pause: Duration::ZERO }));
        if joined.is_none() {
            all.push(Group {
                members: Vec::new(),
                span,
                allowed: allowed.filter(|_| around.is_none()),
                is_young: true,
            });
        }
        all[index].members.push(found);
        all[index].span = span;
        all[index].is_young &= age < SHORT_LIFE;
        if entry.kind == NodeKind::Directory {
            group_of.insert(entry.inode, index);
        }
    }
    all
}

/// Returns the selected entries, newest first, followed by the logs of the databases among them.
pub(super) fn select(contents: &Contents, selection: Selection) -> Vec<&Found> {
    let mut selected = match selection {
        Selection::Latest => latest(contents),
        Selection::Since(age) => {
            let is_recent = |found: &Found| found.entry.removed.plus(age) >= contents.period.now;
            let mut recent = candidates(contents);
            recent.retain(|group| is_recent(group.members[0]));
            prefer_old(contents, &mut recent);
            recent.into_iter().flat_map(|group| group.members).filter(|found| is_recent(found)).collect()
        }
        Selection::Id(id) => {
            let group = groups(contents, Some(id)).into_iter().find(|group| group.members[0].entry.key.id == id);
            group.map(|group| group.members).unwrap_or_default()
        }
    };
    selected.sort_unstable_by_key(|found| std::cmp::Reverse(found.entry.key.id));
    let is_named = |found: &Found| found.path == contents.path || selection == Selection::Id(found.entry.key.id);
    let members: HashSet<u64> = selected.iter().map(|found| found.entry.key.id).collect();
    selected.retain(|found| is_named(found) || database_of(&found.path, &found.entry).is_none());
    let newest: HashMap<&Path, &Found> = selected.iter().rev().map(|&found| (found.path.as_path(), found)).collect();
    for log in &contents.entries {
        let database = database_of(&log.path, &log.entry).and_then(|path| newest.get(path.as_path()).copied());
        let Some(Found { entry: database, .. }) = database else { continue };
        let distance = between(log.entry.removed, database.removed).max(between(database.removed, log.entry.removed));
        if fits(&log.entry, database) && (distance <= PAUSE || members.contains(&log.entry.key.id)) {
            selected.push(log);
        }
    }
    selected
}

/// Returns the groups that may return with a directory, and those of the path itself, newest first.
fn candidates(contents: &Contents) -> Vec<Group<'_>> {
    let removed = contents.entries.iter().rev().filter(|found| !found.entry.replaced);
    let last: HashMap<&Path, u64> = removed.map(|found| (found.path.as_path(), found.entry.key.id)).collect();
    let mut all = groups(contents, None);
    all.retain(|group| {
        let Found { path, entry } = group.members[0];
        let is_superseded =
            entry.kind != NodeKind::Directory && last.get(path.as_path()).is_some_and(|id| *id > entry.key.id);
        *path == contents.path || !(is_superseded || has_temporary_name(entry) || database_of(path, entry).is_some())
    });
    all
}

/// Drops the young groups, which may be the working files of any program, unless nothing older was removed.
fn prefer_old(contents: &Contents, groups: &mut Vec<Group<'_>>) {
    if groups.iter().any(|group| !group.is_young && !group.members[0].entry.replaced) {
        groups.retain(|group| !group.is_young || group.members[0].path == contents.path);
    }
}

/// Returns the last removal. It has many groups if the directory still exists, as after `rm -r *` or an interruption.
fn latest(contents: &Contents) -> Vec<&Found> {
    let is_whole = |group: &Group<'_>| group.members[0].path == contents.path;
    let mut all = candidates(contents);
    all.retain(|group| is_whole(group) || !group.members[0].entry.replaced);
    if let Some(index) = all.iter().position(is_whole) {
        all.truncate(index + 1);
    }
    prefer_old(contents, &mut all);
    let (mut selected, mut span, mut paths) = (Vec::<&Found>::new(), None::<Span>, HashSet::<&Path>::new());
    for group in all {
        let top = group.members[0];
        let joined = span.map_or(Some(group.span), |span| span.back_to(top.entry.removed, group.allowed));
        if let Some(joined) = joined
            && paths.insert(&top.path)
        {
            span = Some(Span { start: joined.start.min(group.span.start), ..joined });
            selected.extend(group.members);
        }
    }
    selected
}

/// Counts the removed names at and below `top` that are not among the selected ones.
pub(super) fn count_others(contents: &Contents, top: &Path, selected: &[&Found]) -> u64 {
    let mut paths: HashSet<&Path> = selected.iter().map(|found| found.path.as_path()).collect();
    let removed = contents.entries.iter().filter(|found| !found.entry.replaced && found.path.starts_with(top));
    removed.filter(|found| paths.insert(&found.path)).count() as u64
}
