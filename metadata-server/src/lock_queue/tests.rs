//! The queue over a list of locks.

use std::cell::RefCell;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::limits::MAX_LOCK_WAITS_PER_SESSION;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest, LockWait};

use super::{LockQueue, POLL_TIMEOUT, STORING_TIMEOUT, TURN_TIMEOUT, Ticket, as_held};

const FILE: InodeId = InodeId(7);
const OTHER_FILE: InodeId = InodeId(8);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Waits {
    queue: LockQueue,
    held: RefCell<Vec<(InodeId, HeldLock)>>,
    now: Duration,
}

fn lock(inode: InodeId, owner: u64, (start, end): (u64, u64), write: bool) -> LockRequest {
    let owner = LockOwner { kind: LockKind::Posix, id: owner };
    LockRequest { inode, owner, range: LockRange { start, end }, write, pid: 1 }
}

impl Waits {
    fn hold_lock(&self, session: u64, lock: &LockRequest) {
        self.held.borrow_mut().push((lock.inode, as_held(SessionId(session), lock)));
    }

    fn drop_locks(&self, session: u64, inode: InodeId) {
        self.held.borrow_mut().retain(|(at, held)| (held.session, *at) != (SessionId(session), inode));
    }

    fn wait(&mut self, session: u64, number: u64, lock: &LockRequest) -> LockWait {
        let held = &self.held;
        let locks = |inode: InodeId| Ok(held.borrow().iter().filter(|(at, _)| *at == inode).map(|(_, l)| *l).collect());
        self.queue.wait((SessionId(session), number), lock, self.now, &locks).unwrap()
    }

    fn is_behind(&self, ticket: Ticket, lock: &LockRequest) -> bool {
        let held = &self.held;
        let locks = |inode: InodeId| Ok(held.borrow().iter().filter(|(at, _)| *at == inode).map(|(_, l)| *l).collect());
        self.queue.is_behind(ticket, lock, self.now, &locks).unwrap()
    }

    fn next_turns(&mut self, inode: InodeId) -> Vec<u64> {
        let held = &self.held;
        let locks = |inode: InodeId| Ok(held.borrow().iter().filter(|(at, _)| *at == inode).map(|(_, l)| *l).collect());
        let woken = self.queue.next_turns(inode, self.now, &locks).unwrap();
        woken.into_iter().map(|(session, _)| session.0).collect()
    }
}

#[test]
fn who_came_first_goes_first_and_others_wait_for_their_turn() {
    let mut waits = Waits::default();
    let write = |owner| lock(FILE, owner, (0, 9), true);
    waits.hold_lock(1, &write(1));
    assert_eq!(waits.wait(2, 1, &write(1)), LockWait::Busy);
    assert_eq!(waits.wait(3, 1, &write(1)), LockWait::Busy);
    assert_eq!(waits.wait(4, 1, &lock(FILE, 1, (20, 29), true)), LockWait::Free, "other bytes are free");
    waits.drop_locks(1, FILE);
    assert_eq!(waits.next_turns(FILE), [2], "one of them");
    let late = (SessionId(9), 5);
    assert!(waits.is_behind(late, &write(1)), "it is another's turn");
    assert!(!waits.is_behind(late, &lock(FILE, 1, (10, 19), true)), "for other bytes it is not");
    assert!(!waits.is_behind((SessionId(2), 1), &write(1)), "it is its own turn");
    waits.hold_lock(2, &write(1));
    waits.queue.leave((SessionId(2), 1));
    assert_eq!(waits.next_turns(FILE), [0u64; 0]);
    waits.drop_locks(2, FILE);
    assert_eq!(waits.next_turns(FILE), [3]);
}

#[test]
fn a_request_cannot_slip_in_behind_an_unlock_that_is_on_its_way() {
    let mut waits = Waits::default();
    waits.hold_lock(1, &lock(FILE, 1, (0, 9), true));
    let (late, wanted) = ((SessionId(1), 1), lock(FILE, 2, (0, 9), true));
    assert!(!waits.is_behind(late, &wanted), "nobody waits");
    assert_eq!(waits.wait(2, 1, &lock(FILE, 1, (0, 19), true)), LockWait::Busy);
    assert!(waits.is_behind(late, &wanted));
    assert!(!waits.is_behind(late, &lock(FILE, 2, (10, 19), true)), "these bytes are free");
    assert!(!waits.is_behind(late, &lock(FILE, 1, (0, 9), false)), "the holder may downgrade");
}

#[test]
fn a_session_that_retains_a_lock_lets_the_waiter_go_first_unless_its_changes_are_stuck_or_take_too_long() {
    for is_stuck in [false, true] {
        let mut waits = Waits::default();
        let (write, late) = (lock(FILE, 1, (0, 19), true), (SessionId(1), 1));
        let retained = LockRequest { owner: LockOwner::retained(LockKind::Posix), ..lock(FILE, 1, (0, 9), true) };
        waits.hold_lock(1, &retained);
        while waits.now < STORING_TIMEOUT {
            assert_eq!(waits.wait(2, 1, &write), LockWait::Busy, "the changes come first");
            assert!(waits.is_behind(late, &write));
            assert_eq!(waits.wait(1, 1, &write), LockWait::Busy);
            assert!(!waits.is_behind((SessionId(1), 2), &lock(FILE, 1, (20, 29), true)), "other bytes are free");
            assert!(!waits.is_behind((SessionId(3), 1), &lock(FILE, 1, (10, 19), true)), "it retains nothing");
            if is_stuck {
                waits.queue.stall((SessionId(2), 1));
                break;
            }
            waits.now += SECOND;
        }
        assert_eq!(waits.wait(1, 1, &write), LockWait::Free);
        assert!(!waits.is_behind(late, &write));
        // The session locks again, stores its changes, and retains the lock for new ones.
        waits.queue.leave(late);
        waits.drop_locks(1, FILE);
        waits.hold_lock(1, &write);
        assert_eq!(waits.next_turns(FILE), [0u64; 0]);
        waits.drop_locks(1, FILE);
        waits.hold_lock(1, &retained);
        assert_eq!(waits.wait(1, 2, &write), LockWait::Busy);
        waits.drop_locks(1, FILE);
        assert_eq!(waits.next_turns(FILE), [2]);
    }
}

#[test]
fn readers_go_together_and_do_not_wait_for_a_writer_that_waits() {
    let mut waits = Waits::default();
    let read = |owner| lock(FILE, owner, (0, 9), false);
    waits.hold_lock(1, &lock(FILE, 1, (0, 9), true));
    assert_eq!(waits.wait(2, 1, &read(1)), LockWait::Busy);
    assert_eq!(waits.wait(3, 1, &lock(FILE, 1, (0, 9), true)), LockWait::Busy);
    assert_eq!(waits.wait(4, 1, &read(1)), LockWait::Busy);
    waits.drop_locks(1, FILE);
    assert_eq!(waits.next_turns(FILE), [2, 4]);
    waits.hold_lock(2, &read(1));
    assert!(!waits.is_behind((SessionId(9), 1), &read(1)));
}

#[test]
fn who_does_not_use_its_turn_or_falls_silent_loses_its_place() {
    let mut waits = Waits::default();
    let write = lock(FILE, 1, (0, 9), true);
    waits.hold_lock(1, &write);
    assert_eq!(waits.wait(2, 1, &write), LockWait::Busy);
    assert_eq!(waits.wait(3, 1, &write), LockWait::Busy);
    waits.drop_locks(1, FILE);
    assert_eq!(waits.next_turns(FILE), [2]);
    waits.now += TURN_TIMEOUT;
    assert_eq!(waits.wait(3, 1, &write), LockWait::Free, "the other's turn is over");
    assert_eq!(waits.queue.len(), 1);
    waits.now += POLL_TIMEOUT;
    assert_eq!(waits.next_turns(FILE), [0u64; 0]);
    assert!(waits.queue.is_empty());
}

#[test]
fn a_circle_of_posix_owners_is_a_deadlock_and_a_chain_is_none() {
    let mut waits = Waits::default();
    let here = |owner| lock(FILE, owner, (0, 0), true);
    let there = |owner| lock(OTHER_FILE, owner, (5, 5), true);
    let third = |owner| lock(FILE, owner, (9, 9), true);
    waits.hold_lock(1, &here(10));
    waits.hold_lock(2, &there(20));
    waits.hold_lock(3, &third(30));
    assert_eq!(waits.wait(1, 1, &there(10)), LockWait::Busy, "1 waits for 2");
    assert_eq!(waits.wait(2, 1, &third(20)), LockWait::Busy, "2 waits for 3");
    assert_eq!(waits.wait(3, 1, &here(31)), LockWait::Busy, "another owner of 3 is in no circle");
    assert_eq!(waits.wait(3, 2, &here(30)), LockWait::Deadlock, "3 waits for 1");
    assert_eq!(waits.queue.len(), 3, "who hears of a deadlock waits no more");
    let mut ofd = here(30);
    ofd.owner.kind = LockKind::Ofd;
    assert_eq!(waits.wait(3, 4, &ofd), LockWait::Busy, "only POSIX locks count");
}

#[test]
fn the_request_that_closes_a_circle_fails_even_if_its_lock_seemed_free() {
    let mut waits = Waits::default();
    let (here, there) = (|owner| lock(FILE, owner, (0, 0), true), |owner| lock(OTHER_FILE, owner, (0, 0), true));
    waits.hold_lock(2, &there(20));
    assert_eq!(waits.wait(1, 1, &there(10)), LockWait::Busy);
    assert_eq!(waits.wait(2, 1, &here(20)), LockWait::Free, "1 has not reported its lock yet");
    assert_eq!(waits.queue.waiting(Some(FILE)), []);
    waits.hold_lock(1, &here(10));
    assert_eq!(waits.wait(1, 1, &there(10)), LockWait::Busy);
    assert_eq!(waits.wait(2, 1, &here(20)), LockWait::Deadlock);
}

#[test]
fn waits_of_a_session_are_bounded_and_end_with_it() {
    let mut waits = Waits::default();
    waits.hold_lock(1, &lock(FILE, 1, (0, 9), true));
    for number in 1..=MAX_LOCK_WAITS_PER_SESSION as u64 {
        assert_eq!(waits.wait(2, number, &lock(FILE, number, (0, 9), true)), LockWait::Busy);
    }
    assert_eq!(waits.wait(2, 1, &lock(FILE, 1, (0, 9), true)), LockWait::Busy, "a repeated one is none more");
    assert_eq!(waits.wait(2, u64::MAX, &lock(FILE, 1, (0, 9), true)), LockWait::TooMany);
    assert_eq!(waits.wait(3, 1, &lock(FILE, 1, (0, 9), true)), LockWait::Busy, "another session has its own bound");
    waits.now += SECOND;
    waits.queue.end_session(SessionId(2));
    assert_eq!((waits.queue.len(), waits.queue.files()), (1, vec![FILE]));
}
