//! From feature level 9 on, retained locks and claims tell compatible locks from conflicting ones, and the locks of a
//! session can expire alone.

use cairn_proto::ids::{SessionEpoch, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{Mutation, MutationResult, Stamp};
use cairn_proto::tunables::Tunables;

use super::claims::Scene;
use crate::command::{Action, Outcome};
use crate::test_kit::builders::{ROOT, stamp, unlink};
use crate::{claims, cluster, locks};

use LockKind::{Flock, Posix};

/// The kind, the byte and the write flag of a lock.
type Lock = (LockKind, u64, bool);

fn request(scene: &Scene, (kind, byte, write): Lock) -> LockRequest {
    let range = if kind == Flock { LockRange::WHOLE } else { LockRange { start: byte, end: byte } };
    LockRequest { inode: scene.file, owner: LockOwner { kind, id: 1 }, range, write, pid: 1 }
}

fn set(lock: LockRequest) -> Mutation {
    Mutation::SetLock { lock, ticket: 0, behind: false }
}

fn take(scene: &mut Scene, session: SessionId, lock: Lock) {
    let lock = request(scene, lock);
    assert_eq!(scene.machine.mutate(session, set(lock)), Ok(MutationResult::Done), "{lock:?}");
}

/// Lets the other session take a lock and release it again.
fn take_briefly(scene: &mut Scene, lock: Lock) {
    let (other, LockRequest { inode, owner, range, .. }) = (scene.other, request(scene, lock));
    take(scene, other, lock);
    scene.machine.mutate(other, Mutation::Unlock { inode, owners: vec![owner], range }).unwrap();
}

fn may_report(scene: &Scene, lock: Lock) -> bool {
    scene.machine.check();
    !claims::refuses(&scene.machine.base, scene.holder, &set(request(scene, lock))).unwrap()
}

fn other_may_lock_locally(scene: &Scene) -> bool {
    let question = LockRequest { owner: LockOwner::UNKNOWN, ..request(scene, (Flock, 0, true)) };
    locks::conflicting_lock(&scene.machine.base, scene.other, &question).unwrap().is_none()
}

/// Returns a scene in which the holder has expired, and may have granted any lock.
fn asleep(level: u32) -> Scene {
    let mut scene = Scene::at_level(level);
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    scene
}

/// Returns a scene in which the cluster has recorded these locks of the holder, which has no lease on the file.
fn recorded(level: u32, held: impl IntoIterator<Item = Lock>) -> Scene {
    let mut scene = Scene::at_level(level);
    let holder = scene.holder;
    scene.machine.mutate(holder, Mutation::GiveUpExclusive { inodes: vec![scene.file, ROOT] }).unwrap();
    held.into_iter().for_each(|lock| take(&mut scene, holder, lock));
    scene
}

fn retain(scene: &mut Scene, kind: LockKind) {
    let (inode, owner, range) = (scene.file, LockOwner { kind, id: 1 }, LockRange::WHOLE);
    scene.machine.mutate(scene.holder, Mutation::RetainLocks { inode, owner, range, unlock: true }).unwrap();
    scene.machine.check();
}

fn is_blocked(scene: &Scene, lock: Lock) -> bool {
    locks::conflicting_lock(&scene.machine.base, scene.other, &request(scene, lock)).unwrap().is_some()
}

#[test]
fn a_local_lock_is_lost_only_to_a_conflicting_one() {
    for (own, taken, conflicts) in [
        ((Posix, 0, true), (Posix, 100, false), false),
        ((Flock, 0, true), (Posix, 0, true), false),
        ((Posix, 0, false), (Posix, 0, false), false),
        ((Posix, 0, true), (Posix, 0, false), true),
        ((Flock, 0, false), (Flock, 0, true), true),
    ] {
        let kept = [8, 9].map(|level| {
            let mut scene = asleep(level);
            take_briefly(&mut scene, taken);
            take_briefly(&mut scene, (Posix, 7, true));
            assert!(claims::is_broken(&scene.machine.base, scene.holder, scene.file).unwrap());
            assert_eq!(other_may_lock_locally(&scene), level == 8, "the list must be complete");
            may_report(&scene, own)
        });
        assert_eq!(kept, [false, !conflicts], "{own:?} and {taken:?}");
    }
}

#[test]
fn a_retained_file_refuses_a_new_lock_but_no_downgrade() {
    let mut scene = recorded(9, [(Posix, 0, true)]);
    let (inode, holder, other) = (scene.file, scene.holder, scene.other);
    assert!(scene.other_gets_lease());
    scene.machine.mutate(other, Mutation::RetainFile { inode }).unwrap();
    scene.machine.mutate(other, Mutation::GiveUpExclusive { inodes: vec![inode] }).unwrap();
    for (end, result) in [(1, MutationResult::LockRefused), (0, MutationResult::Done)] {
        let lock = LockRequest { range: LockRange { start: 0, end }, ..request(&scene, (Posix, 0, false)) };
        assert_eq!(scene.machine.mutate(holder, Mutation::SetLock { lock, ticket: 0, behind: true }), Ok(result));
    }
    scene.machine.check();
}

#[test]
fn retained_locks_do_not_count_toward_the_limit_of_a_file() {
    static TWO_LOCKS: Tunables = Tunables { locks_per_file: 2, ..Tunables::PRODUCTION };
    for (level, room) in [(8, 1), (9, 2)] {
        let mut scene = recorded(level, [(Posix, 0, true)]);
        retain(&mut scene, Posix);
        let holder = scene.holder;
        TWO_LOCKS.during(|| {
            (1..=room).for_each(|number| take(&mut scene, holder, (Posix, 2 * number, true)));
            let one_more = set(request(&scene, (Posix, 9, true)));
            assert_eq!(scene.machine.mutate(holder, one_more), Err(FsError::NoLocks), "level {level}");
        });
    }
}

#[test]
fn at_level_8_only_one_owner_stands_for_retained_locks() {
    let mut scene = recorded(8, []);
    let (holder, lock) = (scene.holder, request(&scene, (Posix, 0, true)));
    let reserved = LockRequest { owner: LockOwner::retained(Posix), ..lock };
    assert_eq!(scene.machine.mutate(holder, set(reserved)), Ok(MutationResult::Done));
    assert_eq!(scene.machine.mutate(holder, set(lock)), Ok(MutationResult::LockRefused));
    let unlock = Mutation::Unlock { inode: lock.inode, owners: vec![reserved.owner], range: lock.range };
    scene.machine.mutate(holder, unlock).unwrap();
    scene.machine.check();
}

#[test]
fn a_claim_lists_64_locks_and_1024_grants_under_a_lease() {
    for (bytes, grants, is_leased, is_kept) in [
        (64, 64, false, true),
        (65, 65, false, false),
        (1, 1025, false, true),
        (1, 1024, true, true),
        (1, 1025, true, false),
    ] {
        let mut scene = asleep(9);
        assert!(!is_leased || scene.other_gets_lease());
        (0..grants).for_each(|number| take_briefly(&mut scene, (Posix, 1 + number % bytes, true)));
        let found = (may_report(&scene, (Posix, 0, true)), other_may_lock_locally(&scene));
        assert_eq!(found, (is_kept, !is_kept), "{grants} grants on {bytes} bytes");
    }
}

#[test]
fn a_claim_allows_local_locks_once_all_of_its_recorded_locks_are_taken() {
    let held = [(Posix, 0, true), (Posix, 2, true)];
    let mut scene = recorded(9, held);
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    take_briefly(&mut scene, held[0]);
    assert_eq!((held.map(|lock| may_report(&scene, lock)), other_may_lock_locally(&scene)), ([false, true], false));
    take_briefly(&mut scene, held[1]);
    assert_eq!((held.map(|lock| may_report(&scene, lock)), other_may_lock_locally(&scene)), ([false, false], true));
}

#[test]
fn a_retained_lock_keeps_its_kind_and_its_ranges() {
    for (level, is_wide) in [(8, true), (9, false)] {
        let mut scene = recorded(level, [(Posix, 0, true), (Posix, 200, false)]);
        retain(&mut scene, Posix);
        let holder = scene.holder;
        take(&mut scene, holder, (Posix, 0, false));
        retain(&mut scene, Posix);
        let compatible = [(Flock, 0, true), (Posix, 100, true), (Posix, 200, false)];
        assert_eq!(compatible.map(|lock| is_blocked(&scene, lock)), [is_wide; 3]);
        assert!(is_blocked(&scene, (Posix, 0, false)) && is_blocked(&scene, (Posix, 200, true)));
        take(&mut scene, holder, (Flock, 0, true));
        retain(&mut scene, Flock);
        assert!(is_blocked(&scene, (Flock, 0, false)));
        let (inode, owners, range) = (scene.file, vec![LockOwner::RETAINED], LockRange::WHOLE);
        scene.machine.mutate(holder, Mutation::Unlock { inode, owners, range }).unwrap();
        scene.machine.check();
        assert!(locks::held(&scene.machine.base, inode).unwrap().is_empty());
    }
}

#[test]
fn more_than_64_retained_ranges_become_one() {
    for (count, is_wide) in [(64, false), (65, true)] {
        let mut scene = recorded(9, (0..count).map(|number| (Posix, 2 * number, true)));
        retain(&mut scene, Posix);
        assert_eq!(is_blocked(&scene, (Posix, 1, true)), is_wide);
    }
}

#[test]
fn a_request_that_only_a_retained_lock_blocks_returns_to_the_leader() {
    for (level, ticket, behind, is_held, returns) in [
        (9, 0, false, false, true),
        (8, 0, false, false, false),
        (9, 1, false, false, false),
        (9, 0, true, false, false),
        (9, 0, false, true, false),
    ] {
        let mut scene = recorded(level, [(Posix, 0, true)]);
        let (holder, lock) = (scene.holder, request(&scene, (Posix, 0, true)));
        retain(&mut scene, Posix);
        if is_held {
            take(&mut scene, holder, (Posix, 0, true));
        }
        match scene.machine.change(stamp(scene.other, 1, 1), Mutation::SetLock { lock, ticket, behind }) {
            Outcome::OutsideFence { inodes } => assert!(returns && inodes.is_empty()),
            Outcome::Mutated { result, .. } => assert!(!returns && result == Ok(MutationResult::LockRefused)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn the_locks_of_a_session_expire_without_its_open_files() {
    for returns in [true, false] {
        let mut scene = recorded(9, [(Posix, 0, true)]);
        let (session, own) = (scene.holder, set(request(&scene, (Posix, 0, true))));
        scene.machine.act(Action::ExpireLocks { session });
        assert_eq!(scene.machine.change(stamp(session, 1, 1), own.clone()), Outcome::NotApplicable);
        take_briefly(&mut scene, (Flock, 0, true));
        scene.machine.mutate(scene.other, unlink(ROOT, "file")).unwrap();
        scene.machine.check();
        assert!(!is_blocked(&scene, (Posix, 0, true)));
        if returns {
            assert_eq!(scene.resume(1), Some(2));
            let outcome = scene.machine.change(Stamp { epoch: SessionEpoch(2), ..stamp(session, 1, 1) }, own);
            assert!(matches!(outcome, Outcome::Mutated { result: Ok(MutationResult::Done), .. }), "{outcome:?}");
        } else {
            scene.machine.act(Action::ExpireSession { session });
        }
        scene.machine.check();
        assert_eq!(crate::exists(&scene.machine.base, scene.file).unwrap(), returns);
    }
    let mut scene = recorded(8, [(Posix, 0, true)]);
    scene.machine.act(Action::ExpireLocks { session: scene.holder });
    assert!(cluster::served_epoch(&scene.machine.base, scene.holder).unwrap().is_some());
    assert!(is_blocked(&scene, (Posix, 0, true)));
}
