//! Inodes whose leases do not pay for their recalls.

use super::*;
use crate::lease::contention::{CONTENDED_MUTATIONS, LONE_MUTATIONS, PAYING_QUERIES, TRUSTED_CHANGES};

/// Changes X, and returns the number of recalls that this has caused.
fn change(table: &mut LeaseTable, changer: SessionId, at: u64) -> usize {
    let change = begin(table, changer, &[Need { suspended: true, ..changes(X) }], at);
    let recalls = [A, B, C].into_iter().map(|session| answer(table, session, false, at)).sum();
    assert_eq!(table.poll(change, ms(at)), ready());
    table.finish(change, &[], ms(at));
    recalls
}

/// One round of the fight for X: `holder` asks for a lease, the other changes the inode.
fn bounce(table: &mut LeaseTable, holder: SessionId, changer: SessionId, at: u64) -> bool {
    let granted = grant(table, holder, X, at);
    change(table, changer, at);
    granted
}

/// Returns a table in which B's changes have made X busy at the time 0.
fn busy() -> LeaseTable {
    let mut table = table();
    (0..4).for_each(|_| assert!(bounce(&mut table, A, B, 0)));
    table
}

/// Returns the number of queries that a session makes until it gets a lease on X.
fn queries_until_lease(table: &mut LeaseTable, session: SessionId, at: u64) -> u32 {
    (1..).find(|_| grant(table, session, X, at)).expect("a lease")
}

/// Returns whether a session gets the exclusive lease on X at once, and whether it does after waiting for its turn.
fn may_take(table: &mut LeaseTable, session: SessionId, at: u64) -> (bool, bool) {
    let change = table.begin(session);
    table.wait_for_turn(change);
    let may = (table.may_take_exclusive(change, X, ms(at)), table.may_take_turn(change, X, None, ms(at)));
    table.abandon(change);
    may
}

/// Lets B recall A's exclusive lease at the time `at`, which A releases at the time `released`.
fn recall(table: &mut LeaseTable, need: Need, at: u64, released: u64) {
    let id = begin(table, B, &[need], at);
    table.released(A, X, ms(released));
    for (_, ticket, ..) in recalls(table, A, released) {
        table.recall_done(A, ticket, false, ms(released));
    }
    table.abandon(id);
}

/// Wastes exclusive leases until X is contended.
fn contend(table: &mut LeaseTable, at: u64) {
    while may_take(table, A, at).1 {
        recall(table, shows(X, A), at, at);
    }
}

/// Returns the number of changes by alternating sessions after which the contention has ended.
fn changes_until_turn(table: &mut LeaseTable, sessions: [SessionId; 2], at: u64) -> u32 {
    let mut count = 0;
    while !may_take(table, C, at).1 {
        change(table, sessions[count as usize % 2], at);
        count += 1;
    }
    count
}

#[test]
fn four_recalls_make_an_inode_busy_unless_it_was_quiet_in_between() {
    for (gap, is_busy) in [(99, true), (100, false)] {
        let mut table = table();
        (0..4).for_each(|round| assert!(bounce(&mut table, A, B, round * gap)));
        assert_eq!(table.is_contended(X, ms(3 * gap)), is_busy);
        assert_eq!((grant(&mut table, C, X, 3 * gap), grant(&mut table, C, Y, 3 * gap)), (!is_busy, true));
        assert_eq!(may_take(&mut table, C, 3 * gap), (!is_busy, true), "writers may still take turns");
    }
}

#[test]
fn every_hold_off_ends_when_the_inode_is_quiet() {
    let mut table = busy();
    contend(&mut table, 0);
    change(&mut table, B, 50);
    assert!(!grant(&mut table, C, X, 149) && may_take(&mut table, C, 149) == (false, false));
    assert!(grant(&mut table, C, X, 150) && may_take(&mut table, C, 150) == (true, true));
    assert!(bounce(&mut table, A, B, 150) && bounce(&mut table, A, B, 150), "the count starts again");
}

#[test]
fn sessions_that_all_change_an_inode_get_no_leases() {
    let mut table = busy();
    for (at, session) in (0..600).zip([A, B, C].into_iter().cycle()) {
        (1..PAYING_QUERIES).for_each(|_| assert!(!grant(&mut table, session, X, at)));
        assert!(!may_take(&mut table, session, at).0);
        assert_eq!(change(&mut table, session, at), 0);
    }
}

#[test]
fn a_busy_reader_gets_its_lease_back_after_each_change_and_is_checked_less_and_less_often() {
    let (mut table, (first, longest)) = (busy(), TRUSTED_CHANGES);
    for trusted in [first, 2 * first, 4 * first, 8 * first, longest, longest] {
        for round in 0..trusted {
            assert_eq!(queries_until_lease(&mut table, A, 0), if round == 0 { PAYING_QUERIES } else { 1 });
            assert!(!grant(&mut table, C, X, 0), "one query for each change is not enough");
            assert_eq!(change(&mut table, B, 0), 1);
        }
    }
    assert!(!bounce(&mut table, A, B, 0), "it has slowed down");
    let queries = [(); 3].map(|()| (queries_until_lease(&mut table, A, 0), change(&mut table, B, 0)).0);
    assert_eq!(queries, [PAYING_QUERIES, 1, PAYING_QUERIES]);
}

/// Each transaction of SQLite creates and removes a journal.
#[test]
fn a_session_earns_a_lease_across_its_own_changes() {
    let mut table = busy();
    for query in 1..=PAYING_QUERIES {
        assert!(!grant(&mut table, A, X, 0), "the session is not alone");
        assert_eq!(grant(&mut table, C, X, 0), query == PAYING_QUERIES);
        change(&mut table, C, 0);
    }
}

#[test]
fn a_writer_that_is_alone_gets_all_leases() {
    let mut table = busy();
    for alone in 1..=4 {
        change(&mut table, C, 0);
        assert_eq!((may_take(&mut table, C, 0).0, grant(&mut table, C, X, 0)), (alone == 4, alone == 4));
    }
    assert!(!grant(&mut table, A, X, 0) && !may_take(&mut table, C, 0).0);
}

#[test]
fn only_short_exclusive_leases_make_an_inode_contended() {
    let (look, open) = (shows(X, A), Need { exclusive: Some(A), ..changes(X) });
    let cases =
        [(look, 19, 19, true), (look, 20, 0, false), (look, 0, 20, false), (open, 99, 20, true), (open, 100, 0, false)];
    for (need, age, turn, is_contended) in cases {
        let (mut table, mut at) = (table(), 0);
        for _ in 0..5 {
            assert!(may_take(&mut table, A, at).1);
            recall(&mut table, need, at + age, at + age + turn);
            at += age + turn;
        }
        assert_eq!(may_take(&mut table, A, at).1, !is_contended, "{need:?} after {age} ms, and {turn} ms more");
    }
}

#[test]
fn a_contention_that_recurs_lasts_twice_as_many_mutations_until_a_lease_pays() {
    let (mut table, (first, longest)) = (table(), CONTENDED_MUTATIONS);
    for length in [first, 2 * first, 4 * first, 8 * first, longest, longest] {
        contend(&mut table, 0);
        assert_eq!(changes_until_turn(&mut table, [A, B], 0), length);
    }
    recall(&mut table, shows(X, A), 20, 20);
    assert!(grant(&mut table, B, X, 20), "the look gets a lease");
    for (at, length) in [(20, first), (1019, 2 * first), (2019, first)] {
        // The first look after a pause would end a lease that has paid.
        table.contention.lease_ended(X, true, ms(at), &LeaseRules::default());
        contend(&mut table, at);
        assert_eq!(changes_until_turn(&mut table, [A, B], at), length);
    }
}

#[test]
fn a_contention_ends_early_for_a_writer_that_is_alone() {
    let mut table = table();
    contend(&mut table, 0);
    assert_eq!(changes_until_turn(&mut table, [A, A], 0), LONE_MUTATIONS);
}

#[test]
fn own_recalls_are_no_contention() {
    let mut table = table();
    for at in 0..10 {
        grant(&mut table, A, X, at);
        let change = begin(&mut table, A, &[changes(X)], at);
        answer(&mut table, A, false, at);
        table.finish(change, &[], ms(at));
    }
    assert!(!table.is_contended(X, ms(10)));
}

#[test]
fn cold_inodes_are_forgotten() {
    let mut table = table();
    for inode in 100..20_000 {
        let at = inode * 2;
        renew(&mut table, A, at);
        grant(&mut table, A, InodeId(inode), at);
        let change = begin(&mut table, B, &[changes(InodeId(inode))], at);
        answer(&mut table, A, false, at);
        table.finish(change, &[], ms(at));
    }
    assert!(table.contention.len() < 3000, "{}", table.contention.len());
}
