//! What enters the trash, what clients may read of it, and how it leaves.

use std::cell::RefCell;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, MutationResult, NewNode, OpenMode, TakenFor};
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::protocol::trash::{TrashEntry, TrashPressure, TrashReply, TrashRequest};
use cairn_proto::tunables::Tunables;

use super::model_trash::{bytes, change, empty, expire, restore, set_xattr, summary, with_trash};
use super::tree::Files;
use crate::ancestry::MAX_DEPTH;
use crate::command::{Action, Command, Outcome, TrashChange};
use crate::keys::{self, Table, VOLUME};
use crate::migrate::rules::Rule;
use crate::storage::{ReadView, StorageError, Transaction, Visit};
use crate::test_kit::builders::{
    ROOT, allocation, batch, creation, inline_extent, link, move_to, named, remove_directory, rename_in, stamp,
    truncate, unlink, with_fences,
};
use crate::trash::exclusion::{ExclusionSearches, covers};
use crate::trash::{self, SHORT_KEEP_S, SHORT_LIFE_S, Viewer};
use crate::{apply, cluster, invariants, read, restored};

const DAY: u64 = 86_400;

fn ask(files: &Files, granted: InodeId, request: TrashRequest) -> Result<TrashReply, FsError> {
    trash::answer(&files.machine.base, Viewer::within(granted), files.machine.now(), &request).unwrap()
}

fn list_for(files: &Files, granted: InodeId, directory: InodeId) -> Result<Vec<TrashEntry>, FsError> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let reply = ask(files, granted, TrashRequest::Entries { directory, name: None, after })?;
        let TrashReply::Entries(page, next) = reply else { panic!("{reply:?}") };
        all.extend(page);
        after = next;
        if after.is_none() {
            return Ok(all);
        }
    }
}

pub(super) fn list(files: &Files, directory: InodeId) -> Vec<TrashEntry> {
    list_for(files, ROOT, directory).unwrap()
}

fn names(files: &Files, directory: InodeId) -> String {
    let name = |entry: TrashEntry| String::from_utf8_lossy(entry.key.name.as_bytes()).into_owned();
    Vec::from_iter(list(files, directory).into_iter().map(name)).join(" ")
}

fn make_and_remove(files: &mut Files, parent: InodeId, name: &str) {
    files.file(parent, name);
    files.mutate(unlink(parent, name));
}

fn exclude(files: &mut Files, directory: InodeId, excluded: bool) {
    change(files, TrashChange::Exclude { directory, excluded });
}

fn open(inode: InodeId, mode: OpenMode) -> Mutation {
    Mutation::Open { inode, mode, exclusive_lease: true }
}

fn close(inode: InodeId, mode: OpenMode) -> Mutation {
    Mutation::Release { opens: vec![(inode, mode)] }
}

#[test]
fn every_kind_of_removal_enters_the_trash() {
    let mut files = with_trash(DAY);
    let inodes = ["a", "b", "c", "d", "new"].map(|name| files.file(ROOT, name).0);
    let written = inodes.map(|inode| bytes(&files, inode));
    files.directory(ROOT, "e");
    files.make(ROOT, "f", NewNode::Symlink("target".into()));
    files.mutate(unlink(ROOT, "a"));
    files.mutate(Mutation::RemoveIf { parent: ROOT, name: named("b"), condition: Condition::Any });
    files.mutate(rename_in(ROOT, "new", "c"));
    let (name, content, condition) = (named("d"), Content::Inline("x".into()), Condition::Any);
    let (mode, umask, uid, gid, xattrs, label) = Default::default();
    let new = Publication { parent: ROOT, name, content, condition, mode, umask, uid, gid, xattrs, label };
    files.mutate(Mutation::Publish(Box::new(new)));
    files.batch(vec![remove_directory(ROOT, "e"), unlink(ROOT, "f"), unlink(ROOT, "missing")]);
    assert_eq!(names(&files, ROOT), "a b c d e f");
    let entries = list(&files, ROOT);
    for (entry, written) in entries[..4].iter().zip(written) {
        assert!(!entry.survives && !entry.may_be_incomplete, "{entry:?}");
        assert_eq!(files.machine.attributes(entry.inode), Err(FsError::Stale));
        assert_eq!(restore(&mut files, &entry.key), Ok(written));
    }
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.additions)), [7, 7, 8, 9, 9, 9]);
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.replaced)), [false, false, true, true, false, false]);
    assert_eq!((entries[5].contents.clone(), summary(&files).bytes), (Some("target".into()), 32));
    files.check();
    empty(&mut files);
}

/// Records the keys that are read, and the starts of scans.
struct Recording<'v>(&'v dyn ReadView, RefCell<Vec<Vec<u8>>>);

impl ReadView for Recording<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.borrow_mut().push(key.to_vec());
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.1.borrow_mut().push(from.to_vec());
        self.0.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan_reverse(from, to, visit)
    }
}

#[test]
fn the_trash_costs_few_keys_and_none_while_it_is_off() {
    let mut files = with_trash(DAY);
    let pinned = [ROOT, files.file(ROOT, "a").0, files.directory(ROOT, "b")];
    let count = |files: &Files, first: Table, last: Table| {
        let (view, time) = (Recording(&files.machine.base, RefCell::default()), files.machine.now());
        let removals = batch(time, vec![unlink(ROOT, "a"), remove_directory(ROOT, "b")]);
        let action = with_fences(stamp(files.session, 2, 1), removals, &pinned, Some(&[]));
        let mut tx = Transaction::new(&view);
        apply(&mut tx, &Command { time, request: RequestId(1), action }).unwrap();
        let written = tx.into_changes().into_keys().map(|key| key[0]);
        let tables = written.chain(view.1.take().into_iter().map(|key| key[0]));
        tables.filter(|table| (first as u8..=last as u8).contains(table)).count()
    };
    let costs = |files: &Files| {
        (count(files, Table::TrashEntry, Table::TrashExclusion), count(files, Table::Open, Table::Open))
    };
    let (own_keys, scans_of_opens) = costs(&files);
    assert!((7..=14).contains(&own_keys), "{own_keys}");
    make_and_remove(&mut files, ROOT, "c");
    empty(&mut files);
    assert_eq!(costs(&files), (0, scans_of_opens));
}

#[test]
fn the_trash_needs_level_8() {
    let mut files = Files::at_level(7);
    let before = files.machine.base.clone();
    assert_eq!(files.machine.act(Action::ChangeTrash(TrashChange::Set { keep_s: DAY })), Outcome::NotApplicable);
    assert!(files.machine.base == before);
}

#[test]
fn a_truncated_file_keeps_its_rest_and_is_never_copied_half_collected() {
    let mut files = with_trash(DAY);
    files.machine.max_removals = 2;
    let file = files.make(ROOT, "a", NewNode::File);
    let blocks = Vec::from_iter((0..10).map(|number| files.write(file, 8 * number)));
    files.mutate(truncate(file, 20));
    files.write(file, 70);
    assert!(cluster::has_garbage(&files.machine.base).unwrap());
    let written = bytes(&files, file);
    files.mutate(unlink(ROOT, "a"));
    files.machine.act(Action::CollectGarbage { limit: 100 });
    let key = list(&files, ROOT).remove(0).key;
    assert_eq!(restore(&mut files, &key), Ok(written));
    files.check();
    change(&mut files, TrashChange::Purge { entries: vec![key.clone()], limit: 9 });
    files.machine.act(Action::CollectGarbage { limit: 1 });
    assert_eq!(restore(&mut files, &key), Err(FsError::Stale));
    empty(&mut files);
    assert!(!blocks.iter().any(|block| files.is_retained(block)));
}

#[test]
fn expiry_spares_snapshots_and_later_entries() {
    let mut files = with_trash(DAY);
    let top = files.directory(ROOT, "top");
    let ((file, block), directory) = (files.file(top, "a"), files.directory(top, "d"));
    files.make(top, "c", NewNode::Symlink("target".into()));
    files.batch(vec![link(file, top, "b"), set_xattr(file, "user.a"), set_xattr(directory, "user.a")]);
    let written = bytes(&files, file);
    files.snapshot(top);
    files.batch(vec![unlink(top, "a"), unlink(top, "b"), unlink(top, "c"), remove_directory(top, "d")]);
    files.snapshot(top);
    assert_eq!(list(&files, top)[0].attributes.unwrap().links, 2);
    expire(&mut files, 1, Some((TrashPressure::Entries, u64::MAX)));
    assert_eq!(names(&files, top), "b c d");
    let key = list(&files, top).remove(0).key;
    assert_eq!(restore(&mut files, &key), Ok(written));
    empty(&mut files);
    assert!(!read::any(&files.machine.base, keys::table_range(Table::FormerDirectory, VOLUME)).unwrap());
    files.delete(0);
    assert!(!files.is_retained(&block), "the later snapshot contains no trash");
}

#[test]
fn a_file_is_marked_if_writes_may_be_missing_or_follow_its_removal() {
    use OpenMode::{Read, Write};
    let mut files = with_trash(DAY);
    let scratch = files.directory(ROOT, "scratch");
    exclude(&mut files, scratch, true);
    let [closed, held, reader, writer, changed, linked, claimed] =
        ["closed", "held", "reader", "+writer", "+changed", "+linked", "+claimed"].map(|name| files.file(ROOT, name).0);
    let other = files.machine.open_session();
    files.machine.mutate(other, open(claimed, Write)).unwrap();
    files.machine.act(Action::ExpireSession { session: other });
    let cases = [
        vec![open(closed, Write), close(closed, Write), unlink(ROOT, "closed")],
        vec![Mutation::LeaseInAdvance { inodes: vec![held] }, unlink(ROOT, "held")],
        vec![open(reader, Read), unlink(ROOT, "reader"), close(reader, Read)],
        vec![open(writer, Write), unlink(ROOT, "+writer"), close(writer, Write)],
        vec![open(changed, Read), unlink(ROOT, "+changed"), truncate(changed, 1)],
        vec![link(linked, scratch, "l"), unlink(ROOT, "+linked"), open(linked, Write), unlink(scratch, "l")],
        vec![unlink(ROOT, "+claimed")],
    ];
    cases.into_iter().flatten().for_each(|mutation| files.mutate(mutation));

    // A client creates, writes and removes a file under a delegation, and discards the data.
    let reserved = files.machine.mutate(files.session, Mutation::ReserveInodes { count: 1 });
    let Ok(MutationResult::InodeNumbers { first, .. }) = reserved else { panic!("{reserved:?}") };
    let mut create = creation(ROOT, "+delegated", NewNode::File);
    if let Mutation::Create { open, exclusive_lease, .. } = &mut create {
        (*open, *exclusive_lease) = (Some(Write), true);
    }
    let log = [(Some(first), create), (None, unlink(ROOT, "+delegated")), (None, close(first, Write))];
    let logged = |(inode, mutation)| LoggedOperation { time: files.machine.now(), inode, user: None, mutation };
    let operations = log.map(logged).into();
    files.mutate(Mutation::Batch { operations });

    for survivors in [2, 0] {
        let entries = list(&files, ROOT);
        assert_eq!((entries.len(), entries.iter().filter(|entry| entry.survives).count()), (8, survivors));
        for entry in entries {
            assert_eq!(entry.may_be_incomplete, entry.key.name.as_bytes()[0] == b'+', "{entry:?}");
        }
        files.check();
        files.machine.act(Action::EndSession { session: files.session });
    }
}

#[test]
fn an_unlink_can_declare_only_its_own_writes_to_that_file_stored() {
    for case in ["logged", "sent", "+another file", "+another writer", "+expired"] {
        let mut files = with_trash(DAY);
        let (file, session, other) = (files.file(ROOT, "a").0, files.session, files.machine.open_session());
        if case == "+another writer" {
            files
                .machine
                .mutate(other, Mutation::Open { inode: file, mode: OpenMode::Write, exclusive_lease: false })
                .unwrap();
        }
        files.mutate(open(file, OpenMode::Write));
        let (time, mutation) = (files.machine.now(), unlink(ROOT, "a"));
        if case == "logged" {
            let inode = Some(LoggedOperation::ALL_STORED);
            files.mutate(Mutation::Batch { operations: vec![LoggedOperation { time, inode, user: None, mutation }] });
        } else {
            let inode = if case == "+another file" { InodeId(99) } else { file };
            let (pinned, taken_for) = (vec![ROOT, file], vec![TakenFor { parent: ROOT, name: named("a"), inode }]);
            let (stamp, keep_open) = (stamp(session, 2, 1), Some(Vec::new()));
            files.machine.act(Action::Mutate { stamp, mutation, pinned, keep_open, taken_for });
        }
        if case == "+expired" {
            files.machine.act(Action::ExpireSession { session });
        }
        assert_eq!(list(&files, ROOT)[0].may_be_incomplete, case.starts_with('+'), "{case}");
    }
}

#[test]
fn a_rename_can_declare_the_writes_to_its_target_stored_from_level_9() {
    let new = Rule::StoredTargets.level();
    for case @ (level, declared, is_marked) in [(new - 1, "a", true), (new, "a", false), (new, "b", true)] {
        let mut files = with_trash(DAY);
        files.machine.raise_to(level);
        let [target, source] = ["a", "b"].map(|name| files.file(ROOT, name).0);
        files.mutate(open(target, OpenMode::Write));
        let inode = if declared == "a" { target } else { source };
        let (pinned, taken_for) =
            (vec![ROOT, target, source], vec![TakenFor { parent: ROOT, name: named(declared), inode }]);
        let (stamp, mutation, keep_open) = (stamp(files.session, 2, 1), rename_in(ROOT, "b", "a"), Some(Vec::new()));
        files.machine.act(Action::Mutate { stamp, mutation, pinned, keep_open, taken_for });
        assert_eq!(list(&files, ROOT)[0].may_be_incomplete, is_marked, "{case:?}");
    }
}

#[test]
fn entries_expire_after_their_time_and_the_period_shows_it() {
    let mut files = with_trash(DAY);
    assert_eq!(summary(&files).period.enabled, Some(files.machine.now()));
    let [long, short] = [("long", SHORT_LIFE_S), ("short", SHORT_LIFE_S - 1)].map(|(name, life)| {
        files.make(ROOT, name, NewNode::File);
        files.machine.clock += life as i64 - 1;
        // The time of a replayed operation does not count.
        files.mutate(batch(Timestamp::default(), vec![unlink(ROOT, name)]));
        files.machine.now()
    });
    assert_eq!(summary(&files).oldest, Some(long));
    for (removed, age, is_due, left, expired) in [
        (short, SHORT_KEEP_S, false, "long short", (None, None)),
        (short, SHORT_KEEP_S + 1, true, "long", (Some(short), None)),
        (long, DAY, false, "long", (Some(short), None)),
        (long, DAY + 1, true, "", (Some(short), Some(long))),
    ] {
        files.machine.clock = removed.seconds + age as i64;
        assert_eq!(trash::is_due(&files.machine.base, files.machine.now()).unwrap(), is_due, "after {age} s");
        expire(&mut files, 9, None);
        let period = summary(&files).period;
        assert_eq!((names(&files, ROOT).as_str(), (period.short_lived_expired, period.expired)), (left, expired));
    }
    assert_eq!(summary(&files).early_expiry, None);
}

fn keep_last_versions(files: &mut Files) {
    files.machine.raise_to(Rule::LastVersions.level());
}

fn ids(files: &Files) -> Vec<u64> {
    Vec::from_iter(list(files, ROOT).iter().map(|entry| entry.key.id))
}

#[test]
fn only_a_short_lived_version_that_is_superseded_expires_after_an_hour() {
    let mut files = with_trash(DAY);
    make_and_remove(&mut files, ROOT, "a before the upgrade");
    keep_last_versions(&mut files);
    for life in [SHORT_LIFE_S, SHORT_LIFE_S - 1, 1] {
        files.make(ROOT, "b", NewNode::File);
        files.machine.clock += life as i64 - 1;
        files.mutate(unlink(ROOT, "b"));
    }
    files.check();
    let removed = Vec::from_iter(list(&files, ROOT).iter().map(|entry| entry.removed));
    for (index, age, left, expired) in [
        (2, SHORT_KEEP_S, vec![1, 2, 3, 4], None),
        (2, SHORT_KEEP_S + 1, vec![1, 2, 4], None),
        (0, DAY, vec![1, 2, 4], None),
        (3, DAY, vec![4], Some(removed[1])),
        (3, DAY + 1, vec![], Some(removed[3])),
    ] {
        files.machine.clock = removed[index].seconds + age as i64;
        expire(&mut files, 9, None);
        let period = summary(&files).period;
        assert_eq!((ids(&files), period.expired, period.short_lived_expired), (left, expired, None), "{index}, {age}");
        files.check();
    }
}

#[test]
fn the_last_version_of_a_name_expires_last_under_pressure_and_after_a_wrong_clock() {
    for step in [0, 1 << 20] {
        let mut files = with_trash(DAY);
        keep_last_versions(&mut files);
        files.make(ROOT, "a", NewNode::File);
        files.machine.clock += SHORT_LIFE_S as i64 + step;
        files.mutate(unlink(ROOT, "a"));
        files.machine.clock -= step;
        make_and_remove(&mut files, ROOT, "a");
        for left in [vec![2], vec![]] {
            expire(&mut files, 1, Some((TrashPressure::Entries, u64::MAX)));
            assert_eq!(ids(&files), left, "{step}");
            files.check();
        }
    }
}

#[test]
fn expiry_never_advances_into_the_future() {
    let mut files = with_trash(DAY);
    files.machine.clock += 1 << 30;
    make_and_remove(&mut files, ROOT, "a");
    files.machine.clock -= 1 << 30;
    expire(&mut files, 1, Some((TrashPressure::Space, 1)));
    assert_eq!(summary(&files).period.short_lived_expired, Some(files.machine.now()));
}

#[test]
fn a_step_ends_at_its_entries_its_bytes_or_its_extents() {
    let mut files = with_trash(DAY);
    for (name, extents) in [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 4), ("f", 9), ("g", 1)] {
        let file = files.make(ROOT, name, NewNode::File);
        (0..extents).for_each(|number| _ = files.write(file, 8 * number));
        files.mutate(unlink(ROOT, name));
    }
    for (limit, wanted, left, has_garbage) in
        [(2, 999, "c d e f g", false), (9, 16, "e f g", false), (1, 999, "f g", false), (2, 999, "g", true)]
    {
        let now = files.machine.now();
        expire(&mut files, limit, Some((TrashPressure::Space, wanted)));
        assert_eq!(names(&files, ROOT), left);
        assert_eq!(cluster::has_garbage(&files.machine.base).unwrap(), has_garbage, "{left}");
        assert_eq!(summary(&files).early_expiry, Some((now, TrashPressure::Space)));
        files.check();
    }
}

#[test]
fn a_directory_outlasts_its_entries_and_a_purge_takes_them_first() {
    let mut files = with_trash(DAY);
    let outer = files.directory(ROOT, "outer");
    let inner = files.directory(outer, "inner");
    ["a", "b"].into_iter().for_each(|name| make_and_remove(&mut files, inner, name));
    exclude(&mut files, ROOT, true);
    files.batch(vec![remove_directory(outer, "inner"), remove_directory(ROOT, "outer")]);
    let key = list(&files, ROOT).remove(0).key;
    for left in [3, 2, 1, 0, 0] {
        change(&mut files, TrashChange::Purge { entries: vec![key.clone()], limit: 1 });
        assert_eq!(summary(&files).entries, left);
        files.check();
    }
    assert_eq!((summary(&files).period.expired, list_for(&files, ROOT, inner)), (None, Err(FsError::Stale)));
}

#[test]
fn exclusions_cover_subtrees_and_follow_renames() {
    let mut files = with_trash(DAY);
    for name in [".cairn-uploads", ".cairn-moving-1", "scratch"] {
        let top = files.directory(ROOT, name);
        exclude(&mut files, top, name == "scratch");
        let inner = files.directory(top, "inner");
        make_and_remove(&mut files, inner, "a");
        assert!(matches!(ask(&files, ROOT, TrashRequest::Period(inner)), Ok(TrashReply::Period(_, true))), "{name}");
        files.batch(vec![remove_directory(top, "inner"), remove_directory(ROOT, name)]);
    }
    assert_eq!((summary(&files).entries, names(&files, ROOT).as_str()), (1, "scratch"));
    assert!(list(&files, ROOT)[0].was_excluded);

    let top = files.directory(ROOT, "top");
    let inner = files.directory(top, "inner");
    exclude(&mut files, top, true);
    assert_eq!(trash::exclusions(&files.machine.base, None).unwrap(), [(top, Some(b"/top".to_vec()))]);
    assert!(trash::exclusions(&files.machine.base, Some(top)).unwrap().is_empty());
    files.file(inner, "a");
    files.file(inner, "b");
    files.batch(vec![unlink(inner, "a"), move_to(top, "inner", ROOT), unlink(inner, "b")]);
    exclude(&mut files, top, false);
    make_and_remove(&mut files, top, "c");
    assert_eq!([names(&files, inner), names(&files, top)], ["b", "c"]);
    files.check();
}

#[test]
fn the_searches_for_exclusions_share_one_limit() {
    let mut files = with_trash(DAY);
    exclude(&mut files, ROOT, true);
    let mut searches = ExclusionSearches::default();
    for visited in 0..=MAX_DEPTH {
        assert_eq!(covers(&files.machine.base, ROOT, &mut searches).unwrap(), visited < MAX_DEPTH, "{visited}");
        searches.forget();
    }
}

#[test]
fn a_grant_sees_only_its_own_trash() {
    let mut files = with_trash(DAY);
    let [own, other] = ["own", "other"].map(|name| files.directory(ROOT, name));
    let moving = files.directory(own, "moving");
    let gone = files.directory(moving, "gone");
    make_and_remove(&mut files, gone, "a");
    files.mutate(remove_directory(moving, "gone"));
    let key = list(&files, gone).remove(0).key;
    for (inside, outside) in [(own, other), (other, own)] {
        assert_eq!(list_for(&files, inside, gone), Ok(list(&files, gone)));
        assert_eq!(list_for(&files, outside, gone), Err(FsError::Stale));
        let may_read = |granted| trash::may_read(&files.machine.base, Viewer::within(granted), &key).unwrap();
        assert_eq!([inside, outside, gone].map(may_read), [true, false, false]);
        files.mutate(move_to(inside, "moving", outside));
    }

    // What is written through another link stays hidden, also after that link is gone.
    let (file, _) = files.file(own, "b");
    files.mutate(link(file, other, "b"));
    for parent in [own, other] {
        files.mutate(unlink(parent, "b"));
        let entry = list_for(&files, own, own).unwrap().remove(0);
        assert_eq!((entry.attributes, entry.survives), (None, parent == own));
        assert_eq!(ask(&files, own, TrashRequest::Xattrs { entry: entry.key, after: None }), Err(FsError::Stale));
    }
    assert!(list_for(&files, other, other).unwrap()[0].attributes.is_some());
}

#[test]
fn reads_come_in_pages() {
    Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }.install();
    let mut files = with_trash(DAY);
    let [one, two] = ["one", "two"].map(|name| files.directory(ROOT, name));
    ["a", "ab", "a", "b", "a"].into_iter().for_each(|name| make_and_remove(&mut files, one, name));
    assert_eq!(names(&files, one), "a a a ab b");
    let all = list(&files, one);
    let versions = |after| TrashRequest::Entries { directory: one, name: Some(named("a")), after };
    let after = Some(all[1].key.clone());
    assert_eq!(ask(&files, ROOT, versions(None)), Ok(TrashReply::Entries(all[..2].to_vec(), after.clone())));
    assert_eq!(ask(&files, ROOT, versions(after.clone())), Ok(TrashReply::Entries(all[2..3].to_vec(), None)));
    let foreign = TrashRequest::Entries { directory: two, name: None, after };
    assert_eq!(ask(&files, two, foreign), Ok(TrashReply::Entries(Vec::new(), None)));

    for (name, size) in [("exact", 2), ("longer", 3)] {
        let file = files.make(two, name, NewNode::File);
        files.mutate(files.machine.stored_commit(file, vec![inline_extent(0, b"hi")], None));
        files.batch(["user.a", "user.ab", "user.abc"].map(|name| set_xattr(file, name)).into());
        files.batch(vec![truncate(file, size), unlink(two, name)]);
    }
    let small = list(&files, two);
    assert_eq!((small[0].contents.clone(), small[1].contents.clone()), (Some("hi".into()), None));
    for (after, expected) in [(None, (2, true)), (Some("user.ab".into()), (1, false))] {
        let reply = ask(&files, ROOT, TrashRequest::Xattrs { entry: small[0].key.clone(), after });
        assert!(matches!(&reply, Ok(TrashReply::Xattrs(page, more)) if (page.len(), *more) == expected), "{reply:?}");
    }
    for (top, after, directory, path, position) in [
        (ROOT, None, one, vec![named("one")], Some(one)),
        (ROOT, Some(one), two, vec![named("two")], Some(two)),
        (two, None, two, Vec::new(), None),
    ] {
        let reply = ask(&files, ROOT, TrashRequest::Directories { top, after });
        let Ok(TrashReply::Directories(page, next)) = reply else { panic!("{reply:?}") };
        assert_eq!((page.len(), page[0].directory, &page[0].path, next), (1, directory, &path, position));
    }
}

#[test]
fn a_removal_frees_the_quota_and_saves_the_settings_and_a_copy_must_fit() {
    let mut files = with_trash(DAY);
    let (directory, quota) = (files.directory(ROOT, "d"), Quota { bytes: Some(3 << 20), inodes: None });
    assert_eq!(files.machine.act(Action::SetQuota { directory, quota, manager: None }), Outcome::Done);
    files.machine.act(Action::SetReplicas { folder: directory, replicas: Some(2) });
    let [old, first, second] = ["a", "b", "c"].map(|name| files.make(directory, name, NewNode::File));
    files.mutate(allocation(old, 0, 2 << 20));
    files.mutate(unlink(directory, "a"));
    let source = list(&files, directory).remove(0).key;
    let copy = |inode| Mutation::CopyFromTrash { source: source.clone(), inode, offset: 0, length: 2 << 20 };
    assert_eq!([first, second].map(|inode| files.attempt(copy(inode))), [Ok(()), Err(FsError::QuotaExceeded)]);
    files.batch(vec![unlink(directory, "b"), unlink(directory, "c"), remove_directory(ROOT, "d")]);
    let entry = list(&files, ROOT).remove(0);
    let saved = trash::settings(&files.machine.base, Viewer::UNCONFINED, &entry.key).unwrap().unwrap();
    assert!(entry.has_settings && saved.quota == quota && saved.class.is_some(), "{saved:?}");
    files.check();
}

#[test]
fn huge_files_cannot_overflow_the_totals() {
    let mut files = with_trash(DAY);
    for _ in 0..5 {
        let file = files.make(ROOT, "a", NewNode::File);
        files.mutate(allocation(file, 0, 1 << 62));
        files.mutate(unlink(ROOT, "a"));
    }
    assert_eq!(summary(&files).bytes, u64::MAX);
    empty(&mut files);
}

#[test]
fn a_metadata_backup_includes_the_trash_and_retains_its_blocks() {
    let mut files = with_trash(DAY);
    let (file, block) = files.file(ROOT, "a");
    let written = bytes(&files, file);
    files.mutate(unlink(ROOT, "a"));
    let begun = files.machine.act(Action::BeginBackup { until: Timestamp { seconds: 1 << 40, nanos: 0 } });
    let Outcome::Backup(backup) = begun else { panic!("{begun:?}") };
    let (saved, now) = (files.machine.base.clone(), files.machine.now());
    files.machine.act(Action::EndBackup { backup });
    empty(&mut files);
    assert!(files.is_retained(&block));
    files.machine.base = saved;
    files.machine.base.transact(|tx| restored::start_new_group(tx, now, 1).unwrap());
    files.session = files.machine.open_session();
    let key = list(&files, ROOT).remove(0).key;
    assert_eq!(restore(&mut files, &key), Ok(written));
    files.machine.check();
}

#[test]
fn the_check_finds_each_missing_record() {
    let mut files = with_trash(DAY);
    let file = files.make(ROOT, "a", NewNode::File);
    files.batch(vec![allocation(file, 0, 9), set_xattr(file, "user.a"), unlink(ROOT, "a")]);
    files.check();
    for table in
        [Table::TrashEntry, Table::TrashOrder, Table::TrashInode, Table::TrashTotals, Table::Extent, Table::Xattr]
    {
        let mut damaged = files.machine.base.clone();
        damaged.0.retain(|key, _| !keys::is_in(table, key));
        assert!(!invariants::check(&damaged).unwrap().is_empty(), "{table:?}");
    }
}
