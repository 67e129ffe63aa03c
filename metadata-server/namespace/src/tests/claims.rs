//! Revoked leases, expired sessions and the conflicts of buffered changes.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionEpoch, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, MutationResult, NewNode, OpenMode, Stamp};

use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, batch, inline_extent, new_extent, rename_in, stamp, unlink, with_fences};
use crate::test_kit::machine::Machine;
use crate::{claims, read, restored};

const WEEK: i64 = 7 * 24 * 3600;

/// Two sessions, of which the first holds the exclusive leases on the root directory and on the file `file`.
pub(super) struct Scene {
    pub(super) machine: Machine,
    pub(super) holder: SessionId,
    pub(super) other: SessionId,
    pub(super) file: InodeId,
}

impl Scene {
    pub(super) fn at_level(level: u32) -> Self {
        let mut machine = Machine::at_level(level);
        let (holder, other) = (machine.open_session(), machine.open_session());
        let file = machine.create(holder, ROOT, "file", NewNode::File, Some(OpenMode::Write)).inode;
        for inode in [file, ROOT] {
            machine.mutate(holder, Mutation::AcquireExclusive { inode }).unwrap();
        }
        Self { machine, holder, other, file }
    }

    fn revoked() -> Self {
        let mut scene = Self::at_level(Rule::Claims.level());
        scene.machine.act(Action::RevokeLeases { session: scene.holder, inodes: vec![ROOT, scene.file] });
        scene.machine.check();
        scene
    }

    pub(super) fn write(&mut self, session: SessionId) -> Result<(), FsError> {
        let extents = vec![new_extent(inline_extent(0, b"x"), 0, &[])];
        let (inode, mtime) = (self.file, None);
        let commit = Mutation::Commit { inode, extents, append: false, minimum_size: 1, mtime, clear_suid_sgid: false };
        self.machine.mutate(session, commit).map(drop)
    }

    pub(super) fn lock(&mut self, session: SessionId) -> Result<MutationResult, FsError> {
        let owner = LockOwner { kind: LockKind::Posix, id: 1 };
        let lock = LockRequest { inode: self.file, owner, range: LockRange::WHOLE, write: false, pid: 1 };
        self.machine.mutate(session, Mutation::SetLock { lock, ticket: 0, behind: false })
    }

    pub(super) fn chmod(&mut self, session: SessionId, mode: u32, is_buffered: bool) -> Result<(), FsError> {
        let changes =
            AttributeChanges { mode: Some(mode), ctime: is_buffered.then(Timestamp::default), ..Default::default() };
        self.machine.mutate(session, Mutation::SetAttributes { inode: self.file, changes }).map(drop)
    }

    /// Opens the file in the other session, and returns whether that session gets the exclusive lease.
    pub(super) fn other_gets_lease(&mut self) -> bool {
        let open = Mutation::Open { inode: self.file, mode: OpenMode::Write, exclusive_lease: true };
        self.machine.mutate(self.other, open).unwrap();
        read::exclusive_holder(&self.machine.base, self.file).unwrap() == Some(self.other)
    }

    /// Sends a batch of the holder, and returns the refused operations.
    pub(super) fn replay(&mut self, mutations: Vec<Mutation>) -> Vec<(u32, FsError)> {
        match self.machine.mutate(self.holder, batch(Timestamp::default(), mutations)) {
            Ok(MutationResult::Batch { refused, .. }) => refused,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn resume(&mut self, epoch: u32) -> Option<u32> {
        match self.machine.act(Action::ResumeSession { session: self.holder, epoch: SessionEpoch(epoch) }) {
            Outcome::Session { epoch, .. } => Some(epoch.0),
            _ => None,
        }
    }
}

#[test]
fn a_claim_admits_the_holders_changes_until_another_session_changes_the_data() {
    let mut scene = Scene::revoked();
    assert!(!scene.other_gets_lease(), "an intact claim prevents a lease");
    assert_eq!([scene.write(scene.holder), scene.write(scene.holder)], [Ok(()), Ok(())]);
    assert_eq!([scene.write(scene.other), scene.write(scene.holder)], [Ok(()), Err(FsError::Conflict)]);
    assert!(!scene.other_gets_lease(), "the new holder could grant a lock that the first one has granted");
    scene.machine.mutate(scene.holder, Mutation::Release { opens: vec![(scene.file, OpenMode::Write)] }).unwrap();
    assert_eq!(claims::of_session(&scene.machine.base, scene.holder).unwrap(), [ROOT]);
    scene.machine.mutate(scene.holder, Mutation::GiveUpExclusive { inodes: vec![ROOT] }).unwrap();
    assert!(!claims::has_any(&scene.machine.base, scene.holder).unwrap());
    assert_eq!(scene.write(scene.holder), Ok(()));
    scene.machine.check();
}

#[test]
fn only_a_rewrite_gets_the_lease_while_the_claimant_replays() {
    let mut scene = Scene::at_level(Rule::MovedAppends.level());
    scene.machine.act(Action::ExpireLocks { session: scene.holder });
    assert_eq!(scene.resume(1), Some(2));
    assert!(!scene.other_gets_lease());
    let acquired = scene.machine.mutate(scene.other, Mutation::AcquireToRewrite { inode: scene.file });
    assert!(matches!(acquired, Ok(MutationResult::Opened { exclusive: true, .. })), "{acquired:?}");
    scene.machine.check();
}

#[test]
fn a_buffered_write_is_refused_without_a_recall_of_the_next_holder() {
    let mut scene = Scene::revoked();
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    assert!(scene.other_gets_lease());
    assert_eq!(scene.resume(1), Some(2));
    let (inode, extents) = (scene.file, vec![new_extent(inline_extent(0, b"x"), 0, &[])]);
    let commit =
        Mutation::Commit { inode, extents, append: false, minimum_size: 1, mtime: None, clear_suid_sgid: false };
    let outcome = scene.machine.change(Stamp { epoch: SessionEpoch(2), ..stamp(scene.holder, 1, 1) }, commit);
    assert!(matches!(outcome, Outcome::Mutated { result: Err(FsError::Conflict), .. }), "{outcome:?}");
}

#[test]
fn another_session_gets_a_lock_only_after_the_expiry_and_then_breaks_the_claim() {
    let mut scene = Scene::revoked();
    assert_eq!(scene.lock(scene.other), Ok(MutationResult::LockRefused), "the holder may have granted a lock");
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    assert_eq!(scene.lock(scene.other), Ok(MutationResult::Done));
    assert!(claims::is_broken(&scene.machine.base, scene.holder, scene.file).unwrap());
}

#[test]
fn a_claim_lets_its_session_report_locks_and_blocks_others_only_until_its_end() {
    let mut scene = Scene::revoked();
    assert_eq!(scene.lock(scene.holder), Ok(MutationResult::Done));
    assert_eq!(scene.lock(scene.other), Ok(MutationResult::LockRefused));
    scene.machine.mutate(scene.holder, Mutation::GiveUpExclusive { inodes: vec![scene.file] }).unwrap();
    assert_eq!(scene.lock(scene.other), Ok(MutationResult::Done), "both locks are shared");
}

#[test]
fn only_a_removal_by_another_session_breaks_the_claim() {
    for removal in [unlink(ROOT, "file"), rename_in(ROOT, "theirs", "file")] {
        let mut scene = Scene::revoked();
        scene.machine.create(scene.other, ROOT, "theirs", NewNode::File, None);
        scene.machine.mutate(scene.other, removal).unwrap();
        assert_eq!(scene.write(scene.holder), Err(FsError::Conflict));
    }
    let mut scene = Scene::revoked();
    scene.machine.mutate(scene.other, rename_in(ROOT, "file", "moved")).unwrap();
    assert_eq!(scene.write(scene.holder), Ok(()), "the data stays reachable");
    let mut scene = Scene::revoked();
    scene.machine.mutate(scene.holder, unlink(ROOT, "file")).unwrap();
    assert_eq!(scene.write(scene.holder), Ok(()), "the holder uses a temporary file");
    scene.machine.check();
}

#[test]
fn a_buffered_mode_does_not_replace_the_mode_of_another_session() {
    let mut scene = Scene::revoked();
    assert_eq!([scene.chmod(scene.holder, 0o664, true), scene.chmod(scene.holder, 0o666, true)], [Ok(()), Ok(())]);
    scene.chmod(scene.other, 0o600, false).unwrap();
    assert_eq!(scene.write(scene.holder), Ok(()));
    assert_eq!(scene.chmod(scene.holder, 0o777, true), Err(FsError::Conflict));
}

#[test]
fn logged_operations_stop_at_the_first_conflict_and_tolerate_other_entries() {
    let mut scene = Scene::revoked();
    scene.machine.create(scene.other, ROOT, "theirs", NewNode::File, None);
    assert_eq!(scene.replay(vec![rename_in(ROOT, "file", "a"), rename_in(ROOT, "a", "b")]), []);
    let refused =
        scene.replay(vec![rename_in(ROOT, "b", "c"), rename_in(ROOT, "c", "theirs"), rename_in(ROOT, "c", "d")]);
    assert_eq!(refused, [(1, FsError::Conflict), (2, FsError::Conflict)]);
    assert_eq!(scene.replay(vec![rename_in(ROOT, "c", "d")]), [(0, FsError::Conflict)]);
    assert_eq!(scene.write(scene.holder), Ok(()), "data is judged by its own claim");
    scene.machine.check();
    scene.machine.mutate(scene.holder, Mutation::GiveUpExclusive { inodes: vec![ROOT, scene.file] }).unwrap();
    assert_eq!(scene.replay(vec![rename_in(ROOT, "c", "d")]), []);
    scene.machine.check();
}

/// `git gc` removes the file of a branch after another client has updated it.
#[test]
fn a_name_conflicts_if_another_session_has_used_it_and_removed_it_again() {
    let all = |count: usize| (0..count).map(|number| format!("temporary{number}")).collect::<Vec<_>>();
    for (names, conflicts) in [(vec!["branch".to_owned()], true), (all(1023), false), (all(1024), true)] {
        let mut scene = Scene::revoked();
        for name in names {
            scene.machine.create(scene.other, ROOT, &name, NewNode::File, None);
            scene.machine.mutate(scene.other, unlink(ROOT, &name)).unwrap();
        }
        assert_eq!(scene.replay(vec![rename_in(ROOT, "file", "branch")]).len(), usize::from(conflicts));
    }
    let mut scene = Scene::revoked();
    let refused = scene.replay(vec![rename_in(ROOT, "file", "a"), rename_in(ROOT, "a", "file")]);
    assert_eq!(refused, [], "its own removals do not count");
}

#[test]
fn an_expired_session_resumes_in_the_next_epoch_with_its_slots_and_claims() {
    let mut scene = Scene::at_level(Rule::Claims.level());
    scene.lock(scene.holder).unwrap();
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    scene.machine.check();
    assert!(scene.other_gets_lease(), "the claim of an expired session prevents nothing");
    scene.machine.mutate(scene.other, Mutation::GiveUpExclusive { inodes: vec![scene.file] }).unwrap();
    assert_eq!([scene.resume(2), scene.resume(1), scene.resume(1), scene.resume(2)], [None, Some(2), Some(2), Some(3)]);
    assert_eq!(scene.resume(1), None);
    assert_eq!(claims::sequences(&scene.machine.base, scene.holder).unwrap(), [4, 0, 0, 0]);
    assert_eq!(
        scene.machine.change(stamp(scene.holder, 0, 5), rename_in(ROOT, "file", "late")),
        Outcome::NotApplicable
    );
    let owner = LockOwner { kind: LockKind::Flock, id: 1 };
    let lock = LockRequest { inode: scene.file, owner, range: LockRange::WHOLE, write: true, pid: 1 };
    let restore = Mutation::SetLock { lock, ticket: 0, behind: false };
    assert!(claims::refuses(&scene.machine.base, scene.holder, &restore).unwrap(), "another session had the lease");
    let page = |after, limit| claims::holdings(&scene.machine.base, scene.holder, after, limit).unwrap();
    assert_eq!([page(None, 1), page(Some(ROOT), 1)].concat(), page(None, 3));
    assert!(page(None, 3).iter().all(|holding| holding.is_exclusive && !holding.is_broken && holding.writers == 0));
    assert_eq!((page(None, 3).len(), page(Some(scene.file), 3).len()), (2, 0));
    scene.machine.check();
}

#[test]
fn an_expired_session_is_removed_after_a_week() {
    for (age, stays) in [(WEEK, true), (WEEK + 1, false)] {
        let mut scene = Scene::revoked();
        scene.machine.act(Action::ExpireSession { session: scene.holder });
        scene.machine.clock += age - 1;
        scene.machine.act(Action::ExpireSession { session: scene.other });
        assert_eq!(scene.resume(1).is_some(), stays);
        scene.machine.check();
    }
}

#[test]
fn an_expiry_removes_at_most_eight_old_sessions() {
    let mut scene = Scene::revoked();
    let old: Vec<SessionId> = (0..9).map(|_| scene.machine.open_session()).collect();
    old.iter().for_each(|session| drop(scene.machine.act(Action::ExpireSession { session: *session })));
    scene.machine.clock += WEEK;
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    let mut stays = |session| {
        scene.machine.act(Action::ResumeSession { session, epoch: SessionEpoch(1) }) != Outcome::NotApplicable
    };
    assert_eq!([stays(old[7]), stays(old[8])], [false, true]);
}

#[test]
fn an_eviction_and_a_restore_leave_nothing_to_resume() {
    for is_restore in [false, true] {
        let mut scene = Scene::revoked();
        scene.machine.act(Action::ExpireSession { session: scene.holder });
        if is_restore {
            scene.machine.base.transact(|tx| restored::start_new_group(tx, Timestamp::default(), 1).unwrap());
        } else {
            scene.machine.act(Action::EndSession { session: scene.holder });
        }
        assert_eq!(scene.resume(1), None);
        assert!(!claims::has_any(&scene.machine.base, scene.holder).unwrap());
        scene.machine.check();
    }
}

#[test]
fn level_6_has_no_claims() {
    let mut scene = Scene::at_level(6);
    let before = scene.machine.base.clone();
    scene.machine.act(Action::RevokeLeases { session: scene.holder, inodes: vec![scene.file] });
    assert!(scene.resume(1).is_none() && scene.machine.base == before);
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    scene.machine.raise_to(Rule::Claims.level());
    assert_eq!(scene.resume(1), None);
    scene.machine.check();
}

#[test]
fn a_logged_last_close_needs_no_recall_of_the_session_that_has_unlinked_the_file() {
    let mut machine = Machine::at_level(Rule::Claims.level());
    let (reader, remover) = (machine.open_session(), machine.open_session());
    let file = machine.create(remover, ROOT, "file", NewNode::File, None).inode;
    machine.mutate(remover, Mutation::LeaseInAdvance { inodes: vec![file] }).unwrap();
    machine.act(with_fences(stamp(remover, 1, 1), unlink(ROOT, "file"), &[ROOT, file], Some(&[reader])));
    assert_eq!(read::exclusive_holder(&machine.base, file).unwrap(), Some(remover));
    let mut scene = Scene { machine, holder: reader, other: remover, file };
    assert_eq!(scene.replay(vec![Mutation::Release { opens: vec![(file, OpenMode::Read)] }]), []);
    assert_eq!(read::inode(&scene.machine.base, file).unwrap(), None);
    scene.machine.check();
}
