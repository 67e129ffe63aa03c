//! Clusters of the earlier formats reach the newest one with their files, snapshots and trash, and with right totals.

use std::collections::BTreeSet;

use cairn_proto::ids::{DiskId, InodeId, SessionEpoch, SessionId};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{Mutation, NewNode, NodeKind, OpenMode};
use cairn_proto::protocol::quotas::Quota;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::model_snapshots::all_files;
use super::model_trash::summary;
use super::tree::Files;
use super::usage::compare_with_a_walk;
use crate::command::{Action, DefragItem, TrashChange};
use crate::defrag::queue;
use crate::keys::{self, CLUSTER_WIDE, Table, VOLUME};
use crate::migrate::steps::unfinished_scan;
use crate::migrate::{self, FORMAT, Progress, STEP_RECORDS, Step};
use crate::test_kit::builders::{ROOT, link, unlink};
use crate::test_kit::machine::Machine;
use crate::{apply, ops, read, restored};

/// Adds random changes, among them those that the format lacks. Returns a file with two small blocks.
fn live(files: &mut Files, rng: &mut StdRng, name: &str) -> InodeId {
    files.machine.act(Action::ChangeTrash(TrashChange::Set { keep_s: 86_400 }));
    for _ in 0..120 {
        let directory = *files.inodes(NodeKind::Directory).choose(rng).unwrap();
        let file = files.inodes(NodeKind::File).choose(rng).copied().unwrap_or(ROOT);
        let quota = Quota { bytes: Some(1 << 30), inodes: None };
        let change = match rng.random_range(0..40) {
            0 => {
                _ = files.try_snapshot(directory, &files.machine.clock.to_string());
                continue;
            }
            1 => {
                files.machine.act(Action::SetQuota { directory, quota, manager: None });
                continue;
            }
            2 | 3 => {
                continue_scan(files, 3);
                continue;
            }
            4..7 => link(file, directory, "b"),
            7..14 => files.random_metadata(rng),
            _ => files.random_change(rng),
        };
        _ = files.attempt(change);
    }
    let (fragmented, _) = files.file(ROOT, name);
    files.write(fragmented, 8);
    fragmented
}

/// Does a step of a scan as an earlier release did, while it served clients. Returns the scan, if there is one.
fn continue_scan(files: &mut Files, limit: u32) -> Option<Step> {
    let step = unfinished_scan(&files.machine.base).unwrap()?.step;
    files.machine.act(match step {
        Step::IndexNames => Action::IndexNames { limit },
        Step::QueueFragments => Action::ScanForDefrag,
        _ => Action::CountUsage { limit },
    });
    Some(step)
}

/// Leaves a live and an expired session, each with a lease, a lock and an open file that has no name.
fn leave_sessions(machine: &mut Machine) {
    for name in ["live", "expired"] {
        let session = machine.open_session();
        let [inode, _] = [name, "unlinked"]
            .map(|name| machine.create(session, ROOT, name, NewNode::File, Some(OpenMode::Write)).inode);
        let owner = LockOwner { kind: LockKind::Posix, id: 1 };
        let lock = LockRequest { inode, owner, range: LockRange::WHOLE, write: true, pid: 1 };
        let lock = Mutation::SetLock { lock, ticket: 0, behind: false };
        for mutation in [unlink(ROOT, "unlinked"), Mutation::AcquireExclusive { inode }, lock] {
            machine.mutate(session, mutation).unwrap();
        }
        if name == "expired" {
            machine.act(Action::ExpireSession { session });
        }
    }
}

/// Migrates a cluster, and checks the result. Each step is applied `times` times, as after lost outcomes.
fn migrate_and_check(files: &mut Files, limit: u32, times: usize) {
    let (before, trash) = (all_files(&files.machine.base, &files.blocks), summary(files).entries);
    let mut reached = (Step::EndSessions, 0);
    while let Some(action) = migrate::next_step(&files.machine.base, limit).unwrap() {
        let Progress { step, percent } = migrate::progress(&files.machine.base).unwrap().unwrap();
        assert!((step, percent) >= reached && percent < 100, "{step:?} at {percent}% follows {reached:?}");
        reached = (step, percent);
        for _ in 0..times {
            files.machine.act(action.clone());
        }
    }
    let base = &files.machine.base;
    assert_eq!((migrate::format(base).unwrap(), migrate::progress(base).unwrap()), (Some(FORMAT), None));
    assert_eq!((all_files(base, &files.blocks), summary(files).entries), (before, trash));
    assert_eq!(files.used(ROOT), files.walk()[&ROOT]);
    assert_eq!(ops::expired_sessions(base, 1).unwrap(), []);
    for table in [Table::Session, Table::Orphan, Table::Exclusive, Table::Lock] {
        let is_left = |volume| read::any(base, keys::table_range(table, volume)).unwrap();
        assert!(!is_left(CLUSTER_WIDE) && !is_left(VOLUME), "{table:?} is not empty");
    }
    files.check();
}

fn is_queued(files: &Files, file: InodeId) -> bool {
    let items = queue::items(&files.machine.base, None, usize::MAX).unwrap();
    items.iter().any(|(item, _)| *item == DefragItem::Range { file, from: 0 })
}

#[test]
fn every_format_migrates_whole_and_replicas_at_any_index_end_equal() {
    for level in 1..FORMAT {
        for seed in 0..cairn_testing::size(4, 40, 400) as u64 {
            eprintln!("level {level}, seed {seed}");
            let rng = &mut StdRng::seed_from_u64(100 * seed + u64::from(level));
            let mut files = Files::at_level(if seed == 0 { level } else { rng.random_range(1..=level) });
            let start = files.machine.base.clone();
            files.machine.log = Some(Vec::new());
            let first = live(&mut files, rng, "first");
            files.machine.raise_to(level);
            let second = live(&mut files, rng, "second");
            leave_sessions(&mut files.machine);
            let old_entries = files.machine.log.as_ref().unwrap().len();
            migrate_and_check(&mut files, rng.random_range(1..9), 1 + seed as usize % 2);
            assert!(is_queued(&files, first) && is_queued(&files, second));

            let log = files.machine.log.take().unwrap();
            for flushed in [rng.random_range(0..old_entries), old_entries, rng.random_range(old_entries..log.len())] {
                let mut replica = start.clone();
                for part in [&log[..flushed], &log[flushed..]] {
                    replica.transact(|tx| part.iter().for_each(|command| drop(apply(tx, command).unwrap())));
                }
                assert!(replica == files.machine.base, "the replica had applied {flushed} entries");
            }

            files.session = files.machine.open_session();
            assert_eq!(migrate::next_step(&files.machine.base, 1).unwrap(), None, "a new session stays");
            compare_with_a_walk(&mut files);
            files.check();
        }
    }
}

#[test]
fn the_scans_of_an_earlier_release_continue_from_any_point() {
    for (level, scans) in [(4, 1), (6, 3), (9, 4)] {
        let (mut files, mut stopped) = (Files::at_level(3), BTreeSet::new());
        let fragmented = live(&mut files, &mut StdRng::seed_from_u64(level.into()), "fragmented");
        files.machine.raise_to(level);
        loop {
            let old = files.machine.base.clone();
            migrate_and_check(&mut files, 7, 1);
            assert!(is_queued(&files, fragmented));
            files.machine.base = old;
            let Some(step) = continue_scan(&mut files, 3) else { break };
            stopped.insert(step);
        }
        assert_eq!(stopped.len(), scans, "{stopped:?}");
    }
}

#[test]
fn a_restored_backup_takes_the_same_path() {
    for level in 5..FORMAT {
        let mut files = Files::at_level(level);
        live(&mut files, &mut StdRng::seed_from_u64(level.into()), "fragmented");
        leave_sessions(&mut files.machine);
        let now = files.machine.now();
        files.machine.base.transact(|tx| restored::start_new_group(tx, now, 1).unwrap());
        let before = all_files(&files.machine.base, &files.blocks);
        while let Some(step) = migrate::next_step(&files.machine.base, 5).unwrap() {
            files.machine.act(step);
        }
        assert_eq!(migrate::format(&files.machine.base).unwrap(), Some(FORMAT));
        assert_eq!(all_files(&files.machine.base, &files.blocks), before);
        files.machine.check();
    }
}

/// The tests of the other commands show this themselves.
#[test]
fn a_logged_command_has_no_effect_below_its_format() {
    let (session, epoch) = (SessionId(1), SessionEpoch(1));
    for (action, first_format) in [
        (Action::RequireKeyRecords, 6),
        (Action::RecordInventoryPosition { disk: DiskId(1), after: None }, 6),
        (Action::SetQuota { directory: ROOT, quota: Quota { bytes: Some(1), inodes: None }, manager: None }, 6),
        (Action::SetIdle { session, epoch, is_idle: true }, 7),
        (Action::ResumeSession { session, epoch }, 7),
        (Action::ExpireLocks { session }, 9),
        (Action::SetMaintenance { servers: vec!["a".into()], for_s: 1, counted: Vec::new() }, 9),
    ] {
        for level in [first_format - 1, first_format] {
            let mut machine = Files::at_level(level).machine;
            let before = machine.base.clone();
            machine.act(action.clone());
            assert_eq!(machine.base != before, level == first_format, "{action:?} at level {level}");
        }
    }
}

/// Returns the step to which each command of the migration belongs.
fn steps_of(mut machine: Machine, limit: u32) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Some(progress) = migrate::progress(&machine.base).unwrap() {
        steps.push(progress.step);
        machine.act(migrate::next_step(&machine.base, limit).unwrap().unwrap());
    }
    steps
}

#[test]
fn a_new_cluster_needs_one_command_and_a_scan_one_for_each_part() {
    assert_eq!(steps_of(Machine::at_level(1), STEP_RECORDS), [Step::Raise]);
    let mut files = Files::at_level(1);
    for number in 0..100 {
        files.make(ROOT, &number.to_string(), NewNode::File);
    }
    let steps = steps_of(files.machine, 10);
    let counts = Vec::from_iter(steps.chunk_by(Step::eq).map(|same| (same[0], same.len())));
    // There are 100 names and 101 inodes. The count reads the inodes twice, and the recount reads both once.
    let scans = [(Step::IndexNames, 10), (Step::CountUsage, 22), (Step::Recount, 21)];
    assert_eq!((&counts[..2], &counts[2..]), (&[(Step::EndSessions, 1), (Step::Raise, 1)][..], &scans[..]));
    let progress = Progress { step: Step::CountUsage, percent: 37 };
    assert_eq!(progress.to_string(), "step 4 of 6, counting the usage of directories (37%)");
}
