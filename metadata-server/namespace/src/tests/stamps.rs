//! What `.cairn-trash` lists, which changes withhold an entry, and from when on a grant opens the trash.

use std::cell::Cell;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, TokenId};
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::metadata::{Mutation, NewNode, OpenMode, Query};
use cairn_proto::protocol::trash::{ShownPage, TRASH_DIRECTORY, TrashReply, TrashRequest, WITHHELD_INODE};
use cairn_proto::tunables::Tunables;

use super::model_stamps::{ask, browsable, chown, grant, listed, set_acl, shown};
use super::model_trash::{change, expire, set_xattr, with_trash};
use super::tree::Files;
use crate::command::{Action, Outcome, TrashChange};
use crate::migrate::rules::Rule;
use crate::ops::stamps::REMEMBERED_MOVES;
use crate::storage::{ReadView, StorageError, Visit};
use crate::test_kit::builders::{
    ROOT, batch, chmod, creation, link, move_to, named, remove_directory, rename_in, stamp, unlink, with_fences,
};
use crate::trash::{self, Viewer};
use crate::{access, restored};

/// Returns what `ls` prints in the view of a directory.
fn ls(files: &Files, directory: InodeId) -> String {
    let page = shown(files, Viewer::UNCONFINED, directory, None);
    let names = page.entries.iter().map(|(name, _)| String::from_utf8_lossy(name.as_bytes()).into_owned());
    Vec::from_iter(names.chain(page.withholds.then(|| "WITHHELD".to_owned()))).join(" ")
}

fn is_readable(files: &Files, viewer: Viewer, inode: InodeId) -> bool {
    match ask(files, viewer, TrashRequest::Query(Query::Extents { inode, from: 0, to: u64::MAX })) {
        Ok(_) => true,
        Err(FsError::Stale) => false,
        other => panic!("{other:?}"),
    }
}

fn make_and_remove(files: &mut Files, parent: InodeId, name: &str) -> InodeId {
    let (file, _) = files.file(parent, name);
    files.mutate(unlink(parent, name));
    file
}

/// Creates files that are no longer young.
fn make_old(files: &mut Files, parent: InodeId, names: &str) {
    names.split(' ').for_each(|name| _ = files.file(parent, name));
    files.machine.clock += 100;
}

fn remove(files: &mut Files, parent: InodeId, names: &str) {
    names.split(' ').for_each(|name| files.mutate(unlink(parent, name)));
}

fn within(folder: InodeId) -> Grant {
    Grant { folder, ..Grant::ALL }
}

#[test]
fn only_a_real_change_of_an_ancestor_withholds_what_was_removed_before() {
    type Change = fn(InodeId) -> Mutation;
    let changes: [(Change, bool); 12] = [
        (|top| chmod(top, 0o755), true),
        (|top| chown(top, Some(11), None), true),
        (|top| chown(top, None, Some(21)), true),
        (|top| set_acl(top, 7, 5), true),
        (|inode| Mutation::SetAcl { inode, kind: AclKind::Access, acl: None, clear_sgid: false }, true),
        (|top| move_to(ROOT, "top", InodeId(top.0 + 1)), true),
        (|top| chmod(top, 0o751), false),
        (|top| chmod(top, 0o2551), false),
        (|top| chown(top, Some(10), Some(20)), false),
        (|top| set_acl(top, 5, 0), false),
        (|top| set_xattr(top, "user.a"), false),
        (|_| rename_in(ROOT, "top", "renamed"), false),
    ];
    for (number, (change, withholds)) in changes.into_iter().enumerate() {
        let mut files = browsable();
        let [top, _] = ["top", "other"].map(|name| files.directory(ROOT, name));
        files.mutate(set_acl(top, 7, 0));
        let inner = files.directory(top, "inner");
        make_old(&mut files, inner, "a b");
        remove(&mut files, inner, "a");
        files.batch(vec![change(top), unlink(inner, "b"), remove_directory(top, "inner")]);
        assert_eq!(ls(&files, top), "inner", "change {number}");
        assert_eq!(ls(&files, inner), if withholds { "b WITHHELD" } else { "a b" }, "change {number}");
        assert_eq!(shown(&files, Viewer::UNCONFINED, inner, Some(named("a"))).withholds, withholds);
        assert_eq!(listed(&files, Viewer::UNCONFINED, inner).len(), 2);
        files.check();
    }
}

#[test]
fn a_removal_that_a_client_had_buffered_precedes_a_later_change() {
    let mut files = browsable();
    let [own, other] = ["own", "other"].map(|name| files.directory(ROOT, name));
    let [opened, moved] = [(own, "opened"), (other, "moved")].map(|(parent, name)| files.directory(parent, name));
    [own, opened, moved].into_iter().for_each(|directory| make_old(&mut files, directory, "early late"));
    let before_grant = files.machine.now();
    let guest = grant(&mut files, within(own));
    let before_changes = files.machine.now();
    files.batch(vec![unlink(own, "late")]);
    files.mutate(chmod(opened, 0o755));
    files.mutate(move_to(other, "moved", own));
    let pinned = Vec::from_iter((0..=access::last_inode(&files.machine.base).unwrap().0).map(InodeId));
    for (sequence, (time, directory)) in
        (1..).zip([(before_grant, own), (before_changes, opened), (before_changes, moved)])
    {
        let mutation = batch(time, vec![unlink(directory, "early")]);
        files.machine.act(with_fences(stamp(files.session, 2, sequence), mutation, &pinned, Some(&[])));
    }
    files.batch(vec![unlink(opened, "late"), unlink(moved, "late")]);
    assert_eq!([own, opened, moved].map(|at| ls(&files, at)), ["early late", "late WITHHELD", "late WITHHELD"]);
    assert_eq!([own, opened, moved].map(|at| listed(&files, guest, at).len()), [1, 2, 1]);
}

#[test]
fn a_removed_link_shows_nothing_that_was_changed_through_another() {
    type Change = fn(&mut Files, InodeId);
    let changes: [(Change, bool); 8] = [
        (|files, file| _ = files.write(file, 8), true),
        (|files, file| files.mutate(chmod(file, 0o666)), true),
        (|files, file| files.mutate(set_acl(file, 6, 4)), true),
        (|files, file| files.mutate(set_xattr(file, "user.b")), true),
        (|files, inode| files.mutate(Mutation::RemoveXattr { inode, name: "user.a".into() }), true),
        (|files, file| files.mutate(set_xattr(file, "user.a")), false),
        (|files, file| files.mutate(chmod(file, 0o444)), false),
        (|files, file| files.mutate(link(file, ROOT, "c")), false),
    ];
    for (number, (change, withholds)) in changes.into_iter().enumerate() {
        let mut files = browsable();
        let [one, two] = ["one", "two"].map(|name| files.directory(ROOT, name));
        let (file, _) = files.file(one, "a");
        files.batch(vec![link(file, two, "b"), set_xattr(file, "user.a"), unlink(one, "a")]);
        assert_eq!(ls(&files, one), "a");
        change(&mut files, file);
        for is_last_gone in [false, true] {
            if is_last_gone {
                remove(&mut files, two, "b");
            }
            assert_eq!(ls(&files, one), if withholds { "WITHHELD.a WITHHELD" } else { "a" }, "change {number}");
            assert_eq!(is_readable(&files, Viewer::UNCONFINED, file), !withholds, "change {number}");
        }
        files.check();
    }
}

#[test]
fn a_name_that_was_removed_during_writes_is_withheld_but_a_later_one_is_not() {
    let mut files = browsable();
    let file = files.machine.create(files.session, ROOT, "a", NewNode::File, Some(OpenMode::Write)).inode;
    files.machine.clock += 100;
    files.batch(vec![link(file, ROOT, "b"), unlink(ROOT, "a")]);
    assert!(ls(&files, ROOT) == "WITHHELD.a WITHHELD" && !is_readable(&files, Viewer::UNCONFINED, file));
    files.write(file, 0);
    files.mutate(Mutation::Release { opens: vec![(file, OpenMode::Write)] });
    remove(&mut files, ROOT, "b");
    assert!(ls(&files, ROOT) == "WITHHELD.a b WITHHELD" && is_readable(&files, Viewer::UNCONFINED, file));
}

#[test]
fn the_view_begins_with_its_switch_and_grants_with_the_feature_level() {
    let mut files = with_trash(86_400);
    let own = files.directory(ROOT, "own");
    let guest = |files: &Files| Viewer::confined(&files.machine.base, "guest", own).unwrap();
    let browse = |on| Action::ChangeTrash(TrashChange::Browse { on });
    let request = TrashRequest::Shown { directory: own, name: None, after: None };
    grant(&mut files, within(own));
    make_old(&mut files, own, "a b c");
    let old = make_and_remove(&mut files, own, "old");
    assert_eq!(files.machine.act(browse(true)), Outcome::NotApplicable);
    assert_eq!(listed(&files, guest(&files), own).len(), 1);
    files.machine.raise_to(Rule::Stamps.level());
    assert_eq!(listed(&files, guest(&files), own), []);
    remove(&mut files, own, "a");
    assert_eq!(ask(&files, Viewer::UNCONFINED, request.clone()), Err(FsError::NotSupported));
    files.mutate(creation(ROOT, TRASH_DIRECTORY, NewNode::File));
    for name in ["b", "c"] {
        files.machine.act(browse(true));
        remove(&mut files, own, name);
    }
    assert!(ls(&files, own) == "b c WITHHELD" && !is_readable(&files, Viewer::UNCONFINED, old));
    assert_eq!([Viewer::UNCONFINED, guest(&files)].map(|viewer| listed(&files, viewer, own).len()), [4, 3]);
    assert_eq!(files.attempt(creation(own, TRASH_DIRECTORY, NewNode::File)), Err(FsError::NotPermitted));

    let now = files.machine.now();
    files.machine.base.transact(|tx| restored::start_new_group(tx, now, 1).unwrap());
    assert_eq!((ls(&files, own), listed(&files, guest(&files), own).len()), ("b c WITHHELD".to_owned(), 3));
    let (_, file) = shown(&files, Viewer::UNCONFINED, own, None).entries[0];
    for on in [false, true] {
        files.machine.act(browse(on));
        assert!(!is_readable(&files, Viewer::UNCONFINED, file.inode));
    }
    assert_eq!(ls(&files, own), "WITHHELD");
}

#[test]
fn a_listing_lacks_the_working_files_of_programs() {
    let mut files = browsable();
    let top = files.directory(ROOT, "top");
    make_old(&mut files, top, "app.db app.db-wal live.db live.db-wal index.lock .-wal");
    files.make(top, "null", NewNode::CharDevice(0x103));
    make_and_remove(&mut files, top, "app.db-journal");
    remove(&mut files, top, "app.db-wal app.db live.db-wal index.lock null .-wal");
    assert_eq!(ls(&files, top), ".-wal app.db app.db-wal");
    for (name, count) in [("index.lock", 1), ("live.db-wal", 1), ("null", 0)] {
        assert_eq!(shown(&files, Viewer::UNCONFINED, top, Some(named(name))).entries.len(), count, "{name}");
    }
    files.file(top, "app.db");
    assert_eq!(ls(&files, top), ".-wal app.db WITHHELD.app.db-wal WITHHELD", "the log would lie beside a new database");

    let tree = files.directory(ROOT, "tree");
    make_old(&mut files, tree, "early.lock kept.lock saved replaced");
    remove(&mut files, tree, "early.lock");
    for name in ["saved", "replaced"] {
        files.file(tree, "new");
        files.mutate(rename_in(tree, "new", name));
    }
    remove(&mut files, tree, "saved");
    make_and_remove(&mut files, tree, "young");
    files.mutate(rename_in(tree, "replaced", "last"));
    assert_eq!(ls(&files, tree), "replaced saved young");
    files.batch(vec![unlink(tree, "kept.lock"), unlink(tree, "last")]);
    files.mutate(remove_directory(ROOT, "tree"));
    assert_eq!(ls(&files, tree), "kept.lock last saved");

    make_and_remove(&mut files, ROOT, "travel-journal");
    assert_eq!(ls(&files, ROOT), "WITHHELD.travel-journal tree WITHHELD");
}

#[test]
fn a_tree_lists_no_log_or_lock_that_a_copy_would_merge_into_a_new_one() {
    let mut files = browsable();
    let top = files.directory(ROOT, "top");
    let old = files.directory(top, "app");
    make_old(&mut files, old, "db db-wal index.lock");
    files.batch(["db", "db-wal", "index.lock"].map(|name| unlink(old, name)).into());
    files.batch(vec![remove_directory(top, "app"), remove_directory(ROOT, "top")]);
    let top = files.directory(ROOT, "top");
    let new = files.directory(top, "app");
    assert_eq!(ls(&files, old), "db db-wal index.lock");
    files.file(new, "other");
    assert_eq!(ls(&files, old), "db db-wal WITHHELD.index.lock WITHHELD");
    files.file(new, "db");
    assert_eq!(ls(&files, old), "db WITHHELD.db-wal WITHHELD.index.lock WITHHELD");
}

#[test]
fn a_tree_says_if_it_lacks_a_part_of_its_removal() {
    type Fill = fn(&mut Files, InodeId);
    let cases: [(Fill, &str); 9] = [
        (|files, directory| change(files, TrashChange::Exclude { directory, excluded: true }), "WITHHELD"),
        (|files, tree| _ = make_and_remove(files, tree, "results.tmp"), "WITHHELD.results.tmp WITHHELD"),
        (|files, tree| age_and_remove(files, tree, "a.lock", 100, 1), "a.lock"),
        (|files, tree| age_and_remove(files, tree, "a.lock", 100, 2), "WITHHELD.a.lock WITHHELD"),
        (|files, tree| age_and_remove(files, tree, "a.lock", 60, 1), "a.lock"),
        (|files, tree| age_and_remove(files, tree, "a.lock", 59, 1), "WITHHELD.a.lock WITHHELD"),
        (|files, tree| age_and_remove(files, tree, "a.lock", 59, 60), ""),
        (|files, tree| remove_both_young(files, tree, "db-journal db"), "db"),
        (|files, tree| remove_both_young(files, tree, "db db-journal"), "db WITHHELD.db-journal WITHHELD"),
    ];
    for (number, (fill, expected)) in cases.into_iter().enumerate() {
        let mut files = browsable();
        let tree = files.directory(ROOT, "tree");
        fill(&mut files, tree);
        files.mutate(remove_directory(ROOT, "tree"));
        assert_eq!(ls(&files, tree), expected, "case {number}");
    }

    let mut files = browsable();
    let tree = files.directory(ROOT, "tree");
    make_old(&mut files, tree, "a b");
    remove(&mut files, tree, "a b");
    files.mutate(remove_directory(ROOT, "tree"));
    files.machine.clock += 86_400;
    expire(&mut files, 1, None);
    assert_eq!(ls(&files, tree), "b WITHHELD");
}

/// Removes a file after a life of some seconds, and lets the next command follow after a pause.
fn age_and_remove(files: &mut Files, parent: InodeId, name: &str, life_s: i64, pause_s: i64) {
    files.file(parent, name);
    files.machine.clock += life_s - 2;
    remove(files, parent, name);
    files.machine.clock += pause_s - 1;
}

fn remove_both_young(files: &mut Files, parent: InodeId, names: &str) {
    names.split(' ').for_each(|name| _ = files.file(parent, name));
    remove(files, parent, names);
}

#[test]
fn a_young_file_is_omitted_once_its_directory_gains_a_name() {
    let mut files = browsable();
    let tree = files.directory(ROOT, "tree");
    age_and_remove(&mut files, tree, "59", 59, 1);
    age_and_remove(&mut files, tree, "60", 60, 1);
    for (name, life_s) in [("0", 0), ("1", 1)] {
        files.make(tree, name, NewNode::File);
        files.machine.clock += life_s - 1;
        remove(&mut files, tree, name);
    }
    make_and_remove(&mut files, tree, "last");
    assert_eq!(ls(&files, tree), "1 59 60 last");
    files.mutate(remove_directory(ROOT, "tree"));
    assert_eq!(ls(&files, tree), "60 last");
}

#[test]
fn a_log_that_may_be_incomplete_makes_the_copy_of_its_database_fail() {
    let mut files = browsable();
    files.file(ROOT, "db");
    files.machine.create(files.session, ROOT, "db-wal", NewNode::File, Some(OpenMode::Write));
    remove(&mut files, ROOT, "db db-wal");
    assert_eq!(ls(&files, ROOT), "db WITHHELD.db-wal WITHHELD");
}

/// Removes a file that is still open for writing, after a life of some seconds.
fn remove_while_writing(files: &mut Files, parent: InodeId, name: &str, life_s: i64) {
    files.machine.create(files.session, parent, name, NewNode::File, Some(OpenMode::Write));
    files.machine.clock += life_s - 1;
    remove(files, parent, name);
}

#[test]
fn an_incomplete_file_is_missed_only_if_it_was_old_or_went_with_its_tree() {
    for (life_s, tree_follows_s, is_missed) in [
        (59, None, false),
        (60, None, true),
        (0, Some(1), true),
        (1, Some(2), false),
        (2, Some(2), true),
        (59, Some(100), false),
        (60, Some(100), true),
    ] {
        let mut files = browsable();
        let tree = files.directory(ROOT, "tree");
        remove_while_writing(&mut files, tree, "any", life_s);
        if let Some(pause_s) = tree_follows_s {
            files.machine.clock += pause_s - 1;
            files.mutate(remove_directory(ROOT, "tree"));
        }
        let expected = if is_missed { "WITHHELD.any WITHHELD" } else { "" };
        assert_eq!(ls(&files, tree), expected, "{life_s} {tree_follows_s:?}");
    }

    let mut files = browsable();
    make_old(&mut files, ROOT, "saved");
    files.machine.create(files.session, ROOT, "new", NewNode::File, Some(OpenMode::Write));
    files.mutate(rename_in(ROOT, "new", "saved"));
    remove(&mut files, ROOT, "saved");
    assert_eq!(ls(&files, ROOT), "WITHHELD.saved WITHHELD", "a document is older than its inode");
}

#[test]
fn a_marker_names_a_withheld_file_unless_that_name_may_be_private() {
    let mut files = browsable();
    let top = files.directory(ROOT, "top");
    make_old(&mut files, top, "WITHHELD.b shown");
    for name in ["a", "b", &"long".repeat(63)] {
        remove_while_writing(&mut files, top, name, 100);
    }
    remove(&mut files, top, "WITHHELD.b shown");
    assert_eq!(ls(&files, top), "WITHHELD.b WITHHELD.a shown WITHHELD");
    let is_marker = |files: &Files, name: &str| {
        let page = shown(files, Viewer::UNCONFINED, top, Some(named(name)));
        page.entries.first().map(|(_, found)| found.inode == WITHHELD_INODE)
    };
    let names = ["WITHHELD.a", "WITHHELD.b", "WITHHELD.shown", "WITHHELD.", "a"];
    assert_eq!(names.map(|name| is_marker(&files, name)), [Some(true), Some(false), None, None, None]);
    files.mutate(chmod(top, 0o777));
    assert_eq!((ls(&files, top).as_str(), is_marker(&files, "WITHHELD.a")), ("WITHHELD", None));
}

/// Counts the reads and the keys that scans visit.
struct Counting<'v>(&'v dyn ReadView, Cell<usize>);

impl ReadView for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.update(|count| count + 1);
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan(from, to, &mut |key, value| {
            self.1.update(|count| count + 1);
            visit(key, value)
        })
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan_reverse(from, to, &mut |key, value| {
            self.1.update(|count| count + 1);
            visit(key, value)
        })
    }
}

#[test]
fn a_listing_costs_the_same_with_more_versions_and_more_trash_elsewhere() {
    let mut files = browsable();
    let [one, two] = ["one", "two"].map(|name| files.directory(ROOT, name));
    let costs = [1, 100].map(|count| {
        for number in 0..count {
            make_and_remove(&mut files, one, "a");
            make_and_remove(&mut files, two, &number.to_string());
        }
        let view = Counting(&files.machine.base, Cell::new(0));
        let request = TrashRequest::Shown { directory: one, name: None, after: None };
        trash::answer(&view, Viewer::UNCONFINED, files.machine.now(), &request).unwrap().unwrap();
        view.1.get()
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn the_position_of_a_page_names_only_what_the_grant_covers() {
    Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }.install();
    let mut files = browsable();
    let own = files.directory(ROOT, "own");
    make_old(&mut files, own, "a b c d e f g");
    remove(&mut files, own, "b c e");
    let guest = grant(&mut files, within(own));
    remove(&mut files, own, "a d f g");
    let (mut pages, mut after) = (Vec::new(), None);
    while pages.is_empty() || after.is_some() {
        let reply = ask(&files, guest, TrashRequest::Shown { directory: own, name: None, after });
        let Ok(TrashReply::Shown(page)) = reply else { panic!("{reply:?}") };
        pages.push((page.entries.len(), page.withholds, page.next.clone()));
        after = page.next;
    }
    assert_eq!(pages, [(2, false, Some(named("d"))), (2, false, Some(named("g"))), (0, false, None)]);
    let reply = ask(&files, guest, TrashRequest::Entries { directory: own, name: None, after: None });
    assert!(matches!(&reply, Ok(TrashReply::Entries(_, Some(next))) if next.name == named("d")), "{reply:?}");
    let page = shown(&files, Viewer::UNCONFINED, own, None);
    files.mutate(chmod(own, 0o777));
    assert_eq!(
        shown(&files, Viewer::UNCONFINED, own, None),
        ShownPage { entries: Vec::new(), withholds: true, ..page }
    );
}

#[test]
fn a_grant_continues_only_if_it_had_the_same_directory_and_users() {
    let mut files = browsable();
    let own = files.directory(ROOT, "own");
    let some = Grant { users: (5, 9), ..within(own) };
    for (new, expected) in [
        (within(own), 0),
        (Grant { read_only: true, ..within(own) }, 1),
        (some, 2),
        (Grant { users: (5, 10), ..some }, 0),
        (within(own), 0),
        (Grant::ALL, 0),
        (within(own), 0),
    ] {
        let guest = grant(&mut files, new);
        assert_eq!(listed(&files, guest, own).len(), expected, "{new:?}");
        make_and_remove(&mut files, own, "a");
    }

    let (token, until) = (TokenId(1), Timestamp { seconds: i64::MAX, nanos: 0 });
    let terms = Some(TokenTerms { roles: Vec::new(), uses: 1, until, grant: within(own) });
    files.machine.act(Action::PutToken { token, terms });
    let before = make_and_remove(&mut files, own, "before");
    files.machine.act(Action::UseToken { token, mounts: vec!["joined".to_owned()] });
    let joined = Viewer::confined(&files.machine.base, "joined", own).unwrap();
    let directories = |files: &Files| match ask(files, joined, TrashRequest::Directories { top: own, after: None }) {
        Ok(TrashReply::Directories(page, None)) => page.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(directories(&files), 0);
    let after = make_and_remove(&mut files, own, "after");
    assert_eq!((directories(&files), listed(&files, joined, own).len()), (1, 1));
    assert_eq!([before, after].map(|file| is_readable(&files, joined, file)), [false, true]);
}

#[test]
fn a_confined_client_keeps_its_entries_through_the_moves_that_a_directory_remembers() {
    let mut files = browsable();
    let own = files.directory(ROOT, "own");
    let guest = grant(&mut files, within(own));
    let [other, moving] = ["other", "moving"].map(|name| files.directory(own, name));
    make_and_remove(&mut files, moving, "a");
    files.mutate(chmod(own, 0o777));
    for moves in 1..REMEMBERED_MOVES + 4 {
        let (from, to) = if moves % 2 == 1 { (own, other) } else { (other, own) };
        files.mutate(move_to(from, "moving", to));
        make_and_remove(&mut files, moving, "a");
        assert_eq!(listed(&files, guest, moving).len(), moves.min(REMEMBERED_MOVES) + 1, "after {moves} moves");
    }
}

#[test]
fn what_another_link_received_outside_a_grant_stays_hidden_when_its_directory_arrives() {
    let mut files = browsable();
    let [own, other] = ["own", "other"].map(|name| files.directory(ROOT, name));
    let guest = grant(&mut files, within(own));
    let (file, _) = files.file(own, "a");
    files.batch(vec![link(file, other, "b"), unlink(own, "a")]);
    files.write(file, 0);
    change(&mut files, TrashChange::Exclude { directory: other, excluded: true });
    files.batch(vec![unlink(other, "b"), move_to(ROOT, "other", own)]);
    let key = listed(&files, guest, own).remove(0);
    let may_read = |viewer| trash::may_read(&files.machine.base, viewer, &key).unwrap();
    assert_eq!([guest, Viewer::UNCONFINED].map(may_read), [false, true]);
    files.check();
}
