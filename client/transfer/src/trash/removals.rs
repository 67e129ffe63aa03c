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

fn between(earlier: Timestamp, later: Timestamp) -> Duration {
    later.to_system().duration_since(earlier.to_system()).unwrap_or_default()
}

/// Returns whether an entry looks like the journal that SQLite removes in order to commit. Its return would undo the
/// transaction. The journal of a crash is needed, but has usually not been written for a while.
pub(super) fn is_spent_journal(Found { entry, .. }: &Found) -> bool {
    entry.kind == NodeKind::File
        && entry.key.name.as_bytes().ends_with(b"-journal")
        && entry.attributes.is_some_and(|known| between(known.mtime, entry.removed) < PAUSE)
}

/// Divides the entries into groups, newest first. The entry with the ID `top` starts its own group.
pub(super) fn groups(contents: &Contents, top: Option<u64>) -> Vec<Group<'_>> {
    let (mut all, mut group_of) = (Vec::<Group<'_>>::new(), HashMap::<InodeId, usize>::new());
    let (mut names, mut last_additions) = (HashSet::<(InodeId, &Name)>::new(), HashMap::new());
    for found in &contents.entries {
        let (entry, parent, mut allowed) = (&found.entry, found.entry.key.parent, None);
        if !entry.replaced && names.insert((parent, &entry.key.name)) && !is_spent_journal(found) {
            let precedes_addition = *last_additions.entry(parent).or_insert(entry.additions) != entry.additions;
            let life = entry.attributes.map_or(PAUSE, |known| between(known.btime, entry.removed));
            allowed = (life >= PAUSE || !precedes_addition).then_some(life.clamp(SHORT_PAUSE, PAUSE));
        }
        let around = group_of.get(&parent).copied();
        let candidate = around.filter(|_| top != Some(entry.key.id));
        let joined = candidate.and_then(|index| Some((index, all[index].span.back_to(entry.removed, allowed)?)));
        let (index, span) = joined.unwrap_or((all.len(), Span { start: entry.removed, longest_pause: Duration::ZERO }));
        if joined.is_none() {
            all.push(Group { members: Vec::new(), span, allowed: allowed.filter(|_| around.is_none()) });
        }
        all[index].members.push(found);
        all[index].span = span;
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
            let recent = contents.entries.iter().filter(|found| found.entry.removed.plus(age) >= contents.period.now);
            recent.filter(|found| found.path == contents.path || !is_spent_journal(found)).collect()
        }
        Selection::Id(id) => {
            let group = groups(contents, Some(id)).into_iter().find(|group| group.members[0].entry.key.id == id);
            group.map(|group| group.members).unwrap_or_default()
        }
    }
}

/// Returns the last removal. It has many groups if the directory still exists, as after `rm -r *` or an interruption.
fn latest(contents: &Contents) -> Vec<&Found> {
    let (mut selected, mut span, mut paths) = (Vec::<&Found>::new(), None::<Span>, HashSet::<&Path>::new());
    for group in groups(contents, None) {
        let top = group.members[0];
        let is_whole = top.path == contents.path;
        let joined = span.map_or(Some(group.span), |span| span.back_to(top.entry.removed, group.allowed));
        let Some(joined) = joined else { continue };
        if (is_whole || !(top.entry.replaced || is_spent_journal(top))) && paths.insert(&top.path) {
            span = Some(Span { start: joined.start.min(group.span.start), ..joined });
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
