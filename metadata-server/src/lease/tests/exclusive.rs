//! Recalls of exclusive leases: their time limits, their release, revocation and eviction.

use super::*;

#[test]
fn a_query_recalls_an_exclusive_lease_without_a_mutation_fence() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    assert!(!table.is_mutation_fenced(X));
    let asked = recalls(&mut table, A, 0);
    assert!(matches!(asked[..], [(X, _, true, false)]));
    assert_eq!(table.poll(query, ms(0)), wait(EXCLUSIVE));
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

/// Returns for how many milliseconds a keep-alive renews the exclusive leases.
fn renewed_for(table: &mut LeaseTable, session: SessionId, at: u64) -> u128 {
    let Renewal::Renewed { exclusive, .. } = renew(table, session, at) else { panic!("at {at}") };
    exclusive.as_millis()
}

#[test]
fn each_recall_has_its_own_limit_whatever_else_the_holder_does() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    recalls(&mut table, A, 0);
    for at in (1000..=120_000).step_by(1000) {
        begin(&mut table, B, &[shows(Y, A)], at);
        let other = recalls(&mut table, A, at).into_iter().find(|(inode, ..)| *inode == Y).unwrap();
        table.recall_done(A, other.1, false, ms(at));
        assert_eq!(renewed_for(&mut table, A, at), u128::from(10_000.min(120_000 - at)));
        assert!(matches!(table.poll(query, ms(at)), Readiness::Wait { until: Some(_) }), "at {at}");
    }
    assert_eq!(table.oldest_recall(), Some(ms(0)));
    assert_eq!(renewed_for(&mut table, A, 120_250), 0);
    table.poll(query, ms(120_250));
    assert!(table.drain().contains(&Output::Evict(A)));
}

#[test]
fn an_outage_of_the_leader_does_not_count_against_a_silent_holder() {
    let mut table = table();
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    assert_eq!(table.poll(query, ms(13_000)), Readiness::Wait { until: None });
    table.extend_all_deadlines(ms(13_000));
    table.drain();
    assert_eq!(table.begin_revocation(A, 10, ms(13_000)), []);
    assert_eq!(table.drain(), [Output::Wake(query)]);
    assert_eq!(table.poll(query, ms(13_000)), wait(13_000 + EXCLUSIVE));
    renew(&mut table, A, 14_000);
    assert_eq!(table.poll(query, ms(14_000)), wait(14_000 + EXCLUSIVE), "the outage counts once");
}

#[test]
fn an_outage_of_the_chunk_servers_extends_a_recall_but_no_silent_lease() {
    let mut table = table();
    table.extend_recall_deadlines(ms(7000));
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    table.extend_recall_deadlines(ms(60_000));
    assert_eq!(table.poll(query, ms(0)), wait(EXCLUSIVE));
    assert_eq!(renewed_for(&mut table, A, 175_000), 5000);
}

#[test]
fn a_longer_lease_timeout_delays_only_the_revocation() {
    let mut table = LeaseTable::new(LeaseRules { grace: ms(20_000), ..LeaseRules::default() }, TERM, ms(0), [A, B]);
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    assert_eq!(renewed_for(&mut table, A, 0), 10_000);
    assert_eq!(table.poll(query, ms(0)), wait(20_000 + EXCLUSIVE));
    assert_eq!(renewed_for(&mut table, A, 99_000), 1000, "the recall still has 120 s in all");
}

#[test]
fn only_disputed_leases_are_revoked_and_their_recalls_stay_outstanding() {
    let mut table = table();
    table.recall_without_waiting(&[shows(Y, A)], ms(0));
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    assert_eq!(table.begin_revocation(A, 10, ms(EXCLUSIVE - 1)), []);
    assert_eq!(table.begin_revocation(A, 10, ms(EXCLUSIVE)), [X]);
    assert_eq!(renewed_for(&mut table, A, EXCLUSIVE), 0, "the state does not show the claim yet");
    assert!(matches!(table.poll(query, ms(EXCLUSIVE)), Readiness::Wait { .. }));
    table.revoked(A, &[X], ms(EXCLUSIVE));
    assert_eq!(table.poll(query, ms(EXCLUSIVE)), ready());
    assert_eq!(table.begin_revocation(A, 10, ms(EXCLUSIVE)), []);
    table.recall_claims(A, &[X], ms(EXCLUSIVE));
    assert!(matches!(recalls(&mut table, A, EXCLUSIVE)[..], [(Y, _, true, false), (X, _, true, false)]));
    assert!(table.is_live(A) && table.is_recalling_claims(A));
}

#[test]
fn a_change_after_a_revocation_waits_for_the_shared_leases_of_a_holder_that_still_renews() {
    let mut table = table();
    let change = begin(&mut table, B, &[Need { exclusive: Some(A), ..changes(X) }], 0);
    assert_eq!(renewed_for(&mut table, A, 121_000), 0);
    assert_eq!(table.begin_revocation(A, 10, ms(121_000)), [X]);
    table.revoked(A, &[X], ms(121_000));
    assert_eq!(table.poll(change, ms(121_000)), wait(121_000 + SHARED));
    assert_eq!(table.poll(change, ms(121_000 + SHARED)), ready());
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
fn a_holder_that_does_not_release_is_evicted_when_it_uses_nothing_any_more() {
    let mut table = LeaseTable::new(LeaseRules { release: ms(10_000), ..LeaseRules::default() }, TERM, ms(0), []);
    table.open_session(A, ms(0));
    let query = begin(&mut table, B, &[shows(X, A)], 1000);
    for at in (1250..=11_000).step_by(250) {
        let Renewal::Renewed { exclusive, .. } = renew(&mut table, A, at) else { panic!("at {at}") };
        assert_eq!(exclusive, ms(11_000 - at), "never longer than until it may be evicted");
    }
    // The longest that any of these keep-alives allowed, with its drift.
    let end = 11_205;
    assert!(matches!(table.poll(query, ms(end - 1)), Readiness::Wait { .. }));
    table.drain();
    assert_eq!(table.poll(query, ms(end)), Readiness::Wait { until: None });
    assert!(table.drain().contains(&Output::Evict(A)));
    assert_eq!(table.poll(query, ms(end + 1)), Readiness::Wait { until: None });
    assert_eq!(table.drain(), [], "once");
    assert_eq!(
        table.begin_ending(A).map(|until| (until.shared, until.exclusive)),
        Some((ms(11_000 + SHARED), ms(end)))
    );
    assert_eq!(renew(&mut table, A, end), Renewal::Ended);
    assert!(!grant(&mut table, A, Y, end));
    table.drain();
    table.end_session(A);
    assert_eq!(table.drain(), [Output::Notify(A), Output::Wake(query)]);
    assert_eq!(table.poll(query, ms(end + 2)), ready());
}

#[test]
fn a_silent_holder_is_evicted_an_exclusive_lease_after_its_last_sign_of_life() {
    let mut table = table();
    renew(&mut table, A, 3000);
    let query = begin(&mut table, B, &[shows(X, A)], 5000);
    assert_eq!(table.poll(query, ms(5000)), wait(3000 + EXCLUSIVE));
    table.poll(query, ms(3000 + EXCLUSIVE));
    assert!(table.drain().contains(&Output::Evict(A)));
    assert_eq!(table.begin_ending(A).map(|until| until.exclusive), Some(ms(3000 + EXCLUSIVE)));
}

#[test]
fn a_new_leader_gives_exclusive_holders_the_whole_time() {
    let mut table = LeaseTable::new(LeaseRules::default(), TERM, ms(0), [A]);
    table.open_session(B, ms(0));
    let query = begin(&mut table, B, &[shows(X, A)], 0);
    assert_eq!(table.poll(query, ms(0)), wait(EXCLUSIVE), "a query does not wait for the failover");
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
