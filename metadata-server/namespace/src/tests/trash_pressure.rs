//! Which entries expire early, what they leave behind, and which directory gets the blame.

use cairn_proto::block::BlockId;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode, OpenMode};
use cairn_proto::protocol::trash::TrashPressure::{Entries, Space};
use cairn_proto::protocol::trash_risk::TrashSource;

use super::model_trash::{empty, evict, expire, restore, summary, with_trash};
use super::trash::list;
use super::tree::Files;
use crate::block_holders::REFERENCES_MAX;
use crate::command::{Action, Outcome, TrashChange};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, allocation, copy, inline_extent, link, remove_directory, rename_in, unlink};
use crate::trash::victims::{self, Position, Victims};
use crate::trash::{SHORT_LIFE_S, sources};

const DAY: u64 = 86_400;

fn at_level_9() -> Files {
    let mut files = with_trash(DAY);
    files.machine.raise_to(Rule::LastVersions.level());
    files
}

/// Lists a directory. A name that has expired is followed by `!`, and a gap is `…`.
fn names(files: &Files, directory: InodeId) -> String {
    let all = list(files, directory).into_iter().map(|entry| match entry.is_gap() {
        true => "…".to_owned(),
        false => {
            String::from_utf8_lossy(entry.key.name.as_bytes()).into_owned()
                + ["", "!"][usize::from(entry.has_expired())]
        }
    });
    Vec::from_iter(all).join(" ")
}

/// Removes a new file without blocks after this many seconds.
fn lived(files: &mut Files, parent: InodeId, name: &str, life_s: u64) {
    files.make(parent, name, NewNode::File);
    files.machine.clock += life_s as i64 - 1;
    files.mutate(unlink(parent, name));
}

fn with_block(files: &mut Files, parent: InodeId, name: &str) -> BlockId {
    let (_, block) = files.file(parent, name);
    files.mutate(unlink(parent, name));
    block
}

fn search(files: &Files, from: Position, wanted: u64, limit: usize) -> Victims {
    victims::for_space(&files.machine.base, from, (wanted, limit), &|_| true).unwrap()
}

fn free_space(files: &mut Files, wanted: u64) {
    let keys = search(files, Position::default(), wanted, 999).keys;
    evict(files, keys, Space);
    files.check();
}

fn free_entries(files: &mut Files, wanted: usize) {
    let keys = victims::for_number(&files.machine.base, Position::default(), (wanted, 999)).unwrap().keys;
    evict(files, keys, Entries);
    files.check();
}

#[test]
fn only_files_whose_blocks_nothing_else_keeps_expire_for_space_and_the_oldest_first() {
    let mut files = at_level_9();
    let covered = files.directory(ROOT, "covered");
    files.file(covered, "in snapshot");
    files.snapshot(covered);
    files.mutate(unlink(covered, "in snapshot"));
    let [inline, reserved, clone] = ["inline", "reserved", "clone"].map(|name| files.make(ROOT, name, NewNode::File));
    let (original, _) = files.file(ROOT, "original");
    files.mutate(files.machine.stored_commit(inline, vec![inline_extent(0, b"text")], None));
    files.batch(vec![allocation(reserved, 0, 1 << 20), link(original, ROOT, "link")]);
    files.mutate(copy(original, clone, 0, 8));
    ["inline", "reserved", "clone", "link"].into_iter().for_each(|name| files.mutate(unlink(ROOT, name)));
    let blocks = ["x", "y", "z"].map(|name| with_block(&mut files, ROOT, name));
    let elsewhere = victims::for_space(&files.machine.base, Position::default(), (9, 99), &|block| block == blocks[1]);
    assert_eq!(Vec::from_iter(elsewhere.unwrap().keys.iter().map(|key| key.name.as_bytes())), [b"y"]);

    for (wanted, left) in [(8, "x! y z"), (9, "x! y! z!"), (u64::MAX, "x! y! z!")] {
        free_space(&mut files, wanted);
        assert_eq!(names(&files, ROOT), format!("clone inline link reserved {left}"));
    }
    assert_eq!((names(&files, covered).as_str(), blocks.map(|it| files.is_retained(&it))), ("in snapshot", [false; 3]));
    let (last, found) = (list(&files, ROOT).pop().unwrap(), summary(&files));
    assert_eq!((last.attributes, last.survives, restore(&mut files, &last.key)), (None, false, Err(FsError::Stale)));
    assert_eq!((found.period.expired, found.early_expiry.map(|(_, cause)| cause)), (None, Some(Space)));

    files.delete(0);
    files.mutate(unlink(ROOT, "original"));
    free_space(&mut files, u64::MAX);
    assert_eq!(names(&files, covered), "in snapshot!");
    assert_eq!(names(&files, ROOT), "clone! inline link! original! reserved x! y! z!");
    files.machine.clock += DAY as i64 + 1;
    expire(&mut files, 99, None);
    assert_eq!(summary(&files).entries, 0);
    empty(&mut files);
}

#[test]
fn an_open_file_and_very_many_copies_give_up_their_space_too() {
    let mut files = at_level_9();
    let (inode, block) = files.file(ROOT, "open");
    files.mutate(Mutation::Open { inode, mode: OpenMode::Read, exclusive_lease: false });
    files.mutate(unlink(ROOT, "open"));
    free_space(&mut files, 1);
    assert_eq!((names(&files, ROOT).as_str(), files.is_retained(&block)), ("open!", true));
    files.mutate(Mutation::Release { opens: vec![(inode, OpenMode::Read)] });
    assert!(!files.is_retained(&block));

    let (original, block) = files.file(ROOT, "original");
    for _ in 0..REFERENCES_MAX {
        let clone = files.make(ROOT, "clone", NewNode::File);
        files.mutate(copy(original, clone, 0, 8));
        files.mutate(unlink(ROOT, "clone"));
    }
    files.mutate(unlink(ROOT, "original"));
    free_space(&mut files, u64::MAX);
    assert!(!files.is_retained(&block));
}

#[test]
fn an_expired_version_still_hides_the_earlier_ones() {
    let mut files = at_level_9();
    lived(&mut files, ROOT, "a", SHORT_LIFE_S);
    with_block(&mut files, ROOT, "a");
    with_block(&mut files, ROOT, "a");
    free_space(&mut files, u64::MAX);
    assert_eq!(names(&files, ROOT), "a a!");
    lived(&mut files, ROOT, "a", 1);
    free_entries(&mut files, 9);
    assert_eq!(names(&files, ROOT), "a a! a", "a document that was just saved is not short-lived");
}

#[test]
fn a_search_is_bounded_and_continues_where_it_has_stopped() {
    let mut files = at_level_9();
    (0..5).for_each(|_| lived(&mut files, ROOT, "empty", 1));
    let nothing = search(&files, Position::default(), 1, 9);
    assert_eq!((nothing.skipped, nothing.may_change, nothing.is_at_end), (5, false, true));

    // Only the last of nine blocks belongs to the removed file alone.
    let [live, clone] = ["live", "clone"].map(|name| files.make(ROOT, name, NewNode::File));
    (0..8).for_each(|number| _ = files.write(live, 8 * number));
    files.mutate(copy(live, clone, 0, 64));
    files.write(clone, 64);
    files.mutate(unlink(ROOT, "clone"));
    let mut position = Position::default();
    let steps = [(); 5].map(|()| {
        let step = search(&files, position, 1, 4);
        position = step.next;
        (step.skipped, step.may_change, step.bytes, step.is_at_end)
    });
    let (before, within) = ((4, false, 0, false), (4, true, 0, false));
    assert_eq!(steps, [before, (5, true, 0, false), within, (0, false, 72, false), (0, false, 0, true)]);
}

#[test]
fn the_link_of_a_file_that_may_still_grow_is_examined_again() {
    let mut files = at_level_9();
    let file = files.make(ROOT, "a", NewNode::File);
    files.batch(vec![link(file, ROOT, "b"), unlink(ROOT, "b")]);
    assert!(search(&files, Position::default(), 1, 9).may_change);
}

#[test]
fn short_lived_entries_expire_for_their_number_and_leave_one_gap_in_their_directory() {
    let mut files = at_level_9();
    let [quiet, busy] = ["quiet", "busy"].map(|name| files.directory(ROOT, name));
    lived(&mut files, quiet, "old", SHORT_LIFE_S);
    lived(&mut files, busy, "young", SHORT_LIFE_S - 1);
    let temporary = files.directory(busy, "temporary");
    lived(&mut files, temporary, "a", 1);
    files.mutate(remove_directory(busy, "temporary"));
    (0..3).for_each(|_| lived(&mut files, busy, "journal", 1));
    for (wanted, left) in [
        (1, "journal journal temporary young"),
        (9, "journal temporary young"),
        (1, "… journal temporary"),
        (2, "… journal"),
        (9, "…"),
        (9, "…"),
    ] {
        let last = list(&files, busy).into_iter().map(|entry| (entry.key.id, entry.removed)).max();
        free_entries(&mut files, wanted);
        assert_eq!((names(&files, quiet).as_str(), names(&files, busy).as_str()), ("old", left));
        assert_eq!(list(&files, busy).into_iter().map(|entry| (entry.key.id, entry.removed)).max(), last);
    }
    let found = summary(&files);
    assert_eq!((found.entries, found.period.expired, found.period.short_lived_expired), (2, None, None));
    empty(&mut files);
}

#[test]
fn a_gap_never_passes_for_a_replaced_version() {
    let mut files = at_level_9();
    ["a", "b"].into_iter().for_each(|name| _ = files.file(ROOT, name));
    files.mutate(rename_in(ROOT, "b", "a"));
    free_entries(&mut files, 1);
    assert_eq!(
        Vec::from_iter(list(&files, ROOT).iter().map(|entry| (entry.is_gap(), entry.replaced))),
        [(true, false)]
    );
}

#[test]
fn a_short_lived_directory_outlasts_an_old_file_in_it() {
    let mut files = at_level_9();
    let (file, _) = files.file(ROOT, "file");
    files.machine.clock += SHORT_LIFE_S as i64;
    let directory = files.directory(ROOT, "directory");
    files.mutate(link(file, directory, "old"));
    lived(&mut files, directory, "young", 1);
    files.batch(vec![unlink(directory, "old"), remove_directory(ROOT, "directory")]);
    free_entries(&mut files, 9);
    assert_eq!([names(&files, ROOT), names(&files, directory)], ["directory", "… old"]);
}

#[test]
fn entries_from_level_8_are_evicted_by_the_same_rules_but_only_at_level_9() {
    let mut files = with_trash(DAY);
    lived(&mut files, ROOT, "saved", SHORT_LIFE_S);
    lived(&mut files, ROOT, "saved", 1);
    lived(&mut files, ROOT, "young", 1);
    with_block(&mut files, ROOT, "large");
    let (now, entries) = (files.machine.now(), search(&files, Position::default(), 1, 9).keys);
    let refused = files.machine.act(Action::ChangeTrash(TrashChange::Evict { now, entries, pressure: Space }));
    assert_eq!(refused, Outcome::NotApplicable);
    files.machine.raise_to(Rule::LastVersions.level());
    free_space(&mut files, u64::MAX);
    (0..2).for_each(|_| free_entries(&mut files, 9));
    assert_eq!(names(&files, ROOT), "… large! saved saved");
}

#[test]
fn the_source_is_the_deepest_directory_with_most_of_a_sample() {
    let mut files = at_level_9();
    let (top, other) = (files.directory(ROOT, "top"), files.directory(ROOT, "other"));
    let [one, two] = ["one", "two"].map(|name| files.directory(top, name));
    let removed = files.directory(one, "removed");
    let blame = |path: &str, count, sampled| Some(TrashSource { path: path.into(), count, sampled });
    assert_eq!(sources::of_entries(&files.machine.base).unwrap(), None);
    files.file(other, "live");
    with_block(&mut files, removed, "a");
    files.mutate(remove_directory(one, "removed"));
    for (parent, expected) in [
        (two, blame("/top/one", 2, 3)),
        (two, blame("/top", 4, 4)),
        (ROOT, blame("/top", 4, 5)),
        (ROOT, blame("/top", 4, 6)),
        (other, blame("/top", 4, 7)),
        (other, blame("/top", 4, 8)),
    ] {
        lived(&mut files, parent, "a", 1);
        assert_eq!(sources::of_entries(&files.machine.base).unwrap(), expected);
    }
    assert_eq!(sources::of_blocks(&files.machine.base).unwrap(), blame("/top/one", 1, 1));
}

#[test]
fn a_source_is_traced_through_only_so_many_directories() {
    for case @ (depth, is_removed, is_traced) in
        [(64, false, true), (65, false, false), (63, true, true), (65, true, false)]
    {
        let (mut files, mut parents) = (at_level_9(), Vec::new());
        let deepest = (0..depth).fold(ROOT, |parent, _| {
            parents.push(parent);
            files.directory(parent, "d")
        });
        lived(&mut files, deepest, "a", 1);
        for parent in parents.into_iter().rev().filter(|_| is_removed) {
            files.mutate(remove_directory(parent, "d"));
        }
        let source = sources::of_entries(&files.machine.base).unwrap();
        assert_eq!(source.is_some_and(|source| source.count == source.sampled), is_traced, "{case:?}");
    }
}
