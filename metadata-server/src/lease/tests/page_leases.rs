//! Mutations that cannot change data, and the page leases that they leave.

use super::*;

fn begin_same_data(table: &mut LeaseTable, sender: SessionId) -> MutationId {
    let change = table.begin(sender);
    table.keep_data(change);
    table.need(change, &[changes(X)], ms(0));
    change
}

/// Returns for each new recall of a session whether the session may keep its pages.
fn may_keep_pages(table: &mut LeaseTable, session: SessionId) -> Vec<bool> {
    table.take_recalls(session, ms(0)).into_iter().map(|recall| recall.options.same_data).collect()
}

#[test]
fn a_recall_that_leaves_the_pages_does_not_serve_a_change_of_the_data() {
    let mut table = table();
    assert!(grant(&mut table, A, X, 0));
    begin_same_data(&mut table, B);
    assert_eq!(may_keep_pages(&mut table, A), [true]);
    begin(&mut table, C, &[changes(X)], 0);
    assert_eq!(may_keep_pages(&mut table, A), [false]);
    begin_same_data(&mut table, C);
    assert!(may_keep_pages(&mut table, A).is_empty());
}

#[test]
fn only_an_open_file_keeps_a_page_lease() {
    for open in [false, true] {
        let mut table = table();
        assert!(grant(&mut table, A, X, 0));
        let change = begin_same_data(&mut table, B);
        answer(&mut table, A, open, 0);
        assert_eq!(table.poll(change, ms(0)), ready());
        assert_eq!((table.is_cached_elsewhere(B, X), table.is_cached_elsewhere(A, X)), (open, false));
        begin(&mut table, C, &[changes(X)], 0);
        assert_eq!(table.is_cached_elsewhere(B, X), open, "the recall is outstanding");
        assert_eq!(answer(&mut table, A, open, 0), usize::from(open));
        assert!(!table.is_cached_elsewhere(B, X));
    }
}

#[test]
fn a_second_change_of_the_metadata_shares_the_recall_that_leaves_the_pages() {
    let mut table = table();
    assert!(grant(&mut table, A, X, 0));
    begin_same_data(&mut table, B);
    begin_same_data(&mut table, C);
    assert_eq!(may_keep_pages(&mut table, A), [true]);
}

#[test]
fn the_question_whether_a_file_is_open_creates_no_page_lease() {
    let mut table = table();
    table.record_open(A, &[X], ms(0));
    let unlink = table.begin(B);
    table.keep_data(unlink);
    table.need(unlink, &[Need { last_name: true, ..changes(X) }], ms(0));
    assert_eq!(answer(&mut table, A, true, 0), 1);
    assert_eq!(table.poll(unlink, ms(0)), Readiness::Ready { keep_open: vec![A] });
    let commit = begin(&mut table, B, &[changes(X)], 0);
    assert_eq!(table.poll(commit, ms(0)), ready());
}
