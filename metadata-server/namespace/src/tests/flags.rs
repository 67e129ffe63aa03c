//! Immutable and append-only inodes.

use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NewNode, NodeKind, XattrMode};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, allocation, chmod, copy, inline_extent, truncate};

const LEVEL: u32 = Rule::InodeFlags.level();

fn flags(inode: InodeId, letters: &'static str) -> Mutation {
    Mutation::SetXattr { inode, name: FLAGS_XATTR.into(), value: letters.into(), mode: XattrMode::Any }
}

#[test]
fn flags_need_their_level_and_exclude_exclusive_leases() {
    let mut files = Files::at_level(LEVEL - 1);
    let (directory, fifo) = (files.directory(ROOT, "d"), files.make(ROOT, "fifo", NewNode::Fifo));
    assert_eq!(files.attempt(flags(directory, "i")), Err(FsError::NotSupported));
    files.machine.raise_to(LEVEL);
    for invalid in [flags(directory, ""), flags(directory, "x"), flags(fifo, "i")] {
        assert_eq!(files.attempt(invalid), Err(FsError::Invalid));
    }
    assert!(files.lease_in_advance(directory));
    assert_eq!(files.attempt(flags(directory, "a")), Err(FsError::Locked));
    files.mutate(Mutation::GiveUpExclusive { inodes: vec![directory] });
    files.mutate(flags(directory, "a"));
    let (file, _) = files.file(ROOT, "file");
    files.mutate(flags(file, "a"));
    assert!(!files.lease(file) && !files.lease_in_advance(directory));
}

#[test]
fn an_append_only_file_accepts_data_from_its_end_on_and_its_flag_needs_no_quota() {
    let mut files = Files::at_level(LEVEL);
    let (file, _) = files.file(ROOT, "file");
    files.set_quota(ROOT, Some(1), None);
    files.mutate(flags(file, "a"));
    files.set_quota(ROOT, None, None);
    let size = files.machine.attributes(file).unwrap().size;
    assert_eq!([size - 1, size].map(|offset| files.try_to_write(file, offset)), [Err(FsError::NotPermitted), Ok(())]);
    let end = files.machine.attributes(file).unwrap().size;
    let results = [b"new", b"new", b"old"]
        .map(|bytes| files.attempt(files.machine.stored_commit(file, vec![inline_extent(end, bytes)], None)));
    assert_eq!(results, [Ok(()), Ok(()), Err(FsError::NotPermitted)], "only the same bytes can be sent again");
}

#[test]
fn no_mutation_changes_an_immutable_inode() {
    let mut refused = 0;
    for seed in 0..cairn_testing::size(40, 80, 4000) as u64 {
        let (mut files, rng, mut frozen) = (Files::at_level(LEVEL), &mut StdRng::seed_from_u64(seed), Vec::new());
        for step in 1..300 {
            let all = [NodeKind::File, NodeKind::Directory].map(|kind| files.inodes(kind)).concat();
            let [inode, source] = [(); 2].map(|()| *all.choose(rng).unwrap());
            let is_named = files.machine.attributes(inode).unwrap().links > 0;
            if step % 70 == 0 && is_named && frozen.iter().all(|(known, _)| *known != inode) {
                files.mutate(flags(inode, "i"));
                frozen.push((inode, files.machine.attributes(inode)));
            }
            let change = match rng.random_range(0..16) {
                0 => allocation(inode, 0, 900),
                1 => copy(source, inode, 3000, 10),
                2 => truncate(inode, 5),
                3 => chmod(inode, 0o700),
                4 => files.random_metadata(rng),
                _ => files.random_change(rng),
            };
            refused += u32::from(files.attempt(change.clone()) == Err(FsError::NotPermitted));
            for (inode, before) in &frozen {
                assert_eq!(files.machine.attributes(*inode), *before, "seed {seed}: {change:?}");
            }
        }
        files.check();
    }
    assert!(refused > 400, "{refused}");
}
