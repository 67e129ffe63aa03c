//! Damage to each file of a chunk server, with the real index. A lost block never counts as stored.

use std::path::Path;

use bytes::Bytes;
use cairn_chunk::block_store::StoreOptions;
use cairn_chunk::disk_set::DiskSet;
use cairn_chunk::identity::DataDirectory;
use cairn_proto::ids::{ClusterId, Generation};
use cairn_testing::file_damage::{Files, Harm};

use crate::support::{bytes, is_found, name_of, put, quiet, read_whole};

fn start(root: &Path) -> Result<(DiskSet, DataDirectory), String> {
    let opened = DataDirectory::open(&root.join("data"), &[root.join("disk")], ClusterId(9), "chunk1");
    let mut directory = opened.map_err(|error| error.to_string())?;
    let disks = DiskSet::open(directory.take_disks(), StoreOptions { segment_bytes: 60_000, ..quiet() });
    disks.slots()[0].report().failure.map_or(Ok((disks, directory)), Err)
}

/// Returns what is wrong with a server that has started.
fn fault_of(disks: &DiskSet, stored: &[Bytes], deleted: &Bytes, is_segment: bool, harm: Harm) -> Option<String> {
    let store = disks.slots()[0].store().unwrap();
    let count_damage = || store.report().damaged_blocks as usize;
    let (has_deleted, known) = (store.has(&name_of(deleted)), count_damage());
    let lost = stored.iter().filter(|block| !is_found(&read_whole(&store, block))).count();
    let reported = store.health_reports().pending(usize::MAX).items.len();
    // Only a read or the scrub can find damage within a record.
    let is_known = known == lost || matches!(harm, Harm::Flip(_) | Harm::Zero(_));
    let is_right = is_known
        && (lost == 0 || is_segment)
        && (count_damage(), reported) == (lost, lost)
        && (!has_deleted || is_found(&read_whole(&store, deleted)));
    (!is_right).then(|| format!("{lost} lost, {known} known at the start, {reported} reported, deleted: {has_deleted}"))
}

#[tokio::test]
async fn damage_to_any_file_is_harmless_reported_or_refused() {
    let root = tempfile::tempdir_in("/dev/shm").unwrap();
    let (root, blocks) = (root.path(), Vec::from_iter((0..6).map(|seed| bytes(25_000, seed))));
    let (deleted, stored) = blocks.split_first().unwrap();
    {
        let (disks, _directory) = start(root).unwrap();
        let store = disks.slots()[0].store().unwrap();
        for block in &blocks {
            put(&store, block).await;
        }
        store.flush_index().unwrap();
        store.delete(&[name_of(deleted)], Generation(u64::MAX)).unwrap();
        store.reclaim();
    }
    let (intact, mut faults) = (Files::read(root).unwrap(), Vec::new());
    for (path, harm) in intact.cases() {
        let (damaged, name) = (intact.after(path, harm), path.file_name().unwrap().to_str().unwrap());
        damaged.write(root).unwrap();
        let fault = match start(root) {
            Ok((disks, _directory)) => fault_of(&disks, stored, deleted, name.ends_with(".segment"), harm),
            Err(reason) => {
                let is_refused_again = start(root).is_err();
                let mut evidence = damaged.0.iter().filter(|(path, _)| !path.starts_with("disk/index"));
                let after = Files::read(root).unwrap();
                let is_right = reason.contains(name)
                    && !path.starts_with("disk/index")
                    && is_refused_again
                    && evidence.all(|(path, contents)| after.0.get(path) == Some(contents));
                (!is_right).then_some(reason)
            }
        };
        faults.extend(fault.map(|fault| format!("{} after {harm:?}: {fault}", path.display())));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
