//! Tests of the checker with valid and invalid histories.

use std::collections::BTreeSet;

use super::{Call, Checked, History, Inode, Life, Operation, ROOT, Reply, check, shorten};

const FILE: Inode = 7;

fn life(client: u32) -> Life {
    Life { client, number: 1 }
}

/// Returns a client's operation that lasts from `begin` to `end`.
fn at(client: u32, begin: u64, end: u64, call: Call, reply: Reply) -> Operation {
    Operation { life: life(client), call, reply, begin, end }
}

fn write(cell: u32, value: u32) -> Call {
    Call::Write { inode: FILE, cell, cells: 1, value }
}

fn append(value: u32) -> Call {
    Call::Append { inode: FILE, cells: 1, value }
}

fn read(cells: u32) -> Call {
    Call::Read { inode: FILE, cell: 0, cells }
}

fn seen(cells: &[u32]) -> Reply {
    Reply::Cells(cells.to_vec())
}

fn create(name: &str) -> Call {
    Call::Create { directory: ROOT, name: name.into(), exclusive: true }
}

fn lookup(name: &str) -> Call {
    Call::Lookup { directory: ROOT, name: name.into() }
}

fn rename(from: &str, to: &str) -> Call {
    Call::Rename { from: (ROOT, from.into()), to: (ROOT, to.into()) }
}

fn refused() -> Reply {
    Reply::Refused("ENOENT".into())
}

fn lost(client: u32, begin: u64) -> Operation {
    at(client, begin, u64::MAX, Call::Lose, Reply::Unknown)
}

#[track_caller]
fn could_happen(operations: &[Operation]) -> Checked {
    let checked = check(operations);
    assert!(checked.violations.is_empty() && checked.undecided.is_empty(), "{checked:#?}");
    checked
}

#[track_caller]
fn could_not_happen(operations: &[Operation]) {
    let checked = check(operations);
    assert_eq!(checked.violations.len(), 1, "{checked:#?}");
}

#[test]
fn a_write_that_returned_is_seen_by_every_later_read() {
    could_happen(&[at(1, 1, 2, write(0, 5), Reply::Done), at(2, 3, 4, read(1), seen(&[5]))]);
    could_not_happen(&[at(1, 1, 2, write(0, 5), Reply::Done), at(2, 3, 4, read(1), seen(&[]))]);
}

#[test]
fn a_write_that_runs_may_be_seen_or_not_but_not_unseen_again() {
    let running = at(1, 1, 8, write(0, 5), Reply::Done);
    could_happen(&[running.clone(), at(2, 2, 3, read(1), seen(&[])), at(2, 4, 5, read(1), seen(&[5]))]);
    could_not_happen(&[running, at(2, 2, 3, read(1), seen(&[5])), at(3, 4, 5, read(1), seen(&[]))]);
}

#[test]
fn an_unknown_write_may_come_late_or_never() {
    let unknown = at(1, 1, u64::MAX, write(0, 5), Reply::Unknown);
    could_happen(&[unknown.clone(), at(2, 2, 3, read(1), seen(&[])), at(2, 4, 5, read(1), seen(&[5]))]);
    could_happen(&[unknown.clone(), at(2, 2, 3, read(1), seen(&[]))]);
    could_not_happen(&[unknown, at(2, 2, 3, read(1), seen(&[5])), at(2, 4, 5, read(1), seen(&[]))]);
}

#[test]
fn cells_of_one_read_have_moments_of_their_own() {
    let writes = [at(1, 2, 3, write(0, 5), Reply::Done), at(1, 4, 5, write(1, 6), Reply::Done)];
    let with = |found: &[u32]| [&[at(2, 1, 9, read(2), seen(found))], &writes[..]].concat();
    could_happen(&with(&[0, 6]));
    could_happen(&with(&[5, 0]));
    could_not_happen(&with(&[7, 6]));
}

#[test]
fn appends_all_land_at_the_true_end() {
    let both = [at(1, 1, 4, append(5), Reply::Done), at(2, 2, 3, append(6), Reply::Done)];
    let then = |found: &[u32]| [&both[..], &[at(3, 5, 6, read(4), seen(found))]].concat();
    could_happen(&then(&[5, 6]));
    could_happen(&then(&[6, 5]));
    could_not_happen(&then(&[6]));
}

#[test]
fn a_lost_client_takes_the_newest_of_its_writes_and_nothing_else() {
    let writes = [at(1, 1, 2, append(5), Reply::Done), at(1, 3, 4, append(6), Reply::Done), lost(1, 5)];
    let then = |found: &[u32]| [&writes[..], &[at(2, 6, 7, read(4), seen(found))]].concat();
    could_happen(&then(&[5, 6]));
    could_happen(&then(&[5]));
    could_happen(&then(&[]));
    // An earlier write cannot be lost while a later one survives.
    could_not_happen(&then(&[0, 6]));
    // No write may disappear unless its client is lost.
    could_not_happen(&[writes[0].clone(), at(2, 6, 7, read(4), seen(&[]))]);
}

#[test]
fn what_was_synced_survives_the_loss() {
    let synced = at(1, 3, 4, Call::Sync { inode: FILE }, Reply::Done);
    let loss = [at(1, 1, 2, append(5), Reply::Done), synced, at(1, 5, 6, append(6), Reply::Done), lost(1, 7)];
    let then = |found: &[u32]| [&loss[..], &[at(2, 8, 9, read(4), seen(found))]].concat();
    could_happen(&then(&[5]));
    could_not_happen(&then(&[]));
}

#[test]
fn a_lost_client_may_take_new_modes_with_it_that_nobody_has_seen_and_it_has_not_synced() {
    let made = at(1, 1, 2, create("a"), Reply::Node(FILE));
    let mode = |begin, mode| at(1, begin, begin + 1, Call::ChangeMode { inode: FILE, mode }, Reply::Done);
    let stat = |begin, mode| at(2, begin, begin + 1, Call::Stat { inode: FILE }, Reply::Attributes(mode, 1));
    let then = |between: &[Operation], found: u32| {
        [&[made.clone(), mode(3, 0o600), mode(5, 0o640)], between, &[lost(1, 9), stat(10, found)]].concat()
    };
    for found in [0o644, 0o600, 0o640] {
        could_happen(&then(&[], found));
    }
    could_not_happen(&then(&[], 0o666));
    could_not_happen(&then(&[stat(7, 0o640)], 0o600));
    could_not_happen(&then(&[at(1, 7, 8, Call::Sync { inode: FILE }, Reply::Done)], 0o600));
    could_not_happen(&[made.clone(), mode(3, 0o600), stat(10, 0o644)]);
}

#[test]
fn what_another_client_has_seen_survives_the_loss() {
    let seen_first =
        [at(1, 1, 2, write(0, 5), Reply::Done), at(2, 3, 4, Call::Size { inode: FILE }, Reply::Size(1)), lost(1, 5)];
    could_not_happen(&[&seen_first[..], &[at(2, 6, 7, read(4), seen(&[]))]].concat());
}

#[test]
fn a_name_that_was_removed_is_not_seen_again() {
    let removed = Call::Unlink { directory: ROOT, name: "a".into() };
    let before = [at(1, 1, 2, create("a"), Reply::Node(FILE)), at(1, 3, 4, removed, Reply::Done)];
    could_happen(&[&before[..], &[at(2, 5, 6, lookup("a"), refused())]].concat());
    could_not_happen(&[&before[..], &[at(2, 5, 6, lookup("a"), Reply::Node(FILE))]].concat());
}

#[test]
fn a_rename_is_seen_whole() {
    let listing = |names: &[&str]| {
        let found: BTreeSet<_> = names.iter().map(|name| ((*name).to_owned(), FILE)).collect();
        at(2, 3, 6, Call::List { directory: ROOT }, Reply::Entries(found))
    };
    let with = |names: &[&str]| {
        vec![at(1, 1, 2, create("a"), Reply::Node(FILE)), listing(names), at(1, 4, 5, rename("a", "b"), Reply::Done)]
    };
    could_happen(&with(&["a"]));
    could_happen(&with(&["b"]));
    could_not_happen(&with(&[]));
    could_not_happen(&with(&["a", "b"]));
}

#[test]
fn only_one_of_two_equal_renames_succeeds() {
    let with = |reply: Reply, then: Operation| {
        vec![
            at(1, 1, 2, create("a"), Reply::Node(FILE)),
            at(1, 3, 6, rename("a", "b"), Reply::Done),
            at(2, 4, 5, rename("a", "b"), reply),
            then,
        ]
    };
    let moved = at(2, 7, 8, lookup("b"), Reply::Node(FILE));
    could_happen(&with(Reply::Refused("not found".into()), moved.clone()));
    could_not_happen(&with(Reply::Done, moved));
    let lost = [at(1, 1, 2, create("a"), Reply::Node(FILE)), at(2, 3, 4, rename("a", "b"), Reply::Done)];
    could_not_happen(&[&lost[..], &[at(2, 5, 6, lookup("a"), Reply::Node(FILE))]].concat());
}

#[test]
fn only_one_of_two_exclusive_creations_succeeds() {
    let first = at(1, 1, 4, create("a"), Reply::Node(FILE));
    could_happen(&[first.clone(), at(2, 2, 3, create("a"), Reply::Refused("EEXIST".into()))]);
    could_not_happen(&[first, at(2, 2, 3, create("a"), Reply::Node(8))]);
}

#[test]
fn an_inode_of_an_unanswered_creation_gets_the_number_first_seen() {
    let unknown = at(1, 1, u64::MAX, create("a"), Reply::Unknown);
    could_happen(&[
        unknown.clone(),
        at(2, 2, 3, lookup("a"), Reply::Node(9)),
        at(3, 4, 5, lookup("a"), Reply::Node(9)),
    ]);
    could_not_happen(&[unknown, at(2, 2, 3, lookup("a"), Reply::Node(9)), at(3, 4, 5, lookup("a"), Reply::Node(10))]);
}

/// The history is as long as one from two real mounts. Its calls overlap, and some get no reply.
#[test]
fn a_long_history_is_decided_soon() {
    let history = History::new();
    let mut cells = [0; 4];
    for round in 1..=25_000_u32 {
        let cell = round % 4;
        let writing = history.begin(life(1), write(cell, round));
        let reading = history.begin(life(2), Call::Read { inode: FILE, cell, cells: 1 });
        let before = cells[cell as usize];
        cells[cell as usize] = round;
        let sees = if round % 2 == 0 || round <= 4 { round } else { before };
        history.end(reading, seen(&[sees]));
        history.end(writing, if round % 1000 == 0 { Reply::Unknown } else { Reply::Done });
        let naming = history.begin(life(1), lookup("absent"));
        history.end(naming, refused());
        let whole = history.begin(life(2), Call::Size { inode: FILE });
        history.end(whole, Reply::Size(4.min(cell + 1).max(if round >= 3 { 4 } else { 0 })));
        assert_eq!(history.settled(), u64::from(round) * 4);
    }
    let (operations, broken) = history.take();
    assert!(broken.is_empty() && operations.len() == 100_000);
    let checked = could_happen(&operations);
    assert!(checked.steps < 1_000_000, "{}", checked.steps);
}

#[test]
fn a_violation_is_shortened_to_the_calls_that_contradict_each_other() {
    let mut operations = Vec::new();
    for number in 0..200 {
        operations.push(at(1, number * 10, number * 10 + 1, write(0, number as u32 + 1), Reply::Done));
        let sees = if number == 150 { 100 } else { number as u32 + 1 };
        operations.push(at(2, number * 10 + 2, number * 10 + 3, read(1), seen(&[sees])));
        operations.push(at(2, number * 10 + 4, number * 10 + 5, lookup("absent"), refused()));
    }
    let [short] = &shorten(&operations)[..] else { panic!("one object is wrong") };
    could_not_happen(short);
    assert_eq!(short.last().map(|last| last.begin), Some(1502));
    assert_eq!(short.iter().filter(|operation| operation.call.reads()).count(), 1);
    assert!(shorten(&operations[..30]).is_empty());
}

#[test]
fn a_shortened_violation_keeps_the_look_that_gave_a_directory_its_number() {
    let (directory, name) = (8, || "file".to_owned());
    let operations = [
        at(1, 0, 1, Call::MakeDirectory { directory: ROOT, name: "folder".into() }, Reply::Done),
        at(1, 2, 3, lookup("folder"), Reply::Node(directory)),
        at(1, 4, 5, Call::Create { directory, name: name(), exclusive: true }, Reply::Node(FILE)),
        at(2, 6, 7, Call::Lookup { directory, name: name() }, refused()),
    ];
    let [short] = &shorten(&operations)[..] else { panic!("one object is wrong") };
    assert_eq!(short.len(), operations.len(), "{short:?}");
}

/// Client 1 has synced the value 1 and buffered the values 2 and 3 when its lease is revoked. The events follow one
/// another.
fn after_revocation(is_reported: bool, events: &[(u32, Call, Reply)]) -> Vec<Operation> {
    let before =
        [write(0, 1), Call::Sync { inode: FILE }, write(0, 2), write(1, 3), Call::Revoke { inode: FILE, is_reported }];
    let all = before.map(|call| (1, call, Reply::Done)).into_iter().chain(events.iter().cloned());
    let timed = |((client, call, reply), begin): ((u32, Call, Reply), u64)| {
        let end = if reply == Reply::Unknown { u64::MAX } else { begin + 1 };
        at(client, begin, end, call, reply)
    };
    all.zip((0..).step_by(2)).map(timed).collect()
}

const RESTORE: (u32, Call, Reply) = (1, Call::Restore { inode: FILE }, Reply::Done);

fn sees(client: u32, cells: &[u32]) -> (u32, Call, Reply) {
    (client, read(2), seen(cells))
}

#[test]
fn buffered_writes_are_withheld_only_during_a_revocation() {
    let late = [sees(2, &[1]), sees(1, &[2, 3]), sees(2, &[1]), sees(2, &[2]), RESTORE, sees(2, &[2, 3])];
    could_happen(&after_revocation(false, &late));
    could_not_happen(&after_revocation(false, &[RESTORE, sees(2, &[1])]));
    could_not_happen(&after_revocation(false, &[(1, Call::Sync { inode: FILE }, Reply::Done), sees(2, &[1])]));
    // The holder sees its own writes. Other clients see the synced data. They see later writes in order, and a write
    // that they have seen never disappears.
    could_not_happen(&after_revocation(false, &[sees(1, &[1])]));
    could_not_happen(&after_revocation(false, &[sees(2, &[])]));
    let grown = (2, Call::Size { inode: FILE }, Reply::Size(2));
    could_not_happen(&after_revocation(false, &[grown, (2, read(1), seen(&[1]))]));
    could_not_happen(&after_revocation(false, &[sees(2, &[2, 3]), sees(2, &[1])]));
}

#[test]
fn withheld_writes_that_conflict_are_discarded_and_reported() {
    let sync = |reply| (1, Call::Sync { inode: FILE }, reply);
    let after_conflict = |is_reported, events: &[(u32, Call, Reply)]| {
        let conflict = [sees(2, &[1]), (2, write(0, 4), Reply::Done), sees(2, &[4])];
        after_revocation(is_reported, &[&conflict, events].concat())
    };
    could_happen(&after_conflict(true, &[RESTORE, sync(Reply::Unknown), sync(Reply::Done), sees(1, &[4])]));
    could_not_happen(&after_conflict(false, &[RESTORE]));
    could_not_happen(&after_conflict(true, &[RESTORE, sync(Reply::Done)]));
    could_not_happen(&after_conflict(true, &[RESTORE, sees(2, &[2, 3])]));
    could_not_happen(&after_conflict(true, &[sees(1, &[2, 3])]));
}

#[test]
fn withheld_appends_follow_those_of_other_clients_in_order_and_once() {
    let history = |cells: &[u32]| {
        [
            at(1, 0, 1, append(1), Reply::Done),
            at(1, 2, 3, append(2), Reply::Done),
            at(1, 4, 5, Call::Revoke { inode: FILE, is_reported: false }, Reply::Done),
            at(2, 6, 7, append(3), Reply::Done),
            at(2, 8, 9, read(9), seen(&[3])),
            at(1, 10, 11, Call::Restore { inode: FILE }, Reply::Done),
            at(2, 12, 13, read(9), seen(cells)),
        ]
    };
    could_happen(&history(&[3, 1, 2]));
    for wrong in [&[3][..], &[1, 2], &[3, 2, 1], &[3, 1, 2, 1, 2]] {
        could_not_happen(&history(wrong));
    }
}

#[test]
fn a_postponed_name_appears_by_its_deadline() {
    let mut created = at(1, 0, 1, create("a"), Reply::Node(FILE));
    created.postpone(10);
    could_happen(&[
        created.clone(),
        at(2, 2, 3, lookup("a"), refused()),
        at(2, 11, 12, lookup("a"), Reply::Node(FILE)),
    ]);
    could_not_happen(&[created, at(2, 11, 12, lookup("a"), refused())]);
}

#[test]
fn a_published_file_replaces_the_previous_one() {
    let publish = at(1, 2, 3, Call::Publish { inode: FILE + 1, directory: ROOT, name: "a".into() }, Reply::Done);
    let history = |found| {
        [at(1, 0, 1, create("a"), Reply::Node(FILE)), publish.clone(), at(2, 4, 5, lookup("a"), Reply::Node(found))]
    };
    could_happen(&history(FILE + 1));
    could_not_happen(&history(FILE));
}
