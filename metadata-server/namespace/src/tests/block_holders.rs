//! A block counts for the trash exactly if the expiry of the trash frees it.

use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::metadata::NewNode;

use super::model_trash::{empty, with_trash};
use super::tree::Files;
use crate::block_holders::{Holder, REFERENCES_MAX, holder};
use crate::command::{Action, Outcome};
use crate::test_kit::builders::{ROOT, copy, unlink};

fn holders<const N: usize>(files: &Files, blocks: [BlockId; N]) -> [Option<Holder>; N] {
    blocks.map(|block| holder(&files.machine.base, &block).unwrap())
}

#[test]
fn the_holder_of_a_removed_block_is_the_one_that_keeps_it_after_the_trash() {
    let mut files = with_trash(1000);
    let directory = files.directory(ROOT, "directory");
    let (_, in_backup) = files.file(ROOT, "in backup");
    let Outcome::Backup(backup) = files.machine.act(Action::BeginBackup { until: Timestamp::default() }) else {
        panic!("no backup");
    };
    files.machine.act(Action::EndBackup { backup });
    let [(_, in_snapshot), (rewritten, overwritten)] = ["old", "rewritten"].map(|name| files.file(directory, name));
    let [(_, elsewhere), (original, cloned)] = ["elsewhere", "original"].map(|name| files.file(ROOT, name));
    files.snapshot(directory);
    let (_, after_snapshot) = files.file(directory, "new");
    files.write(rewritten, 0);
    let clone = files.make(ROOT, "clone", NewNode::File);
    files.mutate(copy(original, clone, 0, 8));

    let blocks = [cloned, overwritten, in_snapshot, in_backup, elsewhere, after_snapshot];
    let [live, snapshots, backups, trash] =
        [Holder::Files, Holder::Snapshots, Holder::Backups, Holder::Trash].map(Some);
    assert_eq!(holders(&files, blocks), [live, snapshots, live, live, live, live]);
    ["in backup", "elsewhere", "original"].into_iter().for_each(|name| files.mutate(unlink(ROOT, name)));
    ["old", "new"].into_iter().for_each(|name| files.mutate(unlink(directory, name)));
    assert_eq!(holders(&files, blocks), [live, snapshots, snapshots, backups, trash, trash]);
    empty(&mut files);
    assert_eq!(holders(&files, blocks), [live, snapshots, snapshots, backups, None, None]);
    assert_eq!(blocks.map(|block| files.is_retained(&block)), [true, true, true, true, false, false]);
}

#[test]
fn a_block_with_too_many_references_does_not_count_for_the_trash() {
    for (references, expected) in [(REFERENCES_MAX, Holder::Trash), (REFERENCES_MAX + 1, Holder::Files)] {
        let mut files = with_trash(1000);
        let (original, block) = files.file(ROOT, "original");
        for _ in 1..references {
            let clone = files.make(ROOT, "clone", NewNode::File);
            files.mutate(copy(original, clone, 0, 8));
            files.mutate(unlink(ROOT, "clone"));
        }
        files.mutate(unlink(ROOT, "original"));
        assert_eq!(holders(&files, [block]), [Some(expected)]);
    }
}
