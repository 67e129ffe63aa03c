//! The usage of directories against a recount, and what quotas refuse and never refuse.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{
    Mutation, MutationResult, NewNode, NodeKind, OpenMode, Query, QueryResult, XattrMode,
};
use cairn_proto::protocol::quotas::{Limit, MAX_FULLEST, Quota, QuotaReply, Usage};
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::command::{Action, NewSnapshot, Outcome};
use crate::migrate::rules::Rule;
use crate::migrate::steps::{self, Step};
use crate::snapshots::{SnapshotView, catalog};
use crate::test_kit::builders::{
    ROOT, allocation, creation, link, move_to, remove_directory, rename_in, truncate, unlink,
};
use crate::usage::reports;
use crate::{access, ancestry, cluster, read};

pub(super) const REFUSED: Result<(), FsError> = Err(FsError::QuotaExceeded);

impl Files {
    pub(super) fn try_to_write(&mut self, file: InodeId, offset: u64) -> Result<(), FsError> {
        let (_, commit) = self.commit(file, offset);
        self.attempt(commit)
    }

    pub(super) fn set_quota(&mut self, directory: InodeId, bytes: Option<u64>, inodes: Option<u64>) {
        let set = Action::SetQuota { directory, quota: Quota { bytes, inodes }, manager: None };
        assert_eq!(self.machine.act(set), Outcome::Done);
    }

    pub(super) fn used(&self, directory: InodeId) -> (u64, u64) {
        let Usage { bytes, inodes } = reports::describe(&self.machine.base, directory).unwrap().used;
        (bytes, inodes)
    }

    pub(super) fn is_counting(&self) -> bool {
        steps::unfinished_scan(&self.machine.base).unwrap().is_some_and(|scan| scan.step <= Step::Recount)
    }

    pub(super) fn finish_count(&mut self) {
        self.machine.act(Action::IndexNames { limit: u32::MAX });
        while self.is_counting() || reports::is_behind(&self.machine.base).unwrap() {
            self.machine.act(Action::CountUsage { limit: tunables().usage_batch });
        }
    }

    /// Opens a file for writing, and returns whether the session got the exclusive lease.
    pub(super) fn lease(&mut self, inode: InodeId) -> bool {
        let open = Mutation::Open { inode, mode: OpenMode::Write, exclusive_lease: true };
        matches!(self.machine.mutate(self.session, open), Ok(MutationResult::Opened { exclusive: true, .. }))
    }

    pub(super) fn lease_in_advance(&mut self, inode: InodeId) -> bool {
        self.mutate(Mutation::LeaseInAdvance { inodes: vec![inode] });
        cluster::exclusive_holder(&self.machine.base, inode).unwrap().is_some()
    }

    /// Adds up what has a name below each directory, as `du` does. This uses none of the usage records.
    pub(super) fn walk(&self) -> BTreeMap<InodeId, (u64, u64)> {
        let (base, mut walked) = (&self.machine.base, BTreeMap::<InodeId, (u64, u64)>::new());
        let is_strict = Rule::StrictQuotas.holds_in(base).unwrap();
        let directories = self.inodes(NodeKind::Directory);
        for inode in [NodeKind::File, NodeKind::Symlink, NodeKind::Directory].into_iter().flat_map(|of| self.inodes(of))
        {
            let record = read::named_inode(base, inode).unwrap();
            let mut bytes = record.allocated.next_multiple_of(512);
            if is_strict {
                let Ok(QueryResult::Names(names)) = self.machine.ask(Query::Xattrs { inode }) else {
                    panic!("no list")
                };
                for name in names {
                    let value = self.machine.ask(Query::Xattr { inode, name: name.clone() });
                    let Ok(QueryResult::Bytes(value)) = value else { panic!("{value:?}") };
                    bytes += (name.len() + value.len()) as u64;
                }
                bytes += if record.kind == NodeKind::Symlink { record.size } else { 0 };
            }
            for top in directories.iter().filter(|_| record.links > 0) {
                if ancestry::lies_within(base, inode, *top).unwrap() {
                    let sum = walked.entry(*top).or_default();
                    *sum = (sum.0 + bytes, sum.1 + u64::from(*top != inode));
                }
            }
        }
        walked
    }

    /// Returns a change of an extended attribute, or the creation of a symbolic link.
    pub(super) fn random_metadata(&self, rng: &mut StdRng) -> Mutation {
        let kind = *[NodeKind::File, NodeKind::Directory].choose(rng).unwrap();
        let inode = self.inodes(kind).choose(rng).copied().unwrap_or(ROOT);
        let (name, bytes) = (*["user.a", "user.bb", "user.c"].choose(rng).unwrap(), rng.random_range(1..700));
        match rng.random_range(0..6) {
            0 => creation(inode, "ab", NewNode::Symlink(vec![b'x'; bytes].into())),
            1 => Mutation::RemoveXattr { inode, name: name.into() },
            _ => set_xattr(inode, name, bytes),
        }
    }
}

pub(super) fn set_xattr(inode: InodeId, name: &str, bytes: usize) -> Mutation {
    Mutation::SetXattr { inode, name: name.to_owned().into(), value: vec![7; bytes].into(), mode: XattrMode::Any }
}

/// Compares the usage of each directory with what the names show. The two agree once no file has several names or none.
pub(super) fn compare_with_a_walk(files: &mut Files) {
    for file in files.inodes(NodeKind::File) {
        files.mutate(Mutation::Release { opens: vec![(file, OpenMode::Read); 300] });
        for (parent, cookie) in ancestry::entries_of(&files.machine.base, file, usize::MAX).unwrap().into_iter().skip(1)
        {
            let name = ancestry::name_at(&files.machine.base, parent, cookie).unwrap();
            files.mutate(unlink(parent, std::str::from_utf8(&name).unwrap()));
        }
    }
    files.finish_count();
    let walked = files.walk();
    for directory in files.inodes(NodeKind::Directory) {
        assert_eq!(files.used(directory), walked.get(&directory).copied().unwrap_or_default(), "{directory}");
    }
}

#[test]
fn usage_equals_a_recount_after_any_changes_during_and_after_an_upgrade() {
    let mut refused = 0;
    for seed in 0..cairn_testing::size(40, 1500, 15_000) as u64 {
        eprintln!("seed {seed}");
        let Tunables { usage_levels, usage_batch, quota_links, .. } = Tunables::small(seed);
        let quota_depth = 1 + seed as usize % 7;
        let small = Tunables { usage_levels, usage_batch, quota_links, quota_depth, ..Tunables::PRODUCTION };
        (if seed % 4 == 0 { Tunables::PRODUCTION } else { small }).install();
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut files = Files::at_level(*[3, 5, 5, 6].choose(rng).unwrap());
        files.machine.max_removals = rng.random_range(0..6);
        // The cluster reaches level 7 together with level 6, later, or never.
        let strict_from = *[149, 160, 250, 250, 400].choose(rng).unwrap();
        for step in 0..400 {
            let inode = files.inodes(NodeKind::File).choose(rng).copied().unwrap_or(ROOT);
            let directory = *files.inodes(NodeKind::Directory).choose(rng).unwrap();
            let action = match rng.random_range(0..40) {
                _ if step == 150 => Action::RaiseFeatureLevel { level: Rule::Quotas.level() },
                _ if step == strict_from => Action::RaiseFeatureLevel { level: Rule::StrictQuotas.level() },
                0..4 => Action::CountUsage { limit: rng.random_range(1..8) },
                4 => Action::IndexNames { limit: 8 },
                5 => Action::CollectGarbage { limit: rng.random_range(1..4) },
                6 => {
                    let mut limit = |most| rng.random_bool(0.3).then(|| rng.random_range(0..most));
                    let quota = Quota { bytes: limit(8000), inodes: limit(12) };
                    Action::SetQuota { directory, quota, manager: None }
                }
                choice => {
                    let size = rng.random_range(0..900);
                    let change = match choice {
                        7 => truncate(inode, size),
                        8..11 => allocation(inode, rng.random_range(0..2000), 600),
                        11..16 => files.random_metadata(rng),
                        _ => files.random_change(rng),
                    };
                    if choice > 30 && step > 150 {
                        let changes = (0..rng.random_range(1..16)).map(|_| files.random_change(rng)).collect();
                        files.batch(changes);
                    }
                    let is_removal = matches!(change, Mutation::Unlink { .. } | Mutation::RemoveDirectory { .. });
                    let is_refused = files.attempt(change) == REFUSED;
                    assert!(!(is_refused && (is_removal || choice == 7)));
                    refused += u32::from(is_refused);
                    continue;
                }
            };
            files.machine.act(action);
            files.machine.check();
        }
        compare_with_a_walk(&mut files);
        files.machine.check();
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn a_quota_refuses_growth_beyond_its_limits_and_nothing_else() {
    let mut files = Files::new();
    let [limited, free] = ["limited", "free"].map(|name| files.directory(ROOT, name));
    let inner = files.directory(limited, "inner");
    files.set_quota(limited, Some(1024), Some(3));
    let (file, _) = files.file(inner, "file");
    assert_eq!(files.attempt(allocation(file, 0, 1025)), REFUSED);
    assert_eq!(files.attempt(allocation(file, 0, 1024)), Ok(()));
    assert_eq!(files.try_to_write(file, 1024), REFUSED);
    assert_eq!(files.try_to_write(file, 16), Ok(()), "an overwrite does not grow the file");
    assert_eq!(files.attempt(creation(inner, "third", NewNode::Directory)), Ok(()));
    for node in [NewNode::File, NewNode::Directory, NewNode::Fifo] {
        assert_eq!(files.attempt(creation(inner, "fourth", node)), REFUSED);
    }
    assert_eq!(files.used(limited), (1024, 3));

    // A lower limit refuses no rename within the directory, and no link to a file that counts already.
    files.set_quota(limited, Some(1), Some(1));
    files.mutate(move_to(inner, "file", limited));
    files.mutate(move_to(inner, "third", limited));
    files.mutate(link(file, inner, "link"));
    files.file(free, "other");
    assert_eq!(files.attempt(move_to(free, "other", inner)), REFUSED);
    assert_eq!(files.attempt(move_to(ROOT, "free", inner)), REFUSED);
    files.mutate(move_to(ROOT, "limited", free));
    assert_eq!((files.used(limited), files.used(free)), ((1024, 3), (1536, 5)));
    files.check();
}

#[test]
fn a_removal_moves_its_charge_into_a_full_directory() {
    let mut files = Files::new();
    let [limited, free] = ["limited", "free"].map(|name| files.directory(ROOT, name));
    files.set_quota(limited, Some(0), Some(0));
    for name in ["unlinked", "replaced"] {
        let (inode, _) = files.file(free, name);
        files.mutate(link(inode, limited, name));
    }
    assert_eq!(files.used(limited), (0, 0));
    files.mutate(unlink(free, "unlinked"));
    files.file(free, "new");
    files.mutate(rename_in(free, "new", "replaced"));
    assert_eq!((files.used(limited), files.used(free)), ((1024, 2), (512, 1)));
    files.check();
}

#[test]
fn a_file_without_a_name_counts_under_its_last_directory() {
    let mut files = Files::new();
    let limited = files.directory(ROOT, "limited");
    let inner = files.directory(limited, "inner");
    files.set_quota(limited, Some(512), None);
    let (file, _) = files.file(inner, "file");
    assert!(!files.lease(file));
    files.mutate(unlink(inner, "file"));
    files.mutate(remove_directory(limited, "inner"));
    assert_eq!(files.attempt(allocation(file, 0, 513)), REFUSED);
    assert_eq!(files.used(limited), (512, 2));
    files.check();
    files.mutate(Mutation::Release { opens: vec![(file, OpenMode::Write)] });
    assert_eq!(files.used(limited), (0, 0));
    files.check();
}

#[test]
fn what_a_client_has_acknowledged_is_stored_and_its_leases_are_withdrawn() {
    let mut files = Files::new();
    let [limited, free] = ["limited", "free"].map(|name| files.directory(ROOT, name));
    let [(leased, _), (other, _), (outside, _)] =
        [(limited, "a"), (limited, "b"), (free, "c")].map(|(at, name)| files.file(at, name));
    assert!(
        files.lease(leased) && files.lease(outside) && files.lease_in_advance(limited) && files.lease_in_advance(free)
    );
    let to_withdraw = |files: &Files| {
        Vec::from_iter(reports::leases_to_withdraw(&files.machine.base).unwrap().into_iter().map(|(inode, _)| inode))
    };
    files.set_quota(limited, Some(1025), Some(3));
    assert_eq!(to_withdraw(&files), []);
    files.set_quota(limited, Some(1025), Some(2));
    assert_eq!(to_withdraw(&files), [limited], "a file's lease cannot add inodes");
    files.set_quota(limited, Some(1024), Some(2));
    assert_eq!(to_withdraw(&files), [limited, leased]);

    (1..100).for_each(|number| _ = files.write(leased, number * 8));
    files.batch(vec![creation(limited, "logged", NewNode::Fifo)]);
    assert_eq!(files.used(limited), (1536, 3));
    assert_eq!(files.attempt(allocation(leased, 0, 2000)), REFUSED, "no client acknowledges this in advance");

    files.mutate(Mutation::GiveUpExclusive { inodes: vec![limited, leased] });
    assert!(!files.lease(leased) && !files.lease(other) && !files.lease_in_advance(limited));
    files.set_quota(limited, None, None);
    assert!(files.lease(other) && files.lease_in_advance(limited));
    files.check();
}

#[test]
fn a_quota_binds_and_counts_below_the_levels_that_one_command_updates() {
    for depth in [tunables().usage_levels, tunables().usage_levels + 1] {
        let mut files = Files::new();
        let deepest = (0..depth).fold(ROOT, |parent, _| files.directory(parent, "d"));
        files.finish_count();
        files.set_quota(ROOT, Some(512), None);
        let file = files.make(deepest, "file", NewNode::File);
        assert_eq!(files.attempt(allocation(file, 0, 513)), REFUSED);
        files.write(file, 0);
        assert_eq!(reports::is_behind(&files.machine.base).unwrap(), depth > tunables().usage_levels);
        files.finish_count();
        assert_eq!(files.used(ROOT), (512, depth as u64 + 1));
        files.check();
    }
}

#[test]
fn huge_allocations_do_not_overflow_the_totals() {
    let mut files = Files::new();
    for name in ["a", "b", "c"] {
        let file = files.make(ROOT, name, NewNode::File);
        files.mutate(allocation(file, 0, i64::MAX as u64));
    }
    assert_eq!(files.used(ROOT), (u64::MAX, 3));
    files.mutate(unlink(ROOT, "a"));
    files.mutate(unlink(ROOT, "b"));
    assert_eq!(files.used(ROOT), (1 << 63, 1));
}

#[test]
fn reports_show_the_tightest_limits_the_fullest_quotas_and_every_page() {
    Tunables { server_page_entries: 4, ..Tunables::PRODUCTION }.install();
    let mut files = Files::new();
    let all = Vec::from_iter((0..MAX_FULLEST as u64 + 3).map(|number| {
        let directory = files.directory(ROOT, &number.to_string());
        files.file(directory, "file");
        // 512 bytes are 89 % of 569, and 90 % of 568.
        files.set_quota(directory, Some(if number == 1 { 512 } else { 569 - number.min(1) }), None);
        directory
    }));
    let summary = reports::summary(&files.machine.base).unwrap();
    assert_eq!((summary.quotas, summary.nearly_full, summary.full), (13, 12, 1));
    assert_eq!(Vec::from_iter(summary.fullest.iter().map(|usage| usage.directory)), all[1..=MAX_FULLEST]);

    files.file(ROOT, "file");
    for (is_list, path_bytes) in [(true, 1), (true, 1000), (false, 1), (false, 1000)] {
        let (mut listed, mut from, base) = (Vec::new(), Some(0), &files.machine.base);
        while let Some(after) = from {
            let page = match is_list {
                true => reports::quotas(base, after, path_bytes),
                false => reports::subdirectories(base, ROOT, after, path_bytes),
            };
            let QuotaReply::Page { directories, next } = page.unwrap() else { panic!("not a page") };
            assert!(directories.len() <= path_bytes.min(4));
            listed.extend(directories.iter().map(|usage| usage.directory));
            from = next;
        }
        assert_eq!(listed, all);
    }

    files.set_quota(ROOT, Some(14 * 512 + 10), Some(100));
    let tightest = |directory| reports::tightest(&files.machine.base, directory).unwrap();
    assert_eq!(tightest(all[0]).bytes, Some(Limit { limit: 14 * 512 + 10, used: 14 * 512 }));
    assert_eq!(tightest(all[1]).bytes, Some(Limit { limit: 512, used: 512 }));
    assert_eq!(tightest(all[1]).inodes, Some(Limit { limit: 100, used: 27 }));
}

#[test]
fn a_manager_reaches_only_what_lies_strictly_below_its_directory() {
    let mut files = Files::new();
    let [granted, outside] = ["granted", "outside"].map(|name| files.directory(ROOT, name));
    let volume = files.directory(granted, "volume");
    let snapshot = |directory, name: &str, uuid, manager| {
        let (name, uuid) = (name.to_owned(), SnapshotUuid(uuid));
        Action::CreateSnapshot(NewSnapshot { directory, name, uuid, is_scheduled: false, manager })
    };
    let (manager, quota) = (Some(granted), Quota { bytes: Some(1), inodes: None });
    for directory in [ROOT, granted, outside] {
        assert_eq!(files.machine.act(Action::SetQuota { directory, quota, manager }), Outcome::NotApplicable);
        files.machine.act(snapshot(directory, "a", 1, None));
        assert_eq!(files.machine.act(snapshot(directory, "a", 1, manager)), Outcome::Snapshot(Err(FsError::NotFound)));
    }
    assert_eq!(files.machine.act(Action::SetQuota { directory: volume, quota, manager }), Outcome::Done);
    let Outcome::Snapshot(Ok(foreign)) = files.machine.act(snapshot(volume, "a", 1, None)) else { panic!("refused") };
    assert_eq!(files.machine.act(snapshot(volume, "a", 1, manager)), Outcome::Snapshot(Err(FsError::Exists)));
    let Outcome::Snapshot(Ok(own)) = files.machine.act(snapshot(volume, "b", 2, manager)) else { panic!("refused") };
    assert_eq!(files.machine.act(snapshot(volume, "b", 3, manager)), Outcome::Snapshot(Ok(own)));

    files.mutate(remove_directory(granted, "volume"));
    let base = &files.machine.base;
    let is_visible = |id, to| SnapshotView::open(base, id).unwrap().unwrap().is_visible(volume, to).unwrap();
    assert!(is_visible(own, granted) && !is_visible(own, outside) && !is_visible(foreign, granted));
    let listed = catalog::managed_by(base, granted, SnapshotId(0), 9).unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|(directory, status)| (*directory, status.id))), [(volume, own)]);
    assert_eq!(catalog::managed_by(base, granted, own, 9).unwrap(), []);
    files.machine.check();
}

#[test]
fn only_a_writable_grant_for_root_makes_a_manager_and_a_new_grant_ends_that() {
    let mut files = Files::new();
    let mut appoint = |grant| {
        files.machine.act(Action::Grant { certificate: "csi".into(), grant });
        assert_eq!(access::managers(&files.machine.base).unwrap().len(), 0);
        files.machine.act(Action::AppointManager { certificate: "csi".into() });
        access::managed_directory(&files.machine.base, "csi").unwrap()
    };
    assert_eq!(appoint(Some(Grant::ALL)), Some(ROOT));
    assert_eq!(appoint(Some(Grant { read_only: true, ..Grant::ALL })), None);
    assert_eq!(appoint(Some(Grant { users: (1, 9), ..Grant::ALL })), None);
    assert_eq!(appoint(None), None);
}
