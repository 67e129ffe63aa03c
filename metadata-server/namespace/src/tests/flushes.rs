//! Flushes of buffered changes: by themselves, in batches, and under claims.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{Generation, InodeId, SessionEpoch};
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Placement::{self, Appended, AppendedUnderLock, Offsets, Replacement};
use cairn_proto::protocol::metadata::{
    AttributeChanges, Mutation, MutationResult, NewNode, OpenMode, Stamp, TimeChange, XattrMode,
};

use super::claims::Scene;
use super::model_snapshots::{Blocks, bytes_of};
use super::tree::Files;
use crate::command::{Action, Outcome};
use crate::migrate::FORMAT;
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{
    ROOT, batch, block, chmod, commit, creation, inline_extent, new_extent, stamp, truncate, unlink, whole_block,
};
use crate::test_kit::machine::Base;
use crate::{claims, condemned, plan};

const CONFLICT: Result<(), FsError> = Err(FsError::Conflict);
/// A time before all commands.
const EARLY: Timestamp = Timestamp { seconds: 5, nanos: 0 };

fn flush(inode: InodeId, placement: Placement, extents: &[Extent]) -> Mutation {
    let generations = vec![Generation(1); extents.len()];
    let extents = extents.iter().map(|extent| new_extent(extent.clone(), 0, &[])).collect();
    Mutation::Flush { inode, extents, generations, placement, mtime: None, clear_suid_sgid: true, changes: None }
}

fn with(mut flush: Mutation, written: Option<Timestamp>, kept: Option<AttributeChanges>) -> Mutation {
    let Mutation::Flush { mtime, changes, .. } = &mut flush else { panic!("{flush:?}") };
    (*mtime, *changes) = (written, kept.map(Box::new));
    flush
}

fn kept(mode: Option<u32>, mtime: Option<Timestamp>) -> AttributeChanges {
    AttributeChanges { mode, mtime: mtime.map(TimeChange::At), ctime: Some(EARLY), ..Default::default() }
}

fn one_file() -> (Files, InodeId) {
    let mut files = Files::at_level(FORMAT);
    let (file, _) = files.file(ROOT, "file");
    (files, file)
}

#[test]
fn a_flush_leaves_the_attributes_of_a_commit_and_a_change_of_attributes() {
    for (has_data, has_changes) in [(true, true), (true, false), (false, true), (false, false)] {
        let [(mut together, file), (mut apart, _)] = [one_file(), one_file()];
        together.mutate(chmod(file, 0o6755));
        apart.mutate(chmod(file, 0o6755));
        let [written, changed] = [500, 700].map(|nanos| Some(Timestamp { nanos, ..together.machine.now() }));
        let changes = has_changes.then(|| AttributeChanges { gid: Some(7), ctime: changed, ..kept(None, Some(EARLY)) });
        let extents = Vec::from_iter(has_data.then(|| inline_extent(6, b"data")));
        let result = together.machine.mutate(together.session, with(flush(file, Offsets, &extents), written, changes));
        if let Some(extent) = extents.first() {
            apart.mutate(commit(file, vec![new_extent(extent.clone(), 0, &[])], false, written));
        }
        if let Some(changes) = changes {
            apart.mutate(Mutation::SetAttributes { inode: file, changes });
        }
        assert_eq!(result, apart.machine.attributes(file).map(MutationResult::Attributes), "{has_data} {has_changes}");
        together.check();
    }
}

#[test]
fn a_replacement_is_one_write_even_if_it_changes_no_byte() {
    let (mut files, file) = one_file();
    for (extents, size) in [(vec![inline_extent(0, b"new")], 3), (Vec::new(), 0), (Vec::new(), 0)] {
        files.mutate(chmod(file, 0o4755));
        let before = files.machine.attributes(file).unwrap();
        let written = Timestamp { nanos: 500, ..files.machine.now() };
        files.mutate(with(flush(file, Replacement, &extents), Some(written), None));
        let after = files.machine.attributes(file).unwrap();
        assert_eq!((after.size, after.allocated, after.mode), (size, size, 0o755));
        assert_eq!((after.mtime, after.ctime, after.data_version.0), (written, written, before.data_version.0 + 1));
        files.check();
    }
}

#[test]
fn a_refused_flush_changes_nothing() {
    let (mut files, file) = one_file();
    let before = files.machine.attributes(file);
    let valid = kept(Some(0o600), None);
    let rewrite = |changes| with(flush(file, Replacement, &[inline_extent(0, b"new")]), None, Some(changes));
    for changes in [
        AttributeChanges { size: Some(0), ..valid },
        AttributeChanges { ctime: None, ..valid },
        kept(None, Some(Timestamp { seconds: 5, nanos: 1_000_000_000 })),
    ] {
        assert_eq!(files.attempt(rewrite(changes)), Err(FsError::Invalid), "{changes:?}");
        assert_eq!(files.machine.attributes(file), before);
    }
    assert_eq!(files.attempt(rewrite(valid)), Ok(()));
    let mut older = Files::at_level(Rule::MovedAppends.level() - 1);
    let (inode, _) = older.file(ROOT, "file");
    for mutation in [flush(inode, Replacement, &[]), Mutation::AcquireToRewrite { inode }] {
        assert_eq!(older.attempt(mutation), Err(FsError::NotSupported));
    }
}

#[test]
fn a_replacement_with_the_same_contents_keeps_their_blocks() {
    for max_removals in [0, 100] {
        let (mut files, file) = one_file();
        let own = files.write(file, 0);
        files.machine.condemn(100);
        files.machine.act(Action::CloseCondemned { generation: Generation(2) });
        files.machine.max_removals = max_removals;
        let rewrite = |used| flush(file, Replacement, &[whole_block(0, used, 8)]);
        assert_eq!(files.attempt(rewrite(block(9))), Err(FsError::PutNewer(Generation(2))));
        assert_eq!(files.attempt(rewrite(own)), Ok(()));
        files.machine.act(Action::CollectGarbage { limit: 100 });
        files.machine.condemn(100);
        assert!(files.is_retained(&own) && !condemned::is_condemned(&files.machine.base, &own).unwrap());
        files.check();
    }
}

#[test]
fn a_replacement_removes_the_data_of_its_own_batch_and_leaves_snapshots_the_old_contents() {
    for max_removals in [0, 100] {
        let mut files = Files::at_level(FORMAT);
        let directory = files.directory(ROOT, "directory");
        let (file, old) = files.file(directory, "file");
        files.snapshot(directory);
        files.machine.max_removals = max_removals;
        let steps = [(Offsets, 20), (Replacement, 4), (Offsets, 30)];
        files.batch(steps.map(|(placement, offset)| flush(file, placement, &[inline_extent(offset, b"x")])).into());
        for _ in 0..2 {
            assert_eq!(Vec::from_iter(bytes_of(&files.machine.base, &files.blocks, file).into_keys()), [4, 30]);
            assert!(files.is_retained(&old));
            files.check();
            files.machine.act(Action::CollectGarbage { limit: 100 });
        }
    }
}

#[test]
fn a_flush_is_exempt_from_quotas_only_under_the_lease() {
    let (mut files, file) = one_file();
    assert!(files.lease(file));
    files.set_quota(ROOT, Some(1), None);
    assert_eq!(files.attempt(flush(file, Appended, &[inline_extent(8, &[1; 4096])])), Ok(()));
    files.mutate(Mutation::GiveUpExclusive { inodes: vec![file] });
    assert_eq!(files.attempt(flush(file, Appended, &[inline_extent(4104, &[1; 4096])])), Err(FsError::QuotaExceeded));
}

/// A session that has stored `own` in its file, has expired, and has been resumed.
struct Resumed {
    scene: Scene,
    sequence: u64,
}

impl Resumed {
    /// `meanwhile` is what happens during the session's absence.
    fn after(meanwhile: impl FnOnce(&mut Scene)) -> Self {
        let mut scene = Scene::at_level(FORMAT);
        scene.machine.mutate(scene.holder, flush(scene.file, Appended, &[inline_extent(0, b"own")])).unwrap();
        scene.machine.act(Action::ExpireSession { session: scene.holder });
        meanwhile(&mut scene);
        assert_eq!(scene.resume(1), Some(2));
        Self { scene, sequence: 0 }
    }

    fn outcome(&mut self, mutation: Mutation) -> Outcome {
        let stamp = Stamp { epoch: SessionEpoch(2), ..stamp(self.scene.holder, 1, self.sequence + 1) };
        let outcome = self.scene.machine.change(stamp, mutation);
        self.sequence += u64::from(matches!(outcome, Outcome::Mutated { .. }));
        self.scene.machine.check();
        outcome
    }

    fn send(&mut self, mutation: Mutation) -> Result<(), FsError> {
        match self.outcome(mutation) {
            Outcome::Mutated { result, .. } => result.map(drop),
            other => panic!("{other:?}"),
        }
    }

    fn data(&self, placement: Placement, pieces: &[(u64, &str)]) -> Mutation {
        let extents = pieces.iter().map(|(offset, text)| inline_extent(*offset, text.as_bytes()));
        flush(self.scene.file, placement, &Vec::from_iter(extents))
    }

    fn flush(&mut self, placement: Placement, pieces: &[(u64, &str)]) -> Result<(), FsError> {
        self.send(self.data(placement, pieces))
    }

    fn text(&self) -> String {
        bytes_of(&self.scene.machine.base, &Blocks::new(), self.scene.file).into_values().map(char::from).collect()
    }
}

fn other_sends(scene: &mut Scene, mutation: impl FnOnce(InodeId) -> Mutation) {
    scene.machine.mutate(scene.other, mutation(scene.file)).unwrap();
}

fn other_appends(scene: &mut Scene) {
    other_sends(scene, |file| commit(file, vec![new_extent(inline_extent(0, b"-"), 0, &[])], true, None));
}

fn changed_keys(before: &Base, after: &Base) -> BTreeSet<Bytes> {
    let keys = before.0.keys().chain(after.0.keys());
    keys.filter(|key| before.0.get(*key) != after.0.get(*key)).cloned().collect()
}

#[test]
fn a_refused_flush_undoes_its_batch() {
    let mut own = Resumed::after(|scene| {
        other_appends(scene);
        scene.machine.create(scene.other, ROOT, "taken", NewNode::File, None);
    });
    let [marker, taken] = ["marker", "taken"].map(|name| creation(ROOT, name, NewNode::File));
    let (lost, gone) = (own.data(Offsets, &[(0, "x")]), flush(InodeId(99), Offsets, &[]));
    let appended = own.data(Appended, &[(3, "a")]);
    let before = own.scene.machine.base.clone();
    own.send(batch(EARLY, Vec::new())).unwrap();
    let of_any_request = changed_keys(&before, &own.scene.machine.base);

    let before = own.scene.machine.base.clone();
    let undone = batch(EARLY, vec![marker.clone(), lost, taken.clone(), appended.clone(), gone]);
    for remembered in [false, true] {
        own.sequence = 1;
        let refused = vec![(1, FsError::Conflict), (4, FsError::Stale)];
        let result = Ok(MutationResult::BatchUndone { refused });
        assert_eq!(own.outcome(undone.clone()), Outcome::Mutated { result, changed: Vec::new(), remembered });
    }
    assert!(changed_keys(&before, &own.scene.machine.base).is_subset(&of_any_request));

    let outcome = own.outcome(batch(EARLY, vec![marker, appended, taken]));
    let stored = vec![(1, own.scene.machine.attributes(own.scene.file).unwrap())];
    let expected = MutationResult::Batch { stored, refused: vec![(2, FsError::Conflict)] };
    assert!(matches!(&outcome, Outcome::Mutated { result: Ok(result), .. } if *result == expected), "{outcome:?}");
}

#[test]
fn only_appends_outlast_another_sessions_write() {
    for (placement, intact, broken) in [
        (Offsets, "ownab", None),
        (Replacement, "ab", None),
        (Appended, "ownab", Some("own-ab")),
        (AppendedUnderLock, "ownab", Some("own-ab")),
    ] {
        for (mut own, expected) in [(Resumed::after(|_| {}), Some(intact)), (Resumed::after(other_appends), broken)] {
            for _ in 0..2 {
                let result = own.flush(placement, &[(3, "a"), (4, "b")]);
                assert_eq!(result, expected.map(drop).ok_or(FsError::Conflict), "{placement:?}");
                assert_eq!(own.text(), expected.unwrap_or("own-"), "{placement:?}");
            }
        }
    }
}

#[test]
fn a_moved_flush_adds_each_byte_once() {
    let mut own = Resumed::after(other_appends);
    let before = own.scene.machine.attributes(own.scene.file);
    assert_eq!(own.flush(Appended, &[(0, "own")]), Ok(()));
    assert_eq!(own.scene.machine.attributes(own.scene.file), before, "it was applied before the expiry");
    assert_eq!(own.flush(Appended, &[(4, "b")]), CONFLICT, "a byte is missing before it");
    assert_eq!(own.flush(Appended, &[(3, "a"), (5, "c")]), CONFLICT, "a byte is missing within it");
    assert_eq!(own.flush(Appended, &[(0, "o"), (1, "wna"), (4, "b")]), Ok(()));
    other_appends(&mut own.scene);
    assert_eq!(own.flush(Appended, &[(3, "abc")]), Ok(()));
    assert_eq!(own.text(), "own-ab-c");
    other_sends(&mut own.scene, |file| truncate(file, 0));
    assert_eq!(own.flush(Appended, &[(5, "cd")]), Ok(()));
    assert_eq!(own.text(), "d");
}

#[test]
fn the_own_end_follows_the_changes_under_an_intact_claim() {
    for (placement, end, text) in [(Offsets, 3, "xwn-a"), (Replacement, 1, "x-a")] {
        let mut own = Resumed::after(|_| {});
        own.flush(placement, &[(0, "x")]).unwrap();
        other_appends(&mut own.scene);
        assert_eq!([end + 1, end].map(|offset| own.flush(Appended, &[(offset, "a")])), [CONFLICT, Ok(())]);
        assert_eq!(own.text(), text);
    }
}

#[test]
fn appends_do_not_move_after_a_removal_a_lost_lock_or_a_change_of_the_same_permissions() {
    let mut own = Resumed::after(|scene| {
        other_sends(scene, |inode| Mutation::Open { inode, mode: OpenMode::Read, exclusive_lease: false });
        other_sends(scene, |_| unlink(ROOT, "file"));
    });
    assert_eq!(own.flush(Appended, &[(3, "a")]), CONFLICT);

    let mut own = Resumed::after(|scene| assert_eq!(scene.lock(scene.other), Ok(MutationResult::Done)));
    assert_eq!([AppendedUnderLock, Appended].map(|placement| own.flush(placement, &[(3, "a")])), [CONFLICT, Ok(())]);

    for is_rivaled in [false, true] {
        let mut own = Resumed::after(other_appends);
        if is_rivaled {
            other_sends(&mut own.scene, |file| chmod(file, 0o640));
        }
        let sent = with(own.data(Appended, &[(3, "a")]), None, Some(kept(Some(0o600), None)));
        assert_eq!(own.send(sent), if is_rivaled { CONFLICT } else { Ok(()) });
    }

    let mut own = Resumed::after(|_| {});
    own.send(unlink(ROOT, "file")).unwrap();
    assert_eq!(own.flush(Appended, &[(3, "a")]), Err(FsError::NotFound));
}

#[test]
fn a_claim_in_place_of_locks_alone_moves_nothing() {
    let mut scene = Scene::at_level(FORMAT);
    scene.lock(scene.holder).unwrap();
    scene.machine.mutate(scene.holder, Mutation::GiveUpExclusive { inodes: vec![scene.file] }).unwrap();
    scene.machine.act(Action::ExpireSession { session: scene.holder });
    other_appends(&mut scene);
    let sent = flush(scene.file, Appended, &[inline_extent(0, b"a")]);
    assert!(claims::refuses(&scene.machine.base, scene.holder, &sent).unwrap());
}

#[test]
fn a_moved_flush_is_an_ordinary_append_for_other_sessions() {
    let mut own = Resumed::after(|scene| {
        assert!(scene.other_gets_lease());
        other_appends(scene);
    });
    let (file, holder, other) = (own.scene.file, own.scene.holder, own.scene.other);
    let sent = with(own.data(Appended, &[(3, "a")]), Some(EARLY), Some(kept(None, Some(EARLY))));
    assert!(!claims::refuses(&own.scene.machine.base, holder, &sent).unwrap());
    assert_eq!(plan::changed_data(&sent, file), None);
    assert_eq!(own.outcome(sent.clone()), Outcome::OutsideFence { inodes: vec![file] });
    own.scene.machine.act(Action::ExpireSession { session: other });
    assert_eq!(own.send(sent), Ok(()));
    assert_eq!(own.scene.machine.attributes(file).unwrap().mtime, own.scene.machine.now());
    assert!(claims::claim(&own.scene.machine.base, other, file).unwrap().unwrap().details.was_overwritten);
}

#[test]
fn an_append_only_file_accepts_only_flushes_that_append() {
    for (is_broken, text) in [(false, "owna"), (true, "own-a")] {
        let mut own = Resumed::after(|scene| {
            let (name, value) = (FLAGS_XATTR.into(), "a".into());
            other_sends(scene, |inode| Mutation::SetXattr { inode, name, value, mode: XattrMode::Any });
        });
        assert_eq!(own.flush(Replacement, &[]), Err(FsError::NotPermitted));
        assert_eq!(own.flush(Appended, &[(2, "a")]), Err(FsError::NotPermitted));
        if is_broken {
            other_appends(&mut own.scene);
        }
        let with_mode = with(own.data(Appended, &[(3, "a")]), None, Some(kept(Some(0o600), None)));
        assert_eq!(own.send(with_mode), Err(FsError::NotPermitted));
        assert_eq!([(); 2].map(|()| own.flush(Appended, &[(3, "a")])), [Ok(()), Ok(())]);
        assert_eq!(own.text(), text);
    }
}
