//! The reference for the trash: a list of all removals, and the bytes that each file last had. Random removals must be
//! restorable beside truncations, snapshots, garbage collection, purges, expiry and eviction.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NodeKind, OpenMode, RenameMode, XattrMode};
use cairn_proto::protocol::trash::{GAP, TrashKey, TrashPressure, TrashSummary};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::model_snapshots::{assert_no_history, bytes_of};
use super::tree::Files;
use crate::command::{Action, Outcome, TrashChange};
use crate::keys::NO_INODE;
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, named, truncate};
use crate::trash::index;
use crate::trash::victims::{self, Position};
use crate::{read, trash};

pub(super) fn with_trash(keep_s: u64) -> Files {
    let mut files = Files::at_level(8);
    change(&mut files, TrashChange::Set { keep_s });
    files
}

pub(super) fn change(files: &mut Files, change: TrashChange) {
    assert_ne!(files.machine.act(Action::ChangeTrash(change)), Outcome::NotApplicable);
}

pub(super) fn summary(files: &Files) -> TrashSummary {
    trash::summary(&files.machine.base, files.machine.now()).unwrap()
}

pub(super) fn expire(files: &mut Files, limit: u32, early: Option<(TrashPressure, u64)>) {
    let now = files.machine.now();
    change(files, TrashChange::Expire { now, limit, early });
}

pub(super) fn evict(files: &mut Files, entries: Vec<TrashKey>, pressure: TrashPressure) {
    let now = files.machine.now();
    change(files, TrashChange::Evict { now, entries, pressure });
}

/// Switches the trash off, and removes all that it has kept.
pub(super) fn empty(files: &mut Files) {
    change(files, TrashChange::Set { keep_s: 0 });
    (0..summary(files).entries).for_each(|_| expire(files, 100, None));
    files.machine.act(Action::CollectGarbage { limit: u32::MAX });
    assert_eq!((summary(files).entries, summary(files).bytes), (0, 0));
    files.check();
}

pub(super) fn bytes(files: &Files, inode: InodeId) -> BTreeMap<u64, u8> {
    bytes_of(&files.machine.base, &files.blocks, inode)
}

/// Copies an entry into an unnamed file, and returns the bytes of the copy.
pub(super) fn restore(files: &mut Files, key: &TrashKey) -> Result<BTreeMap<u64, u8>, FsError> {
    let (parent, open) = (ROOT, OpenMode::Write);
    let (mode, umask, uid, gid, exclusive_lease, may_be_named) = Default::default();
    let create = Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named };
    let (inode, mut offset) = (files.machine.make_node(files.session, create).unwrap().inode, 0);
    let result = loop {
        let copy = Mutation::CopyFromTrash { source: key.clone(), inode, offset, length: 1 << 30 };
        match files.machine.mutate(files.session, copy) {
            Ok(MutationResult::Ranged { done, .. }) if done > 0 => offset += done,
            other => break other.map(|_| bytes(files, inode)),
        }
    };
    files.mutate(Mutation::Release { opens: vec![(inode, open)] });
    result
}

pub(super) fn set_xattr(inode: InodeId, name: &str) -> Mutation {
    Mutation::SetXattr { inode, name: name.to_owned().into(), value: vec![7].into(), mode: XattrMode::Any }
}

const KEEP_S: u64 = 150;

struct Run {
    files: Files,
    last_id: u64,
    /// The entries that must exist, each with its inode, unless that has expired, and the second of its removal.
    removed: Vec<(TrashKey, InodeId, i64)>,
    last_bytes: BTreeMap<InodeId, BTreeMap<u64, u8>>,
    /// Where the searches for space and for the number continue.
    positions: [Position; 2],
    /// How many files have lost their data, and how many entries a gap has replaced.
    evicted: [u32; 2],
}

fn is_same_name(one: &TrashKey, other: &TrashKey) -> bool {
    (one.parent, &one.name) == (other.parent, &other.name)
}

impl Run {
    fn mutate(&mut self, mutation: Mutation) {
        let base = &self.files.machine.base;
        let inode_at = |parent: &InodeId, name: &[u8]| read::entry(base, *parent, name).unwrap().map(|at| at.inode);
        let place = match &mutation {
            Mutation::Unlink { parent, name } | Mutation::RemoveDirectory { parent, name } => Some((parent, name)),
            Mutation::Rename { parent, name, new_parent, new_name, mode: RenameMode::Replace } => {
                let is_other = inode_at(parent, name.as_bytes()) != inode_at(new_parent, new_name.as_bytes());
                is_other.then_some((new_parent, new_name))
            }
            _ => None,
        };
        let victim = place.and_then(|(parent, name)| Some((*parent, name.clone(), inode_at(parent, name.as_bytes())?)));
        if let (Ok(()), Some((parent, name, inode))) = (self.files.attempt(mutation), victim) {
            self.last_id += 1;
            self.removed.push((TrashKey { parent, name, id: self.last_id }, inode, self.files.machine.clock));
        }
        for file in self.files.inodes(NodeKind::File) {
            self.last_bytes.insert(file, bytes(&self.files, file));
        }
    }

    /// Forgets the entries that are gone. None of them may have been removed after the second `latest`. The expiry of a
    /// superseded version need not be reported, so it has a limit of its own.
    fn forget_destroyed(&mut self, latest: i64, superseded: i64) {
        let all = std::mem::take(&mut self.removed);
        let keeps_last_versions = self.keeps_last_versions();
        for (key, inode, time) in all.clone() {
            if trash::exists(&self.files.machine.base, &key).unwrap() {
                self.removed.push((key, inode, time));
            } else {
                let mut later = all.iter().filter(|(other, ..)| other.id > key.id);
                let is_superseded = later.any(|(other, ..)| is_same_name(other, &key));
                let limit = if keeps_last_versions && is_superseded { superseded } else { latest };
                assert!(time <= limit, "{key:?} of second {time} is gone, but the limit is {limit}");
                assert_eq!(restore(&mut self.files, &key), Err(FsError::Stale), "{key:?}");
            }
        }
    }

    /// Evicts what one step of a search finds. Every loss must leave a trace, and nothing else may change.
    fn evict(&mut self, lacks_space: bool, limit: usize) {
        let (base, kind) = (&self.files.machine.base, usize::from(!lacks_space));
        let (found, pressure) = match lacks_space {
            true => (victims::for_space(base, self.positions[kind], (9, limit), &|_| true), TrashPressure::Space),
            false => (victims::for_number(base, self.positions[kind], (2, limit)), TrashPressure::Entries),
        };
        let (found, before, period) = (found.unwrap(), self.removed.clone(), summary(&self.files).period);
        self.positions[kind] = if found.is_at_end { Position::default() } else { found.next };
        evict(&mut self.files, found.keys.clone(), pressure);
        let inode_at = |key: &TrashKey| index::entry(&self.files.machine.base, key).unwrap().map(|entry| entry.inode);
        let gaps = before.iter().filter(|(key, ..)| found.keys.contains(key));
        let gaps = gaps.map(|(key, inode, time)| (TrashKey { name: named(GAP), ..key.clone() }, *inode, *time));
        let possible = before.iter().cloned().chain(gaps);
        self.removed = Vec::from_iter(possible.filter_map(|(key, _, time)| Some((key.clone(), inode_at(&key)?, time))));
        for (key, inode, _) in before.iter().filter(|(key, inode, _)| inode_at(key) != Some(*inode)) {
            assert!(found.keys.contains(key) || key.name == named(GAP), "{key:?} was not chosen");
            assert!(!lacks_space || !self.files.inodes(NodeKind::Directory).contains(inode), "{key:?}");
            if inode_at(key).is_some() {
                assert!(lacks_space && inode_at(key) == Some(NO_INODE), "{key:?}");
                self.evicted[0] += 1;
            } else if !before.iter().any(|(later, ..)| is_same_name(later, key) && later.id > key.id) {
                let mut lost = key;
                while let Some((directory, ..)) = before.iter().find(|(_, inode, _)| *inode == lost.parent)
                    && inode_at(directory).is_none()
                {
                    lost = directory;
                }
                let gap = TrashKey { name: named(GAP), ..lost.clone() };
                let is_covered = self.removed.iter().any(|(other, ..)| is_same_name(other, &gap) && other.id >= gap.id);
                assert!(!lacks_space && is_covered, "{key:?} has left no trace");
                self.evicted[1] += 1;
            }
        }
        let after = summary(&self.files).period;
        assert_eq!((after.expired, after.short_lived_expired), (period.expired, period.short_lived_expired));
        self.assert_no_outdated_version_is_last(&before);
    }

    fn assert_no_outdated_version_is_last(&self, before: &[(TrashKey, InodeId, i64)]) {
        let last = |all: &[(TrashKey, InodeId, i64)], key: &TrashKey| {
            all.iter().filter(|(other, ..)| is_same_name(other, key)).map(|(other, ..)| other.id).max()
        };
        for (key, ..) in &self.removed {
            assert!(last(&self.removed, key) >= last(before, key), "{key:?} was superseded");
        }
    }

    fn keeps_last_versions(&self) -> bool {
        Rule::LastVersions.holds_in(&self.files.machine.base).unwrap()
    }

    fn compare(&mut self) {
        assert_eq!(summary(&self.files).entries, self.removed.len() as u64, "{:?}", self.removed);
        for (key, inode, _) in &self.removed {
            let error = if *inode == NO_INODE { FsError::Stale } else { FsError::IsDirectory };
            let expected = self.last_bytes.get(inode).cloned().ok_or(error);
            assert_eq!(restore(&mut self.files, key), expected, "{key:?} of inode {inode}");
        }
        self.files.check();
    }

    fn step(&mut self, rng: &mut StdRng) {
        let file = self.files.inodes(NodeKind::File).choose(rng).copied().unwrap_or(InodeId(0));
        let directory = *self.files.inodes(NodeKind::Directory).choose(rng).unwrap();
        let limit = rng.random_range(1..4);
        match rng.random_range(0..64) {
            0..4 => self.mutate(truncate(file, rng.random_range(0..20))),
            4 | 5 => self.mutate(set_xattr(if rng.random() { file } else { directory }, "user.a")),
            6 | 7 => _ = self.files.snapshot(directory),
            8 => _ = self.files.delete(rng.random_range(0..9)),
            9 => _ = self.files.machine.act(Action::CollectGarbage { limit }),
            10..13 => {
                let (now, is_early) = (self.files.machine.clock, rng.random_ratio(1, 4));
                expire(&mut self.files, limit, is_early.then_some((TrashPressure::Space, 9)));
                let period = summary(&self.files).period;
                let reported = period.expired.max(period.short_lived_expired).map_or(0, |time| time.seconds);
                let due = if is_early { i64::MAX } else { now - KEEP_S as i64 };
                let before = self.removed.clone();
                self.forget_destroyed(reported.min(due), due);
                if self.keeps_last_versions() {
                    self.assert_no_outdated_version_is_last(&before);
                }
            }
            13 => {
                let Some((key, _, time)) = self.removed.choose(rng).cloned() else { return };
                change(&mut self.files, TrashChange::Purge { entries: vec![key], limit });
                self.forget_destroyed(time, time);
            }
            14 | 15 => self.compare(),
            16..20 if self.keeps_last_versions() => self.evict(rng.random(), 2 * limit as usize),
            _ => {
                let mutation = self.files.random_change(rng);
                self.mutate(mutation);
            }
        }
    }
}

#[test]
fn random_removals_can_be_restored_until_they_expire() {
    let (mut removals, mut evicted) = (0, [0; 2]);
    for seed in 0..12 * cairn_testing::scale() as u32 {
        eprintln!("seed {seed}");
        let (mut files, mut rng) = (with_trash(KEEP_S), StdRng::seed_from_u64(seed.into()));
        files.machine.max_removals = [0, 2, 10_000][seed as usize % 3];
        let (removed, last_bytes, positions) = Default::default();
        let mut run = Run { files, last_id: 0, removed, last_bytes, positions, evicted };
        for step in 0..600 {
            if Some(step) == [None, Some(0), Some(300), Some(0)][seed as usize % 4] {
                run.files.machine.raise_to(Rule::LastVersions.level());
            }
            run.step(&mut rng);
        }
        run.compare();
        empty(&mut run.files);
        while run.files.delete(0) {}
        assert_no_history(&run.files.machine.base);
        (removals, evicted) = (removals + run.last_id, run.evicted);
    }
    assert!(removals > 100 && evicted.iter().all(|count| *count > 0), "only {removals} removals, {evicted:?} evicted");
}
