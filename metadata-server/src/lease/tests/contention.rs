//! Inodes that bounce.

use super::*;

/// One round of the fight for X: `holder` has a lease, the other changes the inode.
fn bounce(table: &mut LeaseTable, holder: SessionId, changer: SessionId, at: u64) -> bool {
    let granted = grant(table, holder, X, at);
    let change = begin(table, changer, &[changes(X)], at);
    answer(table, holder, false, at);
    assert_eq!(table.poll(change, ms(at)), ready());
    table.finish(change, &[], ms(at));
    granted
}

#[test]
fn four_recalls_within_a_tenth_of_a_second_make_an_inode_contended() {
    let mut table = table();
    for at in [0, 20, 40, 60] {
        assert!(bounce(&mut table, A, B, at));
    }
    assert!(table.is_contended(X, ms(60)));
    assert!(!grant(&mut table, C, X, 60) && grant(&mut table, C, Y, 60));
    let change = begin(&mut table, C, &[], 60);
    assert!(!table.may_take_exclusive(change, X, ms(60)));
}

#[test]
fn slow_bouncing_is_no_contention() {
    let mut table = table();
    for at in [0, 40, 80, 120, 160, 200] {
        renew(&mut table, A, at);
        assert!(bounce(&mut table, A, B, at), "at {at}");
    }
}

/// Makes X contended at the time `at`, and returns the time at which it no longer is.
fn contend(table: &mut LeaseTable, at: u64) -> u64 {
    renew(table, A, at);
    (0..4).for_each(|_| assert!(bounce(table, A, B, at)));
    (at..).find(|at| !table.is_contended(X, ms(*at))).expect("an end")
}

#[test]
fn a_contention_ends_although_the_conflicts_continue() {
    let mut table = table();
    assert_eq!(contend(&mut table, 0), 100);
    for at in 0..200 {
        assert!(!bounce(&mut table, A, B, at), "at {at}");
        let change = table.begin(C);
        assert_eq!(table.may_take_exclusive(change, X, ms(at)), at >= 100, "the exclusive lease returns first");
        table.abandon(change);
    }
    assert!(grant(&mut table, A, X, 200));
}

#[test]
fn a_contention_that_recurs_lasts_twice_as_long_up_to_a_second() {
    let (mut table, mut end) = (table(), 0);
    for (pause, length) in [(0, 100), (100, 200), (299, 400), (100, 800), (100, 1000), (100, 1000), (300, 100)] {
        let began = end + pause;
        end = contend(&mut table, began);
        assert_eq!(end - began, length, "after a pause of {pause} ms");
    }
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
