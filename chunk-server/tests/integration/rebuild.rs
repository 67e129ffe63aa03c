//! Rebuilding an index. An interrupted rebuild continues where it stopped, and only an index that is proven to be
//! damaged is replaced.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::support::{UUID, bytes, empty_disk, is_found, name_of, open, open_index, prepared, quiet, read_whole};
use bytes::Bytes;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex};
use cairn_chunk::block_store::{DiskStore, Progress, StoreError, StoreOptions};
use cairn_proto::protocol::chunk::PutOutcome;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The index is made durable whenever it may be.
fn options() -> StoreOptions {
    StoreOptions { segment_bytes: 200_000, index_flush_interval: Duration::ZERO, ..quiet() }
}

async fn filled(disk: &FaultyDisk, index: &Path, rng: &mut StdRng) -> Vec<Bytes> {
    let store = open(disk.open(), index, options());
    let mut blocks = Vec::new();
    while blocks.len() < 120 {
        let batch: Vec<Bytes> =
            (0..rng.random_range(1..5)).map(|_| bytes(rng.random_range(1..30_000), rng.random())).collect();
        let outcomes = store.put(batch.iter().map(prepared).collect()).await;
        assert!(outcomes.iter().all(|outcome| *outcome == PutOutcome::Durable));
        blocks.extend(batch);
    }
    blocks
}

/// Killed again and again, each time long before it could read the whole disk.
#[tokio::test]
async fn a_rebuild_that_is_killed_goes_on_where_it_was() {
    for seed in 0..6 {
        eprintln!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let (disk, index, _directory) = empty_disk();
        let blocks = filled(&disk, &index, &mut rng).await;
        let whole: u64 = blocks.iter().map(|block| block.len() as u64).sum();
        let (database, before) = (ForgetfulIndex::default(), disk.read_bytes());
        let mut kills = 0;
        let store = loop {
            let progress = Arc::new(Progress::default());
            disk.stop_after(rng.random_range(whole / 10..whole / 5), progress.clone());
            match DiskStore::open_on_with_progress(disk.open(), open_index(&database), UUID, options(), &progress) {
                Ok(store) => break store,
                Err(StoreError::Recovery(error)) => assert!(progress.is_stopped(), "{error}"),
                Err(error) => panic!("{error}"),
            }
            database.crash();
            kills += 1;
            assert!(kills < 30, "it begins anew each time");
        };
        assert!(kills >= 4, "{kills} kills");
        let read = disk.read_bytes() - before;
        assert!(read < whole * 3 / 2, "{read} bytes were read of a disk with {whole}");
        assert_eq!((store.report().blocks, store.report().damaged_blocks), (blocks.len() as u64, 0));
        assert!(blocks.iter().all(|block| is_found(&read_whole(&store, block))));
    }
}

fn largest_table(index: &Path) -> PathBuf {
    let files = std::fs::read_dir(index).unwrap().map(|entry| entry.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    tables.max_by_key(|path| path.metadata().unwrap().len()).expect("the index was flushed")
}

/// What is wrong with a table file is seen when the index is opened, or when that place is read.
#[tokio::test]
async fn a_damaged_index_is_replaced_and_kept_until_then() {
    let options = || StoreOptions { index_flush_interval: Duration::from_millis(50), ..options() };
    let mut rng = StdRng::seed_from_u64(1);
    let (disk, index, _directory) = empty_disk();
    let aside = index.with_extension("damaged");
    let blocks = filled(&disk, &index, &mut rng).await;
    for damage in ["cut", "gone", "rotten"] {
        let table = largest_table(&index);
        let mut content = std::fs::read(&table).unwrap();
        match damage {
            "cut" => std::fs::write(&table, &content[..content.len() / 2]).unwrap(),
            "gone" => std::fs::remove_file(&table).unwrap(),
            _ => {
                content[..200].iter_mut().for_each(|byte| *byte ^= 0x55);
                std::fs::write(&table, content).unwrap();
            }
        }
        // A program that reads a rotten place stops using the disk, and the next start builds a new index.
        let mut starts = 0;
        let store = loop {
            starts += 1;
            assert!(starts < 4, "{damage}: the index stays damaged");
            let Ok(store) = DiskStore::open(disk.open(), &index, UUID, options()) else { continue };
            if blocks.iter().all(|block| is_found(&read_whole(&store, block))) {
                break store;
            }
            assert!(store.failure().is_some(), "{damage}: a block is said to be missing");
        };
        assert_eq!(store.recovered().added, blocks.len() as u64, "{damage}: built anew");
        assert!(!aside.exists(), "{damage}: the new one is complete");
    }
    // While the new one is being built the old one is there.
    std::fs::write(index.join("CURRENT"), b"rubbish").unwrap();
    let progress = Arc::new(Progress::default());
    disk.stop_after(100_000, progress.clone());
    assert!(DiskStore::open_with_progress(disk.open(), &index, UUID, options(), &progress).is_err());
    assert_eq!(std::fs::read(aside.join("CURRENT")).unwrap(), b"rubbish");
    let store = open(disk.open(), &index, options());
    assert!(store.recovered().added < blocks.len() as u64, "it went on");
    assert!(blocks.iter().all(|block| store.has(&name_of(block))));
    assert!(!aside.exists());
}
