//! The rules of quotas from feature level 7 on: hard links, moves, depth and extended attributes.

use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode, NodeKind, OpenMode, RenameMode};
use cairn_proto::tunables::Tunables;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use super::usage::{REFUSED, set_xattr};
use crate::command::Action;
use crate::keys::{self, Table, VOLUME};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, allocation, copy, creation, link, move_to, remove_directory, rename, unlink};
use crate::usage::reports;
use crate::{cluster, read};

const CROSSES: Result<(), FsError> = Err(FsError::CrossDevice);

/// Returns a cluster with a directory that has this byte limit, and with a directory without a quota.
fn limited_and_free(bytes: u64) -> (Files, InodeId, InodeId) {
    let mut files = Files::at_level(Rule::StrictQuotas.level());
    let [limited, free] = ["limited", "free"].map(|name| files.directory(ROOT, name));
    files.set_quota(limited, Some(bytes), None);
    (files, limited, free)
}

#[test]
fn no_sequence_of_unbuffered_calls_puts_more_below_a_directory_than_its_quota_allows() {
    let (mut refused, mut crossed) = (0, 0);
    for seed in 0..cairn_testing::size(20, 600, 6000) as u64 {
        eprintln!("seed {seed}");
        let Tunables { usage_levels, quota_links, .. } = Tunables::small(seed);
        Tunables { usage_levels, quota_links, quota_depth: 3 + seed as usize % 5, ..Tunables::PRODUCTION }.install();
        let rng = &mut StdRng::seed_from_u64(seed);
        let (mut files, outer, _) = limited_and_free(0);
        let (inner, other) = (files.directory(outer, "inner"), files.directory(ROOT, "other"));
        let limits = [(outer, 6000, 9), (inner, 2500, 4), (other, 3000, 5)];
        limits.iter().for_each(|(at, bytes, inodes)| files.set_quota(*at, Some(*bytes), Some(*inodes)));
        for _ in 0..400 {
            let all = files.inodes(NodeKind::File);
            let [file, source] = [(); 2].map(|()| all.choose(rng).copied().unwrap_or(ROOT));
            let directory = *files.inodes(NodeKind::Directory).choose(rng).unwrap();
            let name = *["a", "ab", "b"].choose(rng).unwrap();
            let change = match rng.random_range(0..16) {
                0 | 1 => allocation(file, rng.random_range(0..3000), 900),
                2 => copy(source, file, rng.random_range(0..3000), 2000),
                3 | 4 => link(file, directory, name),
                5 => creation(directory, name, NewNode::Directory),
                6 => files.random_metadata(rng),
                _ => files.random_change(rng),
            };
            let result = files.attempt(change.clone());
            (refused, crossed) = (refused + u32::from(result == REFUSED), crossed + u32::from(result == CROSSES));
            if result.is_ok() {
                let walked = files.walk();
                for (at, bytes, inodes) in limits {
                    let found = walked[&at];
                    assert!(found.0 <= bytes && found.1 <= inodes, "{at} has {found:?} after {change:?}");
                }
            }
        }
        files.machine.check();
    }
    assert!(refused > 100 && crossed > 100, "{refused}, {crossed}");
}

#[test]
fn a_link_into_a_quota_takes_the_charge_along() {
    let (mut files, limited, free) = limited_and_free(1024);
    let [first, second, third] = ["1", "2", "3"].map(|name| files.file(free, name).0);
    files.mutate(link(first, limited, "1"));
    files.mutate(link(second, limited, "2"));
    assert_eq!(files.attempt(link(third, limited, "3")), REFUSED);
    assert_eq!((files.used(limited), files.used(free)), ((1024, 2), (512, 1)));
    assert_eq!(files.attempt(allocation(first, 0, 513)), REFUSED, "the file cannot grow through its other name");

    // The charge stays while any name is inside.
    files.mutate(link(first, ROOT, "out"));
    let inner = files.directory(limited, "inner");
    files.mutate(link(first, inner, "1"));
    files.mutate(unlink(limited, "1"));
    files.mutate(link(second, inner, "2"));
    files.mutate(move_to(limited, "2", ROOT));
    assert_eq!(files.used(inner), (1024, 2));
    files.mutate(unlink(inner, "1"));
    files.mutate(rename((inner, "2"), (free, "moved"), RenameMode::Replace));
    assert_eq!(files.used(limited), (0, 1));
    files.check();
}

#[test]
fn a_file_cannot_have_names_under_two_separate_quotas() {
    let (mut files, limited, free) = limited_and_free(4096);
    let other = files.directory(ROOT, "other");
    files.set_quota(other, Some(512), None);
    let (file, _) = files.file(limited, "file");
    assert_eq!(files.attempt(link(file, other, "file")), CROSSES);
    files.mutate(link(file, free, "file"));
    assert_eq!(files.attempt(move_to(free, "file", other)), CROSSES);
    files.mutate(move_to(limited, "file", other));
    files.mutate(allocation(file, 0, 512));
    files.set_quota(limited, Some(511), None);
    assert_eq!(files.attempt(link(file, limited, "file")), REFUSED, "a copy would not fit either");
    files.check();
}

#[test]
fn only_a_file_with_few_names_can_span_the_boundary_of_a_quota() {
    Tunables { quota_links: 3, ..Tunables::PRODUCTION }.install();
    let (mut files, limited, free) = limited_and_free(4096);
    let (file, _) = files.file(free, "file");
    files.mutate(link(file, free, "second"));
    files.mutate(link(file, limited, "third"));
    assert_eq!(files.attempt(link(file, free, "fourth")), CROSSES);
    files.mutate(move_to(free, "second", limited));
    let inner = files.directory(limited, "inner");
    files.mutate(link(file, inner, "fourth"));
    assert_eq!(files.attempt(move_to(limited, "second", free)), CROSSES);
    files.mutate(unlink(limited, "third"));
    files.mutate(unlink(limited, "second"));
    assert_eq!(files.used(inner), (512, 1));
    files.check();
}

#[test]
fn a_directory_crosses_the_boundary_of_a_quota_only_with_all_names_of_its_files() {
    let (mut files, limited, free) = limited_and_free(4096);
    let tree = files.directory(free, "tree");
    let inner = files.directory(tree, "inner");
    let ((inside, _), (outside, _)) = (files.file(tree, "inside"), files.file(free, "outside"));
    files.mutate(link(inside, inner, "inside"));
    files.mutate(link(outside, inner, "outside"));
    files.mutate(link(inside, free, "inside"));
    assert_eq!(files.attempt(move_to(free, "tree", limited)), CROSSES, "the two links do not cancel each other");
    files.mutate(move_to(free, "tree", ROOT));
    files.mutate(unlink(free, "inside"));
    assert_eq!(files.attempt(move_to(ROOT, "tree", limited)), CROSSES);
    files.mutate(unlink(free, "outside"));
    files.mutate(move_to(ROOT, "tree", limited));
    assert_eq!(files.used(limited), (1024, 4));
    files.mutate(link(inside, limited, "inside"));
    assert_eq!(files.attempt(move_to(limited, "tree", free)), CROSSES);
    files.check();
}

#[test]
fn a_link_from_before_the_quota_counts_once_its_other_name_is_removed() {
    let (mut files, _, free) = limited_and_free(0);
    let late = files.directory(ROOT, "late");
    for name in ["unlinked", "replaced"] {
        let (inode, _) = files.file(free, name);
        files.mutate(link(inode, late, name));
        files.set_quota(late, Some(0), Some(0));
        files.mutate(link(inode, late, "again"));
        files.mutate(unlink(late, "again"));
        files.set_quota(late, None, None);
    }
    files.set_quota(late, Some(0), Some(0));
    assert_eq!(files.used(late), (0, 0));
    files.mutate(unlink(free, "unlinked"));
    files.file(free, "new");
    files.mutate(rename((free, "new"), (free, "replaced"), RenameMode::Replace));
    assert_eq!(files.used(late), (1024, 2));
    files.check();
}

#[test]
fn a_removed_tree_counts_no_longer() {
    let (mut files, limited, _) = limited_and_free(4096);
    for node in [NewNode::File, NewNode::Fifo, NewNode::Symlink("target".into())] {
        let tree = files.directory(limited, "tree");
        files.make(tree, "entry", node);
        files.mutate(unlink(tree, "entry"));
        files.mutate(remove_directory(limited, "tree"));
        assert_eq!(files.used(limited), (0, 0));
    }
    files.check();
}

#[test]
fn replacing_one_of_several_names_makes_no_room() {
    let (mut files, limited, free) = limited_and_free(1000);
    let inner = files.directory(limited, "inner");
    let (file, _) = files.file(limited, "name");
    files.mutate(link(file, inner, "other"));
    files.file(free, "name");
    assert_eq!(files.attempt(move_to(free, "name", limited)), REFUSED);
}

#[test]
fn nothing_that_may_have_buffered_changes_enters_a_full_quota() {
    let (mut files, limited, free) = limited_and_free(512);
    files.directory(free, "tree");
    files.directory(limited, "swapped");
    files.file(free, "exact");
    let [leased, idle] = ["leased", "idle"].map(|name| files.make(free, name, NewNode::File));
    let (mode, umask, uid, gid, open, exclusive_lease, may_be_named) = (0, 0, 0, 0, OpenMode::Write, true, true);
    let unnamed = Mutation::CreateUnnamed { parent: free, mode, umask, uid, gid, open, exclusive_lease, may_be_named };
    let unnamed = files.machine.make_node(files.session, unnamed).unwrap().inode;
    assert!(files.lease(leased));
    files.mutate(move_to(free, "exact", limited));
    for entry in [
        move_to(free, "tree", limited),
        move_to(free, "leased", limited),
        rename((limited, "swapped"), (free, "tree"), RenameMode::Exchange),
        rename((free, "tree"), (limited, "swapped"), RenameMode::Replace),
        link(leased, limited, "link"),
        link(unnamed, limited, "link"),
    ] {
        assert_eq!(files.attempt(entry.clone()), REFUSED, "{entry:?}");
    }
    files.mutate(link(idle, limited, "idle"));
    files.mutate(rename((free, "leased"), (limited, "exact"), RenameMode::Replace));
    files.mutate(move_to(free, "tree", limited));
    files.check();
}

#[test]
fn totals_are_exact_down_to_the_depth_below_which_nothing_grows() {
    Tunables { usage_levels: 2, quota_depth: 9, ..Tunables::PRODUCTION }.install();
    let (mut files, limited, free) = limited_and_free(1024);
    let deepest = (1..9).fold(limited, |parent, _| files.directory(parent, "d"));
    let [first, second] = ["1", "2"].map(|name| files.make(deepest, name, NewNode::File));
    files.mutate(allocation(first, 0, 513));
    assert_eq!(files.attempt(allocation(second, 0, 1)), REFUSED);
    assert!(!reports::is_behind(&files.machine.base).unwrap());

    files.set_quota(limited, Some(1 << 20), None);
    let too_deep = files.directory(deepest, "d");
    files.file(free, "file");
    assert_eq!(files.attempt(creation(too_deep, "d", NewNode::Directory)), REFUSED);
    assert_eq!(files.attempt(move_to(free, "file", too_deep)), REFUSED);

    // What a client has acknowledged is stored at any depth, and the client then loses its lease.
    assert!(files.lease_in_advance(too_deep));
    files.batch(vec![creation(too_deep, "logged", NewNode::Directory)]);
    assert!(reports::may_forbid_leases(&files.machine.base).unwrap());
    assert_eq!(reports::leases_to_withdraw(&files.machine.base).unwrap(), [(too_deep, files.session)]);
    files.check();
    files.mutate(remove_directory(too_deep, "logged"));
    files.finish_count();
    assert_eq!(files.used(limited), (1024, 11));
    files.check();
}

#[test]
fn a_batch_over_many_deep_branches_leaves_part_of_its_reports_to_later_commands() {
    Tunables { usage_levels: 1, quota_depth: 5, ..Tunables::PRODUCTION }.install();
    let (mut files, ..) = limited_and_free(0);
    let ends = ["a", "b", "c"].map(|name| (0..5).fold(ROOT, |parent, _| files.directory(parent, name)));
    for (branches, name) in [(2, "exact"), (3, "late")] {
        files.batch(ends[..branches].iter().map(|end| creation(*end, name, NewNode::Fifo)).collect());
        assert_eq!(reports::is_behind(&files.machine.base).unwrap(), branches == 3);
        files.check();
    }
    files.finish_count();
    assert_eq!(files.used(ROOT), (0, 22));
}

#[test]
fn attributes_acls_and_link_targets_count() {
    let (mut files, limited, _) = limited_and_free(1000);
    let file = files.make(limited, "file", NewNode::File);
    assert_eq!(files.attempt(set_xattr(limited, "user.a", 995)), REFUSED);
    files.mutate(set_xattr(limited, "user.a", 494));
    files.mutate(set_xattr(file, "user.a", 494));
    assert_eq!(files.attempt(set_xattr(file, "user.a", 495)), REFUSED);
    files.mutate(set_xattr(limited, cairn_proto::charge::VOLUME_XATTR, 100));
    assert_eq!(files.attempt(creation(limited, "link", NewNode::Symlink("x".into()))), REFUSED);
    files.mutate(set_xattr(limited, "user.a", 4));
    files.make(limited, "link", NewNode::Symlink("target".into()));
    assert_eq!(files.used(limited), (516, 2));

    let tags = [AclTag::UserObj, AclTag::User(5), AclTag::GroupObj, AclTag::Mask, AclTag::Other];
    let acl = PosixAcl::new(tags.map(|tag| AclEntry { tag, permissions: 7 }).into()).unwrap().to_xattr();
    files.mutate(Mutation::SetAcl { inode: limited, kind: AclKind::Default, acl: Some(acl), clear_sgid: false });
    files.directory(limited, "inherits");
    assert_eq!(files.used(limited), (516 + 3 * 44 + 2 * 24 + 23, 3));
    files.mutate(remove_directory(limited, "inherits"));
    files.mutate(unlink(limited, "file"));
    assert_eq!(files.used(limited), (16 + 44 + 24, 1));
    files.check();
}

fn stored_xattrs(files: &Files) -> usize {
    read::keys_of(&files.machine.base, keys::table_range(Table::Xattr, VOLUME)).unwrap().len()
}

#[test]
fn the_attributes_from_level_6_are_counted_in_bounded_steps() {
    let mut files = Files::new();
    let file = files.make(ROOT, "file", NewNode::File);
    (0..6).for_each(|number| files.mutate(set_xattr(file, &format!("user.{number}"), 64 << 10)));
    files.machine.raise_to(Rule::StrictQuotas.level());
    for counted in [0, 2, 4] {
        assert!(files.is_counting());
        assert_eq!(files.used(ROOT), (counted * (6 + (64 << 10)), 1));
        files.machine.act(Action::CountUsage { limit: 200 });
        files.check();
    }
    files.finish_count();
    assert_eq!(files.used(ROOT), files.walk()[&ROOT]);
}

#[test]
fn large_attributes_are_removed_in_bounded_steps_and_stay_in_their_snapshot() {
    for (node, count) in [(NewNode::File, 3), (NewNode::File, 4), (NewNode::Directory, 12)] {
        let (mut files, _, free) = limited_and_free(0);
        // Under a snapshot, each of the attributes costs as much as 660 extents.
        files.machine.max_removals = 3 * 660;
        let inode = files.make(free, "large", node.clone());
        (0..count).for_each(|number| files.mutate(set_xattr(inode, &format!("user.{number}"), 64 << 10)));
        files.snapshot(free);
        files.mutate(if node == NewNode::File { unlink(free, "large") } else { remove_directory(free, "large") });
        assert_eq!((stored_xattrs(&files), files.used(free)), (if count == 3 { 0 } else { count }, (0, 0)));
        files.snapshot(free);
        while cluster::has_garbage(&files.machine.base).unwrap() {
            let before = stored_xattrs(&files);
            files.machine.act(Action::CollectGarbage { limit: 700 });
            assert_eq!(stored_xattrs(&files), before - 2);
            files.check();
        }
        assert_eq!(stored_xattrs(&files), 0);
        assert!(files.history().data_bytes >= (count as u64) << 16);
        files.check();
    }
}
