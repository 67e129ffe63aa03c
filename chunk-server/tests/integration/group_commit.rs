//! Who waits together shares a sync; full and failing disks answer so, and never `Durable`.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{
    UUID, bytes, empty_disk, is_found, name_of, open, open_in_memory, prepared, put, quiet, read, read_whole,
};
use bytes::Bytes;
use cairn_chunk::block_store::disk::SegmentId;
use cairn_chunk::block_store::file_disk::FileDisk;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex, Operation};
use cairn_chunk::block_store::{DiskStore, PreparedBlock, ReadOutcome, StoreOptions};
use cairn_proto::protocol::chunk::{Encoding, PutOutcome};
use futures::future::join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;

struct Fixture {
    disk: FaultyDisk,
    store: DiskStore,
    index: std::path::PathBuf,
    _directory: tempfile::TempDir,
}

fn fixture(options: StoreOptions) -> Fixture {
    let (disk, index, _directory) = empty_disk();
    Fixture { store: open(disk.open(), &index, options), disk, index, _directory }
}

#[tokio::test]
async fn concurrent_puts_share_fdatasyncs() {
    let f = fixture(quiet());
    f.disk.set_sync_time(Duration::from_millis(200));
    let blocks: Vec<Bytes> = (0..200).map(|seed| bytes(4096, seed)).collect();
    let outcomes = join_all(blocks.iter().map(|block| put(&f.store, block))).await;
    assert!(outcomes.iter().all(|outcome| *outcome == PutOutcome::Durable));
    assert!((1..=20).contains(&f.disk.syncs()), "{} fdatasyncs for 200 puts", f.disk.syncs());
    assert_eq!(f.disk.directory_syncs(), 2, "at the start, and for the one new segment");
    assert!(blocks.iter().all(|block| is_found(&read_whole(&f.store, block))));
}

#[tokio::test]
async fn equal_blocks_in_one_commit_are_stored_once() {
    let f = fixture(quiet());
    let block = bytes(4096, 1);
    let outcomes = f.store.put(vec![prepared(&block), prepared(&bytes(10, 2)), prepared(&block)]).await;
    assert_eq!(outcomes, [PutOutcome::Durable; 3]);
    assert_eq!(f.store.report().blocks, 2);
}

#[test]
fn data_that_are_not_their_name_are_refused() {
    let data = bytes(4096, 1);
    let other = bytes(4096, 2);
    assert!(PreparedBlock::check(name_of(&data), Encoding::Plain, 4096, other).is_none());
    assert!(PreparedBlock::check(name_of(&[]), Encoding::Plain, 0, Bytes::new()).is_none());
    let large = bytes(cairn_proto::limits::MAX_BLOCK_BYTES + 1, 3);
    assert!(PreparedBlock::check(name_of(&large), Encoding::Plain, 0, large).is_none());
}

#[tokio::test]
async fn a_full_disk_says_so_and_takes_blocks_again_later() {
    let f = fixture(quiet());
    let (first, second, third) = (bytes(30_000, 1), bytes(30_000, 2), bytes(30_000, 3));
    put(&f.store, &first).await;
    // Below the reserve: not even tried.
    f.disk.set_free_bytes(10_000);
    assert_eq!(put(&f.store, &second).await, PutOutcome::NoSpace);
    assert_eq!(put(&f.store, &first).await, PutOutcome::Durable, "it is there already");
    f.disk.set_free_bytes(1 << 30);
    // The file system is full all the same, and wrote a part of the record.
    let before = f.disk.content(SegmentId(1));
    f.disk.fail(Operation::Write, ErrorKind::StorageFull, false);
    assert_eq!(put(&f.store, &second).await, PutOutcome::NoSpace);
    let after = f.disk.content(SegmentId(1));
    assert!(before.starts_with(&after), "cut back");
    assert!(before[after.len()..].iter().all(|byte| *byte == 0), "no more than the zeros are gone");
    let zeros = after.iter().rev().take_while(|byte| **byte == 0).count();
    assert!(zeros < 4096, "{zeros} zeros are left behind");
    assert_eq!(f.store.failure(), None);
    assert_eq!(put(&f.store, &second).await, PutOutcome::Durable);
    assert_eq!(put(&f.store, &third).await, PutOutcome::Durable);
    for block in [&first, &second, &third] {
        assert!(is_found(&read_whole(&f.store, block)));
    }
}

/// Other programs may fill the file system that the index is on, too.
#[tokio::test]
async fn an_index_without_room_is_a_full_disk_and_no_failed_one() {
    let (disk, database) = (FaultyDisk::default(), ForgetfulIndex::default());
    let open = || open_in_memory(&disk, &database, quiet());
    let store = open();
    let (first, second) = (bytes(5000, 1), bytes(5000, 2));
    put(&store, &first).await;
    database.set_full(true);
    assert_eq!(put(&store, &second).await, PutOutcome::NoSpace);
    assert!(store.failure().is_none() && is_found(&read_whole(&store, &first)));
    database.set_full(false);
    assert_eq!(put(&store, &second).await, PutOutcome::Durable);
    drop(store);
    let store = open();
    assert!([&first, &second].iter().all(|block| is_found(&read_whole(&store, block))));
}

/// A server that runs out of descriptors has whole blocks.
#[tokio::test]
async fn a_read_that_fails_for_want_of_means_is_no_damage() {
    let f = fixture(quiet());
    let block = bytes(5000, 1);
    put(&f.store, &block).await;
    f.disk.fail(Operation::Read, ErrorKind::OutOfMemory, false);
    assert_eq!(read_whole(&f.store, &block), ReadOutcome::Failed);
    assert!(f.store.has(&name_of(&block)) && is_found(&read_whole(&f.store, &block)));
    assert_eq!((f.store.report().damaged_blocks, f.store.failure()), (0, None));
}

/// A file that grows costs a commit of the file system with every sync.
#[tokio::test]
async fn small_blocks_do_not_make_the_segment_longer_one_by_one() {
    let Fixture { disk, store, index, _directory } = fixture(quiet());
    let length = || disk.content(SegmentId(1)).len();
    put(&store, &bytes(4096, 0)).await;
    let first = length();
    for seed in 1..50 {
        put(&store, &bytes(4096, seed)).await;
    }
    assert_eq!(length(), first);
    // What is behind them was no block.
    drop(store);
    let store = open(disk.open(), &index, quiet());
    assert_eq!((store.recovered().torn, store.report().blocks), (0, 50));
    assert!(length() < first, "cut to what is there");
    assert!(is_found(&read_whole(&store, &bytes(4096, 49))));
}

#[tokio::test]
async fn the_configured_capacity_and_the_reserve_are_kept() {
    let f = fixture(StoreOptions { capacity_bytes: 100_000, ..quiet() });
    let outcomes = join_all((0..10).map(|seed| {
        let block = bytes(20_000, seed);
        let store = &f.store;
        async move { put(store, &block).await }
    }))
    .await;
    let stored = outcomes.iter().filter(|outcome| **outcome == PutOutcome::Durable).count();
    assert_eq!(stored, 4, "{outcomes:?}");
    assert_eq!(f.store.report().capacity_bytes, 100_000);
    assert!(f.store.report().free_bytes < 20_000);
    let default = StoreOptions::default();
    assert_eq!(
        [default.reserve(0), default.reserve(10 << 30), default.reserve(1 << 50)],
        [0, (10 << 30) / 100, 64 << 30]
    );
}

#[tokio::test]
async fn the_reserve_is_for_what_was_acknowledged() {
    let f = fixture(StoreOptions { reserve_bytes: Some(100_000), ..quiet() });
    let block = |seed| prepared(&bytes(20_000, seed));
    f.disk.set_free_bytes(110_000);
    let report = f.store.report();
    assert_eq!((report.free_bytes, report.room_bytes, report.reserve_bytes), (10_000, 110_000, 100_000));
    assert_eq!(f.store.put(vec![block(1)]).await, [PutOutcome::NoSpace]);
    // In one commit: neither takes what only the other may, and a part is left.
    let all: Vec<_> = (1..=6).flat_map(|seed| [block(10 + seed), block(seed).for_application(true)]).collect();
    let outcomes = f.store.put(all).await;
    let stored = |of: usize| outcomes.iter().skip(of).step_by(2).filter(|o| **o == PutOutcome::Durable).count();
    assert_eq!((stored(0), stored(1)), (0, 4), "{outcomes:?}");
}

#[tokio::test]
async fn a_failed_fdatasync_is_never_retried_as_if_good() {
    for (operation, directory) in
        [(Operation::Sync, false), (Operation::SyncDirectory, true), (Operation::Write, false)]
    {
        let f = fixture(quiet());
        let (old, new) = (bytes(5000, 1), bytes(5000, 2));
        if !directory {
            put(&f.store, &old).await;
        }
        f.disk.fail(operation, ErrorKind::Other, false);
        assert_eq!(put(&f.store, &new).await, PutOutcome::NoDisk, "{operation:?}");
        assert!(f.store.failure().is_some(), "{operation:?}");
        // The next sync would succeed: the disk is failed all the same.
        assert_eq!(put(&f.store, &new).await, PutOutcome::NoDisk, "{operation:?}");
        assert!(!f.store.has(&name_of(&new)));
        assert!(f.store.report().failure.is_some());
        if !directory {
            assert!(is_found(&read_whole(&f.store, &old)), "what was durable can be read");
        }
        let (disk, index) = (f.disk.clone(), f.index);
        drop(f.store);
        disk.restart(None);
        let store = open(disk.open(), &index, quiet());
        assert_eq!(put(&store, &new).await, PutOutcome::Durable, "a new start reads what there is");
    }
}

/// Only the program is started again: the page cache still shows what the disk never got.
#[tokio::test]
async fn what_a_failed_fdatasync_left_in_memory_is_not_taken_for_durable() {
    let Fixture { disk, store, index, _directory } = fixture(quiet());
    let (old, lost) = (bytes(5000, 1), bytes(50_000, 2));
    put(&store, &old).await;
    disk.fail(Operation::Sync, ErrorKind::Other, false);
    assert_eq!(put(&store, &lost).await, PutOutcome::NoDisk);
    drop(store);
    disk.restart(None);
    let store = open(disk.open(), &index, quiet());
    assert!(!store.has(&name_of(&lost)), "it is in memory only");
    assert!(is_found(&read_whole(&store, &old)));
    assert_eq!(put(&store, &lost).await, PutOutcome::Durable);
    drop(store);
    disk.restart(Some(&mut StdRng::seed_from_u64(0)));
    let store = open(disk.open(), &index, quiet());
    assert!([&old, &lost].iter().all(|block| is_found(&read_whole(&store, block))), "the power took nothing");
}

#[tokio::test]
async fn an_unreadable_disk_is_not_opened_and_not_changed() {
    let f = fixture(quiet());
    let block = bytes(5000, 1);
    put(&f.store, &block).await;
    let (disk, index) = (f.disk.clone(), f.index);
    drop(f.store);
    std::fs::remove_dir_all(&index).unwrap();
    let before = disk.content(SegmentId(1));
    disk.fail(Operation::Read, ErrorKind::Other, true);
    let opened = DiskStore::open(disk.open(), &index, UUID, quiet());
    assert!(opened.is_err());
    assert_eq!(disk.content(SegmentId(1)), before);
    disk.restart(None);
    assert!(is_found(&read_whole(&open(disk.open(), &index, quiet()), &block)));
}

#[tokio::test]
async fn real_files_hold_blocks_over_restarts_and_rebuilds() {
    let directory = tempfile::tempdir().unwrap();
    let segments = directory.path().join("segments");
    std::fs::create_dir(&segments).unwrap();
    let index = directory.path().join("index");
    let options = StoreOptions { segment_bytes: 8 << 20, ..quiet() };
    let blocks: Vec<Bytes> =
        (0..12).map(|seed| bytes([100, 70_000, 1 << 20, 4 << 20][seed % 4], seed as u64)).collect();
    let store = open(Arc::new(FileDisk::new(&segments)), &index, options);
    for block in &blocks {
        assert_eq!(put(&store, block).await, PutOutcome::Durable);
    }
    drop(store);
    for rebuild in [false, true] {
        if rebuild {
            std::fs::remove_dir_all(&index).unwrap();
        }
        let store = open(Arc::new(FileDisk::new(&segments)), &index, options);
        assert_eq!(store.recovered().added, if rebuild { 12 } else { 0 });
        assert_eq!(store.recovered().torn, 0);
        for block in &blocks {
            assert!(is_found(&read_whole(&store, block)));
            let middle = block.len() as u32 / 2;
            assert!(is_found(&read(&store, block, middle, 5000)));
        }
        assert_eq!(store.read(&name_of(b"never put"), 0, 1), ReadOutcome::Missing);
    }
    // An index that is no RocksDB any more is thrown away.
    std::fs::write(index.join("CURRENT"), b"rubbish").unwrap();
    let store = open(Arc::new(FileDisk::new(&segments)), &index, options);
    assert_eq!(store.report().blocks, 12);
}

#[tokio::test]
async fn the_inventory_lists_all_blocks_in_order() {
    let f = fixture(quiet());
    let blocks: Vec<Bytes> = (0..300).map(|seed| bytes(100, seed)).collect();
    join_all(blocks.iter().map(|block| put(&f.store, block))).await;
    let mut all = Vec::new();
    loop {
        let (page, end) = f.store.inventory(all.last(), 7).unwrap();
        all.extend(page.iter().map(|record| record.block));
        if end {
            break;
        }
    }
    let mut expected: Vec<_> = blocks.iter().map(|block| name_of(block)).collect();
    expected.sort();
    assert_eq!(all, expected);
}
