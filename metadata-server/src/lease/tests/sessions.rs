//! Lease epochs, expiry, limits, and the end of sessions.

use super::*;

#[test]
fn a_mount_without_the_epoch_gets_it_and_renews_nothing() {
    let mut table = LeaseTable::new(LeaseRules::default(), TERM, ms(0), []);
    table.open_session(A, ms(0));
    let none = LeaseGeneration::default();
    assert_eq!(table.keep_alive(A, none, ms(500), ms(500)), Renewal::Changed { epoch: epoch(1) });
    assert_eq!(table.session(A).unwrap().expiry, ms(SHARED));
    let renewed = Renewal::Renewed { epoch: epoch(1), exclusive: ms(10_000) };
    assert_eq!(table.keep_alive(A, epoch(1), ms(600), ms(600)), renewed);
    assert_eq!(table.session(A).unwrap().expiry, ms(600 + SHARED));
}

#[test]
fn an_expiry_never_goes_back() {
    let mut table = table();
    renew(&mut table, A, 500);
    renew(&mut table, A, 400);
    assert_eq!(table.session(A).unwrap().expiry, ms(500 + SHARED));
}

#[test]
fn unknown_sessions_get_nothing() {
    let mut table = table();
    let stranger = SessionId(9);
    assert_eq!(table.keep_alive(stranger, epoch(1), ms(0), ms(0)), Renewal::Ended);
    assert!(!grant(&mut table, stranger, X, 0));
    assert_eq!(table.recall_done(stranger, 1, false, ms(0)), None);
    assert_eq!(table.begin_ending(stranger), None);
}

#[test]
fn a_session_may_hold_so_much_and_no_more() {
    let rules = LeaseRules { max_leases: 2, ..LeaseRules::default() };
    let mut table = LeaseTable::new(rules, TERM, ms(0), []);
    table.open_session(A, ms(0));
    assert_eq!(table.grant(A, &[X, Y, InodeId(12)], ms(0)), [InodeId(12)]);
    assert!(grant(&mut table, A, X, 1), "it has this one");
    table.release(A, &[X]);
    assert!(grant(&mut table, A, InodeId(12), 1));
}

#[test]
fn a_lease_that_was_given_back_is_not_recalled() {
    let mut table = table();
    grant(&mut table, A, X, 0);
    table.return_leases(A, epoch(1), 1, &[X, Y]);
    let change = begin(&mut table, B, &[changes(X)], 0);
    assert_eq!(table.poll(change, ms(0)), ready());
    assert_eq!(table.totals().leases, 0);
}

#[test]
fn a_return_that_comes_late_takes_nothing_that_was_granted_since() {
    let mut table = table();
    table.return_leases(A, epoch(1), 2, &[X]);
    grant(&mut table, A, X, 0);
    table.return_leases(A, epoch(1), 2, &[X]);
    table.return_leases(A, epoch(1), 1, &[X]);
    table.return_leases(A, epoch(2), 3, &[X]);
    assert_eq!(table.holders_of(X), [A]);
    table.return_leases(A, epoch(1), 3, &[X]);
    assert_eq!(table.holders_of(X), []);
}

#[test]
fn nothing_is_left_of_a_session_that_ended() {
    let mut table = table();
    grant(&mut table, A, X, 0);
    grant(&mut table, A, Y, 0);
    let change = begin(&mut table, B, &[changes(X)], 0);
    table.end_session(A);
    assert_eq!(table.poll(change, ms(0)), ready());
    table.finish(change, &[], ms(0));
    let totals = table.totals();
    assert_eq!((totals.sessions, totals.leases, totals.mutation_fences, totals.recalls), (2, 0, 0, 0));
}

#[test]
fn a_resumed_session_starts_an_epoch_that_it_has_never_had_and_keeps_unlinked_files() {
    for has_ended in [false, true] {
        let mut table = table();
        table.return_leases(A, epoch(1), 9, &[X]);
        grant(&mut table, A, Y, 0);
        table.begin_ending(A);
        if has_ended {
            table.end_session(A);
        }
        table.resume_session(A, ms(2000));
        assert_eq!((table.epoch(A), table.holders_of(Y)), (Some(epoch(2)), Vec::new()));
        let unlink = begin(&mut table, B, &[Need { last_name: true, ..changes(Y) }], 2000);
        assert_eq!(table.poll(unlink, ms(2000)), Readiness::Ready { keep_open: vec![A] });
        assert!(matches!(renew(&mut table, A, 2000), Renewal::Renewed { .. }) && grant(&mut table, A, X, 2000));
        assert_eq!(table.poll(unlink, ms(2000)), ready());
        table.return_leases(A, epoch(2), 1, &[X]);
        assert_eq!(table.holders_of(X), []);
    }
}
