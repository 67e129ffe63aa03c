//! From feature level 8 on, the operations of other sessions break claims, and differences in the state do not. Most
//! tests show the result at level 7 too, because a cluster must keep that result until its level is raised.

use cairn_proto::ids::{InodeId, SessionEpoch, SessionId};
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, MutationResult, NewNode, Stamp};

use super::claims::Scene;
use crate::command::{Action, Use};
use crate::test_kit::builders::{ROOT, batch, named, rename_in, stamp, truncate, unlink};
use crate::{claims, locks, read};

const OWNER: LockOwner = LockOwner { kind: LockKind::Posix, id: 1 };

/// Returns the results at the feature levels 7 and 8.
fn at_levels<T>(case: impl Fn(Scene) -> T) -> [T; 2] {
    [7, 8].map(|level| case(Scene::at_level(level)))
}

fn byte_lock(inode: InodeId, start: u64, write: bool) -> Mutation {
    let lock = LockRequest { inode, owner: OWNER, range: LockRange { start, end: start }, write, pid: 1 };
    Mutation::SetLock { lock, ticket: 0, behind: false }
}

impl Scene {
    fn revoke(&mut self) {
        self.machine.act(Action::RevokeLeases { session: self.holder, inodes: vec![ROOT, self.file] });
    }

    fn expire(&mut self) {
        self.machine.act(Action::ExpireSession { session: self.holder });
    }

    fn give_up_file(&mut self) {
        self.machine.mutate(self.holder, Mutation::GiveUpExclusive { inodes: vec![self.file] }).unwrap();
    }

    fn is_granted(&mut self, session: SessionId, start: u64, write: bool) -> bool {
        self.machine.mutate(session, byte_lock(self.file, start, write)) == Ok(MutationResult::Done)
    }

    fn other_uses(&mut self, inode: InodeId, used: Use) {
        self.machine.act(Action::UseClaimed { session: self.other, uses: vec![(inode, used)] });
    }

    fn keeps_locks(&self) -> bool {
        self.machine.check();
        !claims::refuses(&self.machine.base, self.holder, &byte_lock(self.file, 0, true)).unwrap()
    }

    /// Resumes the holder's session, and returns whether one of its logged operations is stored.
    fn stores(&mut self, mutation: Mutation) -> bool {
        assert_eq!(self.resume(1), Some(2));
        let stamp = Stamp { epoch: SessionEpoch(2), ..stamp(self.holder, 1, 1) };
        self.machine.change(stamp, batch(self.machine.now(), vec![mutation]));
        self.machine.check();
        !claims::has_conflict(&self.machine.base, self.holder).unwrap()
    }
}

#[test]
fn a_truncation_and_a_chmod_break_a_claim_although_they_change_nothing() {
    let writes = at_levels(|mut scene| {
        scene.revoke();
        scene.machine.mutate(scene.other, truncate(scene.file, 0)).unwrap();
        scene.write(scene.holder)
    });
    let modes = at_levels(|mut scene| {
        scene.revoke();
        let mode = scene.machine.attributes(scene.file).unwrap().mode;
        scene.chmod(scene.other, mode, false).unwrap();
        scene.chmod(scene.holder, 0o777, true)
    });
    assert_eq!([writes, modes], [[Ok(()), Err(FsError::Conflict)]; 2]);
}

#[test]
fn a_logged_removal_spares_a_file_that_another_session_has_locked() {
    let refused = at_levels(|mut scene| {
        scene.give_up_file();
        scene.machine.act(Action::RevokeLeases { session: scene.holder, inodes: vec![ROOT] });
        assert!(scene.is_granted(scene.other, 0, true));
        scene.replay(vec![unlink(ROOT, "file")]).len()
    });
    assert_eq!(refused, [0, 1]);
}

#[test]
fn a_logged_creation_keeps_the_mode_that_its_application_has_seen() {
    let modes = at_levels(|mut scene| {
        let reserved = scene.machine.mutate(scene.holder, Mutation::ReserveInodes { count: 1 }).unwrap();
        let MutationResult::InodeNumbers { first, .. } = reserved else { panic!("{reserved:?}") };
        scene.revoke();
        let entries = [AclTag::UserObj, AclTag::GroupObj, AclTag::Other].map(|tag| AclEntry { tag, permissions: 7 });
        let acl = Some(PosixAcl::new(entries.to_vec()).unwrap().to_xattr());
        let set = Mutation::SetAcl { inode: ROOT, kind: AclKind::Default, acl, clear_sgid: false };
        scene.machine.mutate(scene.other, set).unwrap();
        let (parent, name, node, mode, umask) = (ROOT, named("private"), NewNode::File, 0o666, 0o077);
        let (uid, gid, exclusive, open, exclusive_lease) = Default::default();
        let mutation = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
        let operations = vec![LoggedOperation { time: scene.machine.now(), inode: Some(first), user: None, mutation }];
        scene.machine.mutate(scene.holder, Mutation::Batch { operations }).unwrap();
        scene.machine.attributes(first).unwrap().mode
    });
    assert_eq!(modes, [0o666, 0o600]);
}

#[test]
fn a_session_that_had_the_lease_before_the_expiry_cannot_lock_unnoticed() {
    let is_blocked = at_levels(|mut scene| {
        assert!(scene.is_granted(scene.holder, 0, true));
        scene.give_up_file();
        assert!(scene.other_gets_lease());
        scene.expire();
        let (inode, owner, range) = (scene.file, LockOwner::UNKNOWN, LockRange::WHOLE);
        let probe = LockRequest { inode, owner, range, write: true, pid: 0 };
        locks::conflicting_lock(&scene.machine.base, scene.other, &probe).unwrap().is_some()
    });
    assert_eq!(is_blocked, [true, true], "the lock must come from the cluster, which records it in the claim");
}

#[test]
fn only_a_conflicting_lock_takes_the_locks_of_an_expired_session() {
    for (start, write, conflicts) in [(0, false, false), (0, true, true), (1, true, false)] {
        let kept = at_levels(|mut scene| {
            assert!(scene.is_granted(scene.holder, 0, false));
            scene.give_up_file();
            scene.expire();
            assert!(scene.is_granted(scene.other, start, write));
            scene.keeps_locks()
        });
        assert_eq!(kept, [false, !conflicts], "byte {start}, write: {write}");
    }
}

#[test]
fn more_than_64_locks_stand_for_any_lock() {
    for (count, is_kept) in [(64, true), (65, false)] {
        let mut scene = Scene::at_level(8);
        (0..count).for_each(|number| assert!(scene.is_granted(scene.holder, 2 * number, true)));
        scene.give_up_file();
        scene.expire();
        assert!(scene.is_granted(scene.other, 1, true));
        assert_eq!(scene.keeps_locks(), is_kept);
    }
}

#[test]
fn the_lease_of_another_session_is_recalled_and_is_no_conflict() {
    let kept = at_levels(|mut scene| {
        scene.expire();
        assert!(scene.other_gets_lease());
        assert_eq!(claims::leased_to_others(&scene.machine.base, scene.holder).unwrap(), [(scene.file, scene.other)]);
        scene.machine.mutate(scene.other, Mutation::GiveUpExclusive { inodes: vec![scene.file] }).unwrap();
        assert_eq!(read::exclusive_holder(&scene.machine.base, scene.file).unwrap(), None);
        scene.keeps_locks()
    });
    assert_eq!(kept, [false, true]);
}

/// Returns a scene in which the holder has expired with a claim on a second file, which the other session may lock.
fn expired_with_lock_file(is_taken: bool) -> Scene {
    let mut scene = Scene::at_level(8);
    let lock_file = scene.machine.create(scene.holder, ROOT, "lock", NewNode::File, None).inode;
    scene.machine.mutate(scene.holder, byte_lock(lock_file, 0, true)).unwrap();
    scene.expire();
    if is_taken {
        assert_eq!(scene.machine.mutate(scene.other, byte_lock(lock_file, 0, true)), Ok(MutationResult::Done));
    }
    scene
}

#[test]
fn a_read_conflicts_only_if_the_session_has_lost_a_lock() {
    for (is_taken, is_read) in [(false, true), (true, false), (true, true)] {
        let (mut scene, conflicts) = (expired_with_lock_file(is_taken), is_taken && is_read);
        if is_read {
            scene.other_uses(scene.file, Use::Read);
        }
        assert_eq!(claims::is_broken(&scene.machine.base, scene.holder, scene.file).unwrap(), conflicts);
        let mut scene = expired_with_lock_file(is_taken);
        scene.other_uses(ROOT, Use::Lookup(named(if is_read { "new" } else { "unrelated" })));
        assert_eq!(scene.stores(rename_in(ROOT, "file", "new")), !conflicts);
    }
}

#[test]
fn a_read_under_a_lock_conflicts_with_data_whose_lock_is_released_already() {
    let mut scene = Scene::at_level(8);
    scene.give_up_file();
    assert!(scene.is_granted(scene.other, 9, false));
    scene.machine.mutate(scene.holder, Mutation::AcquireExclusive { inode: scene.file }).unwrap();
    scene.revoke();
    scene.other_uses(scene.file, Use::Read);
    assert_eq!(scene.write(scene.holder), Ok(()));
    assert!(scene.is_granted(scene.other, 0, true));
    assert_eq!(scene.write(scene.holder), Err(FsError::Conflict));
}

#[test]
fn after_1024_lookups_every_name_counts_as_read() {
    for (count, is_stored) in [(1023, true), (1024, false)] {
        let mut scene = expired_with_lock_file(true);
        let uses = (0..count).map(|number| (ROOT, Use::Lookup(named(&format!("other{number}"))))).collect();
        scene.machine.act(Action::UseClaimed { session: scene.other, uses });
        assert_eq!(scene.stores(rename_in(ROOT, "file", "new")), is_stored);
    }
}

#[test]
fn only_a_lease_or_a_claim_can_become_a_retained_lock_on_the_whole_file() {
    for (has_lease, has_claim) in [(true, false), (false, true), (false, false)] {
        let mut scene = Scene::at_level(9);
        let (inode, range) = (scene.file, LockRange::WHOLE);
        if has_claim {
            scene.revoke();
        } else if !has_lease {
            scene.give_up_file();
        }
        scene.machine.mutate(scene.holder, Mutation::RetainFile { inode }).unwrap();
        scene.give_up_file();
        scene.machine.check();
        assert!(scene.is_granted(scene.holder, 0, true));
        let lock = LockRequest { inode, owner: OWNER, range: LockRange { start: 1, end: 1 }, write: false, pid: 1 };
        let waiting = scene.machine.mutate(scene.other, Mutation::SetLock { lock, ticket: 1, behind: false });
        assert_eq!(waiting == Ok(MutationResult::Done), !has_lease && !has_claim);
        let pass_on = Mutation::Unlock { inode, owners: vec![LockOwner::RETAINED], range };
        scene.machine.mutate(scene.holder, pass_on).unwrap();
        assert!(scene.is_granted(scene.other, 1, true));
        scene.machine.check();
    }
}

#[test]
fn a_retained_lock_blocks_only_other_sessions() {
    let granted = at_levels(|mut scene| {
        let (inode, range) = (scene.file, LockRange::WHOLE);
        scene.give_up_file();
        assert!(scene.is_granted(scene.holder, 0, true));
        scene.machine.mutate(scene.holder, Mutation::RetainLocks { inode, owner: OWNER, range, unlock: true }).unwrap();
        scene.machine.check();
        assert!(scene.is_granted(scene.holder, 0, true) && scene.is_granted(scene.other, 1, true));
        scene.machine.mutate(scene.holder, Mutation::Unlock { inode, owners: vec![OWNER], range }).unwrap();
        let early = scene.is_granted(scene.other, 0, false);
        let pass_on = Mutation::Unlock { inode, owners: vec![LockOwner::RETAINED], range };
        scene.machine.mutate(scene.holder, pass_on).unwrap();
        assert!(scene.is_granted(scene.other, 0, true));
        scene.machine.check();
        early
    });
    assert_eq!(granted, [true, false]);
}
