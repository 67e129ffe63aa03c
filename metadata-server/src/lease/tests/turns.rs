//! Writers that take turns with the exclusive lease.

use cairn_proto::limits::TURN;

use super::*;

/// Begins a change of X that waits for its turn.
fn begin_in_turn(table: &mut LeaseTable, sender: SessionId, holder: Option<SessionId>, at: u64) -> MutationId {
    let change = table.begin(sender);
    table.wait_for_turn(change);
    table.need(change, &[Need { exclusive: holder, ..changes(X) }], ms(at));
    change
}

/// Answers the newest recall first. The answer to the recall of a released lease would serve the later ones too.
fn answer_backwards(table: &mut LeaseTable, session: SessionId, at: u64) {
    for (_, ticket, ..) in recalls(table, session, at).into_iter().rev() {
        table.recall_done(session, ticket, false, ms(at)).unwrap();
    }
}

/// Returns for each new recall of a session whether the session may finish its turn first.
fn may_finish_turn(table: &mut LeaseTable, session: SessionId) -> Vec<bool> {
    table.take_recalls(session, ms(0)).into_iter().map(|recall| recall.options.after_turn).collect()
}

#[test]
fn only_a_writer_that_waits_for_its_turn_lets_the_holder_continue() {
    let mut table = table();
    begin_in_turn(&mut table, B, Some(A), 0);
    assert_eq!(may_finish_turn(&mut table, A), [true]);
    begin_in_turn(&mut table, C, Some(A), 0);
    assert!(may_finish_turn(&mut table, A).is_empty(), "one recall serves both writers");
    begin(&mut table, C, &[shows(X, A)], 0);
    assert_eq!(may_finish_turn(&mut table, A), [false], "a reader does not wait for the turn to end");
}

#[test]
fn only_a_sole_waiter_allows_a_long_turn() {
    for is_alone in [false, true] {
        let mut table = table();
        let change = table.begin(B);
        if is_alone {
            table.wait_alone_for_turn(change)
        } else {
            table.wait_for_turn(change)
        }
        table.need(change, &[shows(X, A)], ms(0));
        let options = table.take_recalls(A, ms(0))[0].options;
        assert_eq!((options.after_turn, options.sole_waiter), (true, is_alone));
    }
}

#[test]
fn a_shared_lease_is_recalled_at_once() {
    let mut table = table();
    assert!(grant(&mut table, A, X, 0));
    begin_in_turn(&mut table, B, None, 0);
    assert_eq!(may_finish_turn(&mut table, A), [false]);
}

#[test]
fn a_turn_is_taken_despite_the_holder_and_other_waiting_writers_only() {
    let may_take = |other: SessionId, in_turn: bool| {
        let mut table = table();
        match in_turn {
            true => begin_in_turn(&mut table, other, None, 0),
            false => begin(&mut table, other, &[changes(X)], 0),
        };
        let change = table.begin(B);
        assert!(!table.may_take_turn(change, X, Some(A), ms(0)), "B does not wait for a turn");
        table.wait_for_turn(change);
        table.may_take_turn(change, X, Some(A), ms(0))
    };
    assert!(may_take(A, false) && may_take(C, true));
    assert!(!may_take(C, false) && !may_take(B, false) && !may_take(B, true));
}

#[test]
fn only_wasted_turns_make_an_inode_contended() {
    let whole = TURN.as_millis() as u64;
    for (length, is_contended) in [(whole - 1, true), (whole, false)] {
        let mut table = table();
        for (turn, (holder, next)) in (0..).zip([(A, B), (B, A), (A, B), (B, A)]) {
            let (began, ended) = (turn * length, (turn + 1) * length);
            assert!(grant(&mut table, C, X, began), "the recall of this lease belongs to the same turn");
            let change = begin_in_turn(&mut table, next, Some(holder), began);
            table.released(holder, X, ms(ended));
            for session in [holder, C] {
                answer_backwards(&mut table, session, ended);
            }
            assert_eq!(table.poll(change, ms(ended)), ready());
            table.finish(change, &[], ms(ended));
        }
        assert_eq!(table.is_contended(X, ms(4 * length)), is_contended, "turns of {length} ms");
    }
}

#[test]
fn a_turn_with_local_locks_is_not_wasted_if_one_client_waits() {
    for (locking_turns, is_alone, is_contended) in [(5, true, false), (1, true, true), (5, false, true)] {
        let mut table = table();
        for (turn, (holder, next)) in (0..5).zip([(A, B), (B, A)].into_iter().cycle()) {
            if turn < locking_turns {
                table.locks_locally(holder, X, ms(turn));
            }
            let change = table.begin(next);
            match is_alone {
                true => table.wait_alone_for_turn(change),
                false => table.wait_for_turn(change),
            }
            table.need(change, &[Need { exclusive: Some(holder), ..changes(X) }], ms(turn));
            table.released(holder, X, ms(turn));
            answer_backwards(&mut table, holder, turn);
            table.finish(change, &[], ms(turn));
        }
        assert_eq!(table.is_contended(X, ms(5)), is_contended, "{locking_turns} turns with locks, alone: {is_alone}");
    }
}

#[test]
fn a_rewrite_ignores_contention_but_lets_acknowledgments_and_parked_readers_go_first() {
    let mut table = table();
    for _ in 0..5 {
        let reader = begin(&mut table, B, &[shows(X, A)], 0);
        table.keep_place(reader);
        table.released(A, X, ms(0));
        answer_backwards(&mut table, A, 0);
        assert!(!table.is_next(A, None, X, None), "the reader has not repeated its request");
        table.abandon(reader);
        assert!(table.is_next(A, None, X, None));
    }
    let rewrite = table.begin(A);
    table.wait_for_turn(rewrite);
    assert!(!table.may_take_exclusive(rewrite, X, ms(0)) && !table.may_take_turn(rewrite, X, None, ms(0)));
    table.need(rewrite, &[changes(X)], ms(0));
    assert!(table.is_next(A, Some(rewrite), X, None), "neither contention nor its own fence is in its way");
    table.finish(rewrite, &[], ms(0));

    let reader = begin(&mut table, B, &[shows(X, A)], 0);
    table.released(A, X, ms(0));
    table.abandon(reader);
    assert!(!table.is_next(A, None, X, None), "the recall has not been acknowledged");
    answer_backwards(&mut table, A, 0);
    assert!(table.is_next(A, None, X, None));
}
