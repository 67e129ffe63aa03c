//! What `apply` refuses because the leader has not recalled it: the last line of the lease rules.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NewNode, OpenMode, TakenFor};

use crate::cluster;
use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::plan::{AffectedInode, plan};
use crate::test_kit::builders::{
    ROOT, batch, chmod, link, named, remove_directory, rename_in, stamp, unlink, with_fences,
};
use crate::test_kit::machine::Machine;

struct Two {
    machine: Machine,
    one: SessionId,
    two: SessionId,
    sequence: u64,
}

impl Two {
    fn new() -> Self {
        let mut machine = Machine::at_level(1);
        let (one, two) = (machine.open_session(), machine.open_session());
        Self { machine, one, two, sequence: 0 }
    }

    fn file(&mut self, name: &str) -> InodeId {
        self.machine.create(self.one, ROOT, name, NewNode::File, None).inode
    }

    /// A change of the second session in slot 1 with these fences. A refused one leaves nothing behind.
    fn apply(&mut self, mutation: &Mutation, pinned: &[InodeId], keep_open: Option<&[SessionId]>) -> Outcome {
        let sequence = self.sequence + 1;
        let before = self.machine.base.clone();
        let outcome = self.machine.act(with_fences(stamp(self.two, 1, sequence), mutation.clone(), pinned, keep_open));
        match &outcome {
            Outcome::OutsideFence { .. } => {
                assert!(self.machine.base == before, "a refused change leaves nothing behind")
            }
            _ => self.sequence = sequence,
        }
        self.machine.check();
        outcome
    }

    fn open_exclusively(&mut self, session: SessionId, inode: InodeId) -> bool {
        let open = Mutation::Open { inode, mode: OpenMode::Write, exclusive_lease: true };
        match self.machine.mutate(session, open).unwrap() {
            MutationResult::Opened { exclusive, .. } => exclusive,
            other => panic!("{other:?}"),
        }
    }

    fn holder(&self, inode: InodeId) -> Option<SessionId> {
        cluster::exclusive_holder(&self.machine.base, inode).unwrap()
    }
}

fn refused(inodes: &[InodeId]) -> Outcome {
    Outcome::OutsideFence { inodes: inodes.to_vec() }
}

fn is_made(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Mutated { result: Ok(_), .. })
}

#[test]
fn every_inode_that_was_there_and_changes_must_have_a_fence() {
    let mut two = Two::new();
    let (a, b) = (two.file("a"), two.file("b"));
    assert_eq!(two.apply(&chmod(a, 0o600), &[b, ROOT], None), refused(&[a]));
    let rename = rename_in(ROOT, "a", "b");
    assert_eq!(two.apply(&rename, &[], Some(&[])), refused(&[ROOT, a, b]));
    assert_eq!(two.apply(&rename, &[ROOT, a], Some(&[])), refused(&[b]));
    assert!(is_made(&two.apply(&rename, &[ROOT, a, b], Some(&[]))));
    let (parent, name, node, open) = (ROOT, named("c"), NewNode::File, Some(OpenMode::Write));
    let (mode, umask, uid, gid, exclusive, exclusive_lease) = (0o600, 0, 0, 0, true, true);
    let create = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
    assert_eq!(two.apply(&create, &[], None), refused(&[ROOT]));
    let Outcome::Mutated { result: Ok(MutationResult::Node { attributes, exclusive: true, .. }), changed, .. } =
        two.apply(&create, &[ROOT], None)
    else {
        panic!("what is new needs no fence")
    };
    assert_eq!(changed, [ROOT, attributes.inode]);
}

#[test]
fn a_change_that_fails_needs_no_pin() {
    let mut two = Two::new();
    let failed = Outcome::Mutated { result: Err(FsError::NotFound), changed: Vec::new(), remembered: false };
    assert_eq!(two.apply(&unlink(ROOT, "a"), &[], None), failed);
}

#[test]
fn the_last_name_goes_only_after_everybody_was_asked() {
    let mut two = Two::new();
    let a = two.file("a");
    let fenced = [ROOT, a];
    assert!(is_made(&two.apply(&link(a, ROOT, "b"), &fenced, None)));
    let touch = |last_name| AffectedInode { inode: a, change: true, take: false, last_name, exclusive: None };
    assert!(plan(&two.machine.base, &unlink(ROOT, "a")).unwrap().contains(&touch(false)));
    assert!(is_made(&two.apply(&unlink(ROOT, "a"), &fenced, None)), "another name is left");
    assert!(plan(&two.machine.base, &unlink(ROOT, "b")).unwrap().contains(&touch(true)));
    assert_eq!(two.apply(&unlink(ROOT, "b"), &fenced, None), refused(&[a]));
    let (one, gone) = (two.one, SessionId(77));
    assert!(is_made(&two.apply(&unlink(ROOT, "b"), &fenced, Some(&[one, gone]))));
    assert_eq!(two.machine.attributes(a).unwrap().links, 0, "who said so keeps it open");
    two.machine.mutate(one, Mutation::Release { opens: vec![(a, OpenMode::Read)] }).unwrap();
    assert_eq!(two.machine.attributes(a), Err(FsError::Stale));
}

#[test]
fn what_another_session_holds_exclusively_is_neither_changed_nor_told_about() {
    let mut two = Two::new();
    let (a, one, session) = (two.file("a"), two.one, two.two);
    assert!(two.open_exclusively(one, a));
    assert_eq!(two.apply(&chmod(a, 0o600), &[a], None), refused(&[a]));
    let open = |exclusive_lease| Mutation::Open { inode: a, mode: OpenMode::Write, exclusive_lease };
    assert_eq!(two.apply(&open(false), &[a], None), refused(&[a]), "the answer would show its size");
    assert_eq!(two.apply(&open(true), &[a], None), refused(&[a]));
    two.machine.mutate(one, Mutation::GiveUpExclusive { inodes: vec![a] }).unwrap();
    assert_eq!(two.holder(a), None);
    assert!(is_made(&two.apply(&open(false), &[], None)), "to show what nobody holds needs no fence");
    assert!(is_made(&two.apply(&open(true), &[], None)));
    assert_eq!(two.holder(a), None, "to take it does");
    assert!(is_made(&two.apply(&open(true), &[a], None)));
    assert_eq!(two.holder(a), Some(session));
}

#[test]
fn an_exclusive_lease_needs_an_open_for_writing_and_ends_with_it() {
    let mut two = Two::new();
    let (a, session) = (two.file("a"), two.two);
    let acquire = Mutation::AcquireExclusive { inode: a };
    let stale = Outcome::Mutated { result: Err(FsError::Stale), changed: Vec::new(), remembered: false };
    assert_eq!(two.apply(&acquire, &[a], None), stale);
    let open = Mutation::Open { inode: a, mode: OpenMode::Read, exclusive_lease: true };
    assert!(is_made(&two.apply(&open, &[a], None)));
    assert_eq!(two.holder(a), None);
    assert_eq!(two.apply(&acquire, &[a], None), stale, "it has the file open for reading only");
    two.open_exclusively(session, a);
    two.open_exclusively(session, a);
    let release = Mutation::Release { opens: vec![(a, OpenMode::Write)] };
    two.machine.mutate(session, release.clone()).unwrap();
    assert_eq!(two.holder(a), Some(session), "one is left");
    two.machine.mutate(session, release).unwrap();
    assert_eq!(two.holder(a), None);
    two.open_exclusively(session, a);
    assert_eq!(cluster::held_exclusively(&two.machine.base, session, 9).unwrap(), [a]);
    two.machine.act(Action::EndSession { session });
    assert_eq!(two.holder(a), None);
    two.machine.check();
}

#[test]
fn what_gives_back_needs_no_fence() {
    let mut two = Two::new();
    let (a, session) = (two.file("a"), two.two);
    two.open_exclusively(session, a);
    two.machine.mutate(session, unlink(ROOT, "a")).unwrap();
    let give_up = Mutation::GiveUpExclusive { inodes: vec![a, ROOT, InodeId(99)] };
    assert!(is_made(&two.apply(&give_up, &[], None)));
    let release = Mutation::Release { opens: vec![(a, OpenMode::Write)] };
    assert!(is_made(&two.apply(&release, &[], None)));
    assert_eq!(two.machine.attributes(a), Err(FsError::Stale));
}

/// Linux would mark the directory as removed that it took the name for, and not the one that was.
#[test]
fn a_name_that_is_another_directory_by_now_is_left_alone() {
    let (mut machine, session) = Machine::with_session();
    let make = |machine: &mut Machine, name: &str| machine.create(session, ROOT, name, NewNode::Directory, None).inode;
    let (old, new) = (make(&mut machine, "old"), make(&mut machine, "name"));
    let mut sequence = 0;
    let mut change = |mutation: Mutation, name: &str, inode: InodeId| {
        sequence += 1;
        let stamp = stamp(session, 1, sequence);
        let taken_for = vec![TakenFor { parent: ROOT, name: named(name), inode }];
        let action = Action::Mutate { stamp, mutation, pinned: vec![ROOT, old, new], keep_open: None, taken_for };
        match machine.act(action) {
            Outcome::Mutated { result, .. } => result,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(change(remove_directory(ROOT, "name"), "name", old), Err(FsError::Stale));
    assert_eq!(change(rename_in(ROOT, "old", "name"), "name", old), Err(FsError::Stale));
    assert_eq!(change(rename_in(ROOT, "old", "gone"), "gone", new), Err(FsError::Stale), "it was moved away");
    assert_eq!(change(remove_directory(ROOT, "gone"), "gone", old), Err(FsError::NotFound));
    assert_eq!(change(rename_in(ROOT, "gone", "name"), "gone", old), Err(FsError::NotFound));
    assert_eq!(change(rename_in(ROOT, "old", "name"), "name", new), Ok(MutationResult::Done));
    assert_eq!(change(remove_directory(ROOT, "name"), "name", old), Ok(MutationResult::Done));
}

/// A file without a name goes with its last open: in a batch that is a change like others.
#[test]
fn a_batch_that_closes_removed_files_is_planned_with_them() {
    let mut two = Two::new();
    two.machine.raise_to(Rule::OperationLog.level());
    let (a, user) = (two.file("a"), two.two);
    for (session, mode) in [(two.one, OpenMode::Read), (user, OpenMode::Write)] {
        two.machine.mutate(session, Mutation::Open { inode: a, mode, exclusive_lease: false }).unwrap();
    }
    assert!(is_made(&two.apply(&unlink(ROOT, "a"), &[ROOT, a], Some(&[]))));
    let batch = batch(Timestamp::default(), vec![Mutation::Release { opens: vec![(a, OpenMode::Write)] }]);
    let planned = |two: &Two| -> Vec<InodeId> {
        plan(&two.machine.base, &batch).unwrap().iter().map(|known| known.inode).collect()
    };
    assert!(planned(&two).is_empty(), "whoever has it open keeps it, and may wait for this batch");
    two.machine.mutate(two.one, Mutation::Release { opens: vec![(a, OpenMode::Read)] }).unwrap();
    assert_eq!(two.apply(&batch, &[], None), refused(&[a]));
    let planned = planned(&two);
    assert_eq!(planned, [a]);
    assert!(is_made(&two.apply(&batch, &planned, None)));
    assert!(two.machine.attributes(a).is_err(), "it is gone");
}

/// Who is about to change names gets the leases of what nobody misses, and they end with the inode.
#[test]
fn to_change_names_a_session_leases_what_nobody_else_uses() {
    let mut two = Two::new();
    two.machine.raise_to(Rule::OperationLog.level());
    let (one, session) = (two.one, two.two);
    let [free, open, held, linked, unfenced] =
        ["free", "open", "held", "linked", "unfenced"].map(|name| two.file(name));
    two.machine.mutate(one, Mutation::Open { inode: open, mode: OpenMode::Read, exclusive_lease: false }).unwrap();
    assert!(two.open_exclusively(one, held));
    two.machine.mutate(one, link(linked, ROOT, "second")).unwrap();
    let inodes = vec![ROOT, free, open, held, linked, unfenced, InodeId(99)];
    let in_advance = Mutation::LeaseInAdvance { inodes };
    let Outcome::Mutated { result: Ok(MutationResult::Leased { inodes }), changed, .. } =
        two.apply(&in_advance, &[ROOT, free, open, held, linked], None)
    else {
        panic!("it cannot fail")
    };
    assert_eq!((inodes, changed), (vec![ROOT, free], Vec::new()));
    assert_eq!([free, open, held, linked].map(|inode| two.holder(inode)), [Some(session), None, Some(one), None]);
    let open_files = [session, one].map(|session| cluster::open_files(&two.machine.base, session).unwrap());
    assert_eq!(open_files, [0, 2], "what a session only holds is not open");
    assert!(is_made(&two.apply(&unlink(ROOT, "free"), &[ROOT, free], Some(&[one]))), "another one has it open by now");
    assert_eq!(two.holder(free), Some(session));
    two.machine.mutate(one, Mutation::Release { opens: vec![(free, OpenMode::Read)] }).unwrap();
    assert_eq!(two.holder(free), None, "it is gone");
    two.machine.act(Action::EndSession { session });
    assert_eq!(two.holder(ROOT), None);
    two.machine.check();
}
