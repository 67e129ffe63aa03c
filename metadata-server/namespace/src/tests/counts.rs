//! The scans that count on demand: the usage of owners, and the old entries of the trash.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, NewNode, NodeKind, OpenMode};
use cairn_proto::protocol::quotas::{OwnerKind, OwnerPage, Usage};
use cairn_proto::protocol::trash::TrashAdminReply;
use cairn_proto::tunables::Tunables;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::model_trash::with_trash;
use super::tree::Files;
use super::usage::set_xattr;
use crate::migrate::FORMAT;
use crate::test_kit::builders::{ROOT, allocation, link, move_to, remove_directory, unlink};
use crate::trash;
use crate::usage::owners;

fn chown(inode: InodeId, uid: u32, gid: u32) -> Mutation {
    let changes = AttributeChanges { uid: Some(uid), gid: Some(gid), ..Default::default() };
    Mutation::SetAttributes { inode, changes }
}

fn page(files: &Files, top: InodeId, by: OwnerKind, after: u64) -> OwnerPage {
    owners::page(&files.machine.base, top, by, after).unwrap().expect("a directory")
}

/// Returns the ID, the bytes and the inodes of each owner.
fn count(files: &Files, top: InodeId, by: OwnerKind) -> Vec<(u32, u64, u64)> {
    let (mut all, mut position, mut examined) = (BTreeMap::<u32, Usage>::new(), Some(0), 0);
    while let Some(after) = position {
        let page = page(files, top, by, after);
        for (id, used) in page.owners {
            let total = all.entry(id).or_default();
            *total = total.plus(used);
        }
        (position, examined) = (page.next, examined + page.examined);
        assert!(position.is_some() || examined == page.all, "{examined} of {}", page.all);
    }
    Vec::from_iter(all.into_iter().map(|(id, used)| (id, used.bytes, used.inodes)))
}

#[test]
fn each_inode_counts_once_for_its_owner() {
    Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }.install();
    let mut files = Files::at_level(FORMAT);
    let top = files.directory(ROOT, "top");
    let inner = files.directory(top, "inner");
    let [linked, open, outside] = [(inner, "a"), (top, "b"), (ROOT, "c")].map(|(at, name)| files.file(at, name).0);
    let symlink = files.make(top, "symlink", NewNode::Symlink("target".into()));
    for (inode, uid) in [(top, 1), (inner, 2), (linked, 2), (open, 3), (symlink, 3), (outside, 4)] {
        files.mutate(chown(inode, uid, 10 + uid % 2));
    }
    files.mutate(link(linked, top, "link"));
    files.mutate(set_xattr(top, "user.a", 4));
    files.mutate(Mutation::Open { inode: open, mode: OpenMode::Read, exclusive_lease: false });
    files.mutate(unlink(top, "b"));
    assert_eq!(count(&files, top, OwnerKind::User), [(1, 10, 0), (2, 512, 2), (3, 518, 2)]);
    assert_eq!(count(&files, top, OwnerKind::Group), [(10, 512, 2), (11, 528, 2)]);
    assert_eq!(files.used(top), (1040, 4));
    assert_eq!(count(&files, ROOT, OwnerKind::User), [(1, 10, 1), (2, 512, 2), (3, 518, 2), (4, 512, 1)]);

    files.mutate(move_to(inner, "a", top));
    files.mutate(remove_directory(top, "inner"));
    for wrong in [inner, linked] {
        assert_eq!(owners::page(&files.machine.base, wrong, OwnerKind::User, 0).unwrap(), None);
    }
    assert_eq!(page(&files, ROOT, OwnerKind::User, u64::MAX).examined, 0);
}

#[test]
fn the_owners_add_up_to_the_usage_of_every_directory() {
    for seed in 0..10 * cairn_testing::scale() as u64 {
        eprintln!("seed {seed}");
        Tunables { server_page_entries: 1 + seed as u32 % 5, ..Tunables::PRODUCTION }.install();
        let (rng, mut files) = (&mut StdRng::seed_from_u64(seed), Files::at_level(FORMAT));
        for _ in 0..300 {
            let inode = files.inodes(NodeKind::File).choose(rng).copied().unwrap_or(ROOT);
            let change = match rng.random_range(0..8) {
                0 => chown(inode, rng.random_range(0..4), rng.random_range(0..4)),
                1 => files.random_metadata(rng),
                _ => files.random_change(rng),
            };
            let _ = files.attempt(change);
        }
        // A removed directory in which a file is open counts as an inode, but has no owner.
        for file in files.inodes(NodeKind::File) {
            files.mutate(Mutation::Release { opens: vec![(file, OpenMode::Read); 300] });
        }
        files.finish_count();
        for top in files.inodes(NodeKind::Directory) {
            let sum =
                count(&files, top, OwnerKind::User).iter().fold((0, 0), |sum, one| (sum.0 + one.1, sum.1 + one.2));
            assert_eq!(sum, files.used(top), "{top}");
        }
    }
}

#[test]
fn a_page_of_owners_ends_after_its_inodes_or_a_long_walk() {
    Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }.install();
    let mut files = Files::at_level(FORMAT);
    let top = files.directory(ROOT, "top");
    // A page may know 16 directories, among them the top.
    for (depth, examined) in [(15, 2), (16, 1)] {
        let deepest = (0..depth).fold(top, |parent, _| files.directory(parent, &depth.to_string()));
        let [first, ..] = ["a", "b", "c"].map(|name| files.file(deepest, name).0);
        assert_eq!(page(&files, top, OwnerKind::User, first.0 - 1).examined, examined);
    }
}

#[test]
fn only_the_entries_that_outlast_a_retention_time_are_counted() {
    Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }.install();
    let mut files = with_trash(86_400);
    let [linked, _] = ["a", "new"].map(|name| files.file(ROOT, name).0);
    files.mutate(allocation(linked, 0, 1000));
    files.mutate(link(linked, ROOT, "z"));
    ["a", "z"].into_iter().for_each(|name| files.mutate(unlink(ROOT, name)));
    files.machine.clock += 600;
    files.mutate(unlink(ROOT, "new"));
    files.machine.clock += 60;
    for (keep_s, expected) in [(1, (3, 1008)), (300, (2, 1000)), (700, (0, 0)), (u64::MAX, (0, 0))] {
        let first = trash::older(&files.machine.base, files.machine.now(), keep_s, None).unwrap();
        let TrashAdminReply::Older { entries, bytes, next: Some(next) } = first else { panic!("{first:?}") };
        let rest = TrashAdminReply::Older { entries: expected.0 - entries, bytes: expected.1 - bytes, next: None };
        assert_eq!(trash::older(&files.machine.base, files.machine.now(), keep_s, Some(&next)).unwrap(), rest);
    }
}
