//! Renames that leave a whiteout.

use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NodeKind, RenameMode};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use super::usage::REFUSED;
use crate::read;
use crate::test_kit::builders::{ROOT, rename};

const LEVEL: u32 = 7;

fn whiteout(replaces: bool) -> RenameMode {
    RenameMode::Whiteout { replaces, uid: 3, gid: 4 }
}

#[test]
fn a_rename_happens_only_together_with_its_whiteout() {
    let mut files = Files::at_level(LEVEL);
    let directory = files.directory(ROOT, "d");
    let [file, _] = ["old", "taken"].map(|name| files.file(directory, name).0);
    let to = |name| rename((directory, "old"), (directory, name), whiteout(false));
    let at = |files: &Files, name: &[u8]| read::entry(&files.machine.base, directory, name).unwrap().map(|it| it.inode);
    assert_eq!(files.attempt(to("taken")), Err(FsError::Exists));
    files.set_quota(directory, None, Some(2));
    assert_eq!((files.attempt(to("new")), at(&files, b"old"), at(&files, b"new")), (REFUSED, Some(file), None));
    files.set_quota(directory, None, Some(3));
    assert_eq!((files.attempt(to("new")), at(&files, b"new")), (Ok(()), Some(file)));
    let left = files.machine.attributes(at(&files, b"old").unwrap()).unwrap();
    assert_eq!((left.kind, left.mode, left.uid, left.gid), (NodeKind::CharDevice, 0, 3, 4));
    files.check();
}

#[test]
fn random_whiteouts_keep_the_snapshots_and_the_usage_right() {
    let mut made = 0;
    for seed in 0..cairn_testing::size(20, 40, 2000) as u64 {
        let (mut files, rng) = (Files::at_level(LEVEL), &mut StdRng::seed_from_u64(seed));
        for step in 0..200 {
            let mut change = files.random_change(rng);
            if let Mutation::Rename { mode, .. } = &mut change {
                *mode = if rng.random() { whiteout(rng.random()) } else { *mode };
            }
            let _ = files.attempt(change);
            if step % 40 == 0 {
                files.snapshot(ROOT);
            }
        }
        files.check();
        made += files.inodes(NodeKind::CharDevice).len();
    }
    assert!(made > 10, "{made}");
}
