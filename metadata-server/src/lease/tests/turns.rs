//! Streaming writers that take turns with the exclusive lease.

use cairn_proto::protocol::metadata::AFTER_TURN;

use super::*;

/// Begins a change of X whose sender is willing to wait for its turn.
fn begin_in_turn(table: &mut LeaseTable, sender: SessionId, holder: Option<SessionId>, at: u64) -> MutationId {
    let change = table.begin(sender);
    table.wait_for_turn(change);
    table.need(change, &[Need { exclusive: holder, ..changes(X) }], ms(at));
    change
}

/// Returns for each new recall of a session whether the session may finish its turn first.
fn may_finish_turn(table: &mut LeaseTable, session: SessionId) -> Vec<bool> {
    recalls(table, session, 0).into_iter().map(|(_, ticket, ..)| ticket & AFTER_TURN != 0).collect()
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
fn a_shared_lease_is_recalled_at_once_and_the_writer_gets_none() {
    let mut table = table();
    assert!(grant(&mut table, A, X, 0));
    let change = begin_in_turn(&mut table, B, None, 0);
    assert_eq!(may_finish_turn(&mut table, A), [false]);
    assert!(table.finish(change, &[X], ms(0)).is_empty());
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
fn streaming_writers_alone_do_not_keep_an_inode_contended() {
    for has_reader in [false, true] {
        let mut table = table();
        for at in 0..4 {
            let change = begin_in_turn(&mut table, B, Some(A), at);
            answer(&mut table, A, false, at);
            table.finish(change, &[X], ms(at));
        }
        assert!(table.is_contended(X, ms(4)));
        for at in (10..400).step_by(10) {
            for writer in [A, B] {
                let change = begin_in_turn(&mut table, writer, None, at);
                table.finish(change, &[X], ms(at));
            }
            assert!(!has_reader || !grant(&mut table, C, X, at));
        }
        let change = begin_in_turn(&mut table, A, None, 400);
        assert_eq!(table.may_take_turn(change, X, None, ms(400)), !has_reader);
    }
}
