//! Recalls of exclusive leases: their release, and the expiry or the eviction of their holder.

use super::*;

#[test]
fn a_query_recalls_an_exclusive_lease_without_a_mutation_fence() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    assert!(!table.is_mutation_fenced(X));
    let asked = recalls(&mut table, A, 0);
    assert!(matches!(asked[..], [(X, _, true, false)]));
    assert_eq!(table.poll(query, ms(0)), Readiness::Wait { until: None });
    assert!(!grant(&mut table, A, X, 0), "the answer to the recall is to come");
    table.recall_done(A, asked[0].1, false, ms(5));
    assert_eq!(table.poll(query, ms(5)), ready());
}

#[test]
fn the_holder_of_the_exclusive_lease_changes_its_own_file_freely() {
    let mut table = table();
    let commit = begin(&mut table, A, &[Need { exclusive: Some(A), ..changes(X) }], 0);
    assert_eq!(table.poll(commit, ms(0)), ready());
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    let flush = begin(&mut table, A, &[Need { exclusive: Some(A), ..changes(X) }], 0);
    assert!(matches!(table.poll(query, ms(0)), Readiness::Wait { .. }));
    assert_eq!(table.poll(flush, ms(0)), ready(), "the flush of a recall waits for nobody");
}

#[test]
fn a_holder_that_renews_keeps_a_recalled_lease() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    for at in (1000..=600_000).step_by(1000) {
        assert!(!table.begin_expiry(A, false, ms(at)), "at {at}");
        assert_eq!(renew(&mut table, A, at), Renewal::Renewed { epoch: epoch(1), exclusive: ms(10_000) });
        assert_eq!(table.poll(query, ms(at)), Readiness::Wait { until: None });
    }
    assert_eq!((table.oldest_recall(), table.blocking_since(A)), (Some(ms(0)), Some(ms(0))));
}

#[test]
fn only_a_recall_with_a_waiting_request_is_disputed() {
    let mut table = table();
    table.recall_without_waiting(&[shows(Y, A)], ms(0));
    assert_eq!((table.waiting_for(A).count(), table.blocking_since(A)), (0, None));
    let query = begin(&mut table, B, &[shows(X, A)], 5);
    assert_eq!((Vec::from_iter(table.waiting_for(A)), table.blocking_since(A)), (vec![B], Some(ms(5))));
    table.abandon(query);
    assert_eq!((table.waiting_for(A).count(), table.blocking_since(A)), (0, None));
}

#[test]
fn a_release_completes_all_recalls_of_the_lease_and_only_changes_wait_for_the_cache() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    let unlink = begin(&mut table, C, &[Need { exclusive: Some(A), last_name: true, ..changes(X) }], 0);
    let exclusive = recalls(&mut table, A, 0);
    assert_eq!(exclusive.len(), 2);
    table.released(A, X, ms(5));
    assert_eq!(table.poll(query, ms(5)), ready());
    let commit = begin(&mut table, B, &[Need { exclusive: Some(B), suspended: true, ..changes(X) }], 5);
    for change in [unlink, commit] {
        assert_eq!((table.poll(change, ms(5)), table.blocked_since(change)), (wait(SHARED), None));
    }
    let [(X, question, false, true)] = recalls(&mut table, A, 5)[..] else { panic!() };
    table.recall_done(A, question, true, ms(6));
    assert_eq!(table.poll(commit, ms(6)), ready());
    assert_eq!(table.poll(unlink, ms(6)), Readiness::Ready { keep_open: vec![A] });
    assert!(recalls(&mut table, A, 500).iter().all(|(_, _, exclusive, _)| !exclusive), "that lease has ended");
}

#[test]
fn a_former_holder_counts_as_caching_until_it_acknowledges() {
    for acknowledges in [false, true] {
        let mut table = table();
        begin(&mut table, B, &[shows(X, A)], 0);
        let ticket = recalls(&mut table, A, 0)[0].1;
        table.released(A, X, ms(1));
        let change = begin(&mut table, C, &[changes(X)], 1);
        if acknowledges {
            table.recall_done(A, ticket, false, ms(2));
        }
        assert_eq!(table.poll(change, ms(2)), if acknowledges { ready() } else { wait(SHARED) });
    }
}

#[test]
fn a_query_that_keeps_its_place_prevents_a_new_lease() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    table.keep_place(query);
    answer(&mut table, A, false, 1);
    let again = table.begin(A);
    assert!(!table.may_take_exclusive(again, X, ms(1)));
    table.abandon(query);
    assert!(table.may_take_exclusive(again, X, ms(1)));
}

#[test]
fn an_evicted_holder_is_waited_for_until_its_session_ends() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 1000);
    renew(&mut table, A, 2000);
    let until = table.begin_ending(A).unwrap();
    assert_eq!((until.shared, until.exclusive), (ms(2000 + SHARED), ms(2000 + EXCLUSIVE)));
    assert_eq!(renew(&mut table, A, 3000), Renewal::Ended);
    assert!(!grant(&mut table, A, Y, 3000));
    assert_eq!(table.poll(query, ms(20_000)), Readiness::Wait { until: None });
    table.drain();
    table.end_session(A);
    assert_eq!(table.drain(), [Output::Notify(A), Output::Wake(query)]);
    assert_eq!(table.poll(query, ms(20_000)), ready());
}

#[test]
fn a_session_expires_only_after_its_leases_have_run_out() {
    for (is_replaced, lease) in [(false, EXCLUSIVE), (true, SHARED)] {
        let mut table = table();
        renew(&mut table, A, 3000);
        let query = begin(&mut table, B, &[shows(X, A)], 3000);
        let end = ms(3000 + lease);
        assert!(!table.begin_expiry(A, is_replaced, end - ms(1)) && table.is_live(A));
        assert!(table.begin_expiry(A, is_replaced, end) && !table.is_live(A));
        assert_eq!(table.poll(query, end), Readiness::Wait { until: None }, "the state still shows the lease");
        table.await_resumption(A, end);
        assert_eq!(table.poll(query, end), ready());
    }
}

#[test]
fn a_new_leader_gives_exclusive_holders_the_whole_time() {
    let mut table = LeaseTable::new(LeaseRules::default(), TERM, ms(0), [A]);
    assert_eq!([EXCLUSIVE - 1, EXCLUSIVE].map(|at| table.begin_expiry(A, false, ms(at))), [false, true]);
}

#[test]
fn an_exclusive_lease_is_taken_only_where_nobody_waits() {
    let mut table = table();
    let own = begin(&mut table, A, &[changes(X)], 0);
    assert!(table.may_take_exclusive(own, X, ms(0)));
    let other = begin(&mut table, B, &[changes(X)], 0);
    assert!(!table.may_take_exclusive(own, X, ms(0)));
    table.abandon(other);
    assert!(table.may_take_exclusive(own, X, ms(0)));
    begin(&mut table, B, &[shows(X, A)], 0);
    assert!(!table.may_take_exclusive(own, X, ms(0)), "a query recalls it from this session");
}

#[test]
fn shared_leases_that_are_given_up_leave_the_exclusive_recall_alone() {
    let mut table = table();
    grant(&mut table, A, Y, 0);
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    let change = begin(&mut table, B, &[changes(Y)], 0);
    assert_eq!(table.poll(change, ms(SHARED)), ready());
    assert!(matches!(table.poll(query, ms(SHARED)), Readiness::Wait { .. }));
    assert!(recalls(&mut table, A, SHARED).iter().any(|(inode, _, exclusive, _)| (*inode, *exclusive) == (X, true)));
}
