//! Mutations that change only some entries of a directory, and the leases that they leave.

use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::RecallScope;

use super::*;
use crate::lease::partial_leases::MOST_NARROW_RECALLS;

fn entry(number: u16) -> RecallScope {
    RecallScope::Entries(vec![Name::new(number.to_string()).unwrap()])
}

fn begin_entry(table: &mut LeaseTable, number: u16) -> MutationId {
    let change = table.begin(B);
    table.narrow(change, X, entry(number));
    table.need(change, &[changes(X)], ms(0));
    change
}

fn scopes(table: &mut LeaseTable) -> Vec<RecallScope> {
    table.take_recalls(A, ms(0)).into_iter().map(|recall| recall.scope).collect()
}

#[test]
fn each_entry_is_recalled_once_until_too_many_recalls_are_outstanding() {
    let mut table = table();
    assert!(grant(&mut table, A, X, 0));
    for number in 0..MOST_NARROW_RECALLS {
        begin_entry(&mut table, 0);
        begin_entry(&mut table, number);
        assert_eq!(scopes(&mut table), [entry(number)]);
    }
    begin_entry(&mut table, 100);
    begin_entry(&mut table, 101);
    assert_eq!(scopes(&mut table), [RecallScope::Everything]);
}

#[test]
fn only_a_holder_that_keeps_entries_is_recalled_again() {
    for keeps in [false, true] {
        let mut table = table();
        assert!(grant(&mut table, A, X, 0) && !table.are_entries_kept_elsewhere(B, X));
        let change = begin_entry(&mut table, 0);
        answer(&mut table, A, keeps, 0);
        assert!(!grant(&mut table, A, X, 0), "the entry has not changed yet");
        table.abandon(change);
        assert_eq!([B, A].map(|session| table.are_entries_kept_elsewhere(session, X)), [keeps, false]);
        assert!(!table.is_open_elsewhere(B, X));
        begin(&mut table, C, &[changes(X)], 0);
        assert_eq!(answer(&mut table, A, false, 0), usize::from(keeps));
        assert!(!table.are_entries_kept_elsewhere(B, X));
    }
}

#[test]
fn contention_does_not_affect_a_holder_that_keeps_entries() {
    let mut table = table();
    assert!(grant(&mut table, A, X, 0));
    for number in 0..100 {
        let change = begin_entry(&mut table, number);
        answer(&mut table, A, true, 0);
        table.abandon(change);
        assert!(grant(&mut table, A, X, 0));
    }
    assert!(!grant(&mut table, C, X, 0));
}

#[test]
fn a_sender_gets_no_lease_if_another_may_have_changed_its_entry() {
    for (number, held) in [(0, Vec::new()), (1, vec![X])] {
        let mut table = table();
        let first = begin_entry(&mut table, 0);
        let second = table.begin(C);
        table.narrow(second, X, entry(number));
        table.need(second, &[changes(X)], ms(0));
        table.abandon(second);
        assert_eq!(table.finish(first, &[X], ms(0)), held);
    }
}
