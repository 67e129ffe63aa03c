//! Tests of idle sessions and of the limit on all leases.

use cairn_proto::tunables::tunables;

use super::*;

/// A table in which `A` has leases on these inodes and has become idle with the number 1.
fn with_idle(inodes: &[InodeId]) -> LeaseTable {
    let mut table = table();
    assert!(table.grant(A, inodes, ms(0)).is_empty());
    assert!(table.go_idle(A, epoch_of(&table, A), 1));
    table
}

fn epoch_of(table: &LeaseTable, session: SessionId) -> LeaseGeneration {
    table.epoch(session).unwrap()
}

fn change(table: &mut LeaseTable, inode: InodeId) {
    let mutation = begin(table, B, &[changes(inode)], 10);
    assert_eq!(table.poll(mutation, ms(10)), ready());
}

#[test]
fn a_change_does_not_wait_for_an_idle_session_which_learns_of_it_when_it_wakes() {
    let mut table = with_idle(&[X, Y]);
    let epoch = epoch_of(&table, A);
    change(&mut table, X);
    assert_eq!(recalls(&mut table, A, 10), []);
    assert_eq!(table.wake(A, (epoch, 2), ms(20)), (epoch, vec![X]));
    assert_eq!(table.wake(A, (epoch, 3), ms(30)), (epoch, vec![X]), "the first response may have been lost");
    assert!(matches!(renew(&mut table, A, 30), Renewal::Renewed { .. }));
    table.stay_awake(A, 4, ms(40));
    assert_eq!(table.wake(A, (epoch, 5), ms(50)), (epoch, Vec::new()));
    let mutation = begin(&mut table, B, &[changes(Y)], 60);
    assert_ne!(table.poll(mutation, ms(60)), ready(), "the other lease has survived");
}

#[test]
fn an_idle_session_gets_no_lease_and_no_renewal() {
    let mut table = with_idle(&[]);
    assert!(!grant(&mut table, A, X, 10));
    assert!(table.precedes_idleness(A, 1));
    table.stay_awake(A, 1, ms(10));
    assert_eq!(renew(&mut table, A, 10), Renewal::Changed { epoch: epoch_of(&table, A) });
}

#[test]
fn a_declaration_is_refused_if_it_is_late_or_of_another_epoch_or_an_exclusive_lease_is_recalled() {
    let mut table = table();
    let epoch = epoch_of(&table, A);
    table.stay_awake(A, 5, ms(0));
    assert!(!table.go_idle(A, epoch, 5));
    assert!(!table.go_idle(A, LeaseGeneration(epoch.0 + 1), 6));
    assert!(table.clone().go_idle(A, epoch, 6));
    begin(&mut table, B, &[shows(X, A)], 10);
    assert!(!table.go_idle(A, epoch, 6));
}

#[test]
fn a_declaration_ends_the_recalls_that_are_under_way() {
    let mut table = table();
    let epoch = epoch_of(&table, A);
    assert!(grant(&mut table, A, X, 0));
    let mutation = begin(&mut table, B, &[changes(X)], 10);
    assert_eq!(table.poll(mutation, ms(10)), wait(SHARED));
    assert!(table.go_idle(A, epoch, 1));
    assert_eq!(table.poll(mutation, ms(20)), ready());
    assert_eq!(table.wake(A, (epoch, 2), ms(30)), (epoch, vec![X]));
}

#[test]
fn a_session_that_loses_too_many_leases_loses_all() {
    let most = tunables().lost_leases as u64;
    for (count, keeps_epoch) in [(most, true), (most + 1, false)] {
        let inodes: Vec<InodeId> = (100..100 + count).map(InodeId).collect();
        let mut table = with_idle(&inodes);
        let before = epoch_of(&table, A);
        inodes.iter().for_each(|inode| change(&mut table, *inode));
        let (epoch, lost) = table.wake(A, (before, 2), ms(20));
        assert_eq!((epoch == before, lost), (keeps_epoch, if keeps_epoch { inodes } else { Vec::new() }));
        assert!(matches!(table.keep_alive(A, epoch, ms(20), ms(20)), Renewal::Renewed { .. }));
    }
}

#[test]
fn a_successor_that_knows_nothing_of_the_idle_period_gets_a_new_epoch_if_leases_were_lost() {
    for loses in [false, true] {
        let mut table = with_idle(&[X]);
        let before = epoch_of(&table, A);
        if loses {
            change(&mut table, X);
        }
        table.stay_awake(A, 2, ms(20));
        assert_eq!(matches!(table.keep_alive(A, before, ms(20), ms(20)), Renewal::Changed { .. }), loses);
    }
}

#[test]
fn a_new_leader_does_not_wait_for_an_idle_session() {
    let mut table = LeaseTable::new(LeaseRules::default(), TERM, ms(0), [A, B]);
    renew(&mut table, B, 0);
    let mutation = begin(&mut table, B, &[changes(X)], 10);
    assert_ne!(table.clone().poll(mutation, ms(10)), ready());
    table.inherit_idle(A);
    assert_eq!(table.poll(mutation, ms(10)), ready());
    assert_eq!(table.wake(A, (LeaseGeneration(1), 7), ms(20)), (epoch_of(&table, A), Vec::new()));
}

#[test]
fn a_full_table_takes_the_leases_of_idle_sessions_and_then_shares_equally() {
    let mut table = LeaseTable::new(LeaseRules { max_total: 6, ..LeaseRules::default() }, TERM, ms(0), []);
    for session in [A, B, C] {
        table.open_session(session, ms(0));
        renew(&mut table, session, 0);
    }
    let granted = |table: &mut LeaseTable, session, count| {
        (0..count).filter(|number| grant(table, session, InodeId(100 + number), 0)).count()
    };
    let before = epoch_of(&table, A);
    assert_eq!(granted(&mut table, A, 3), 3);
    assert!(table.go_idle(A, before, 1));
    assert_eq!(granted(&mut table, B, 3), 3);
    assert_eq!(epoch_of(&table, A), before, "the table is full, but nobody needs more");
    assert_eq!(granted(&mut table, B, 9), 6);
    assert_ne!(epoch_of(&table, A), before);
    assert_eq!(granted(&mut table, C, 9), 2, "a third of the limit");
}
