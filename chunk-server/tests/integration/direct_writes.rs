//! Which group commits bypass the page cache, according to the metric. `TMPDIR` must support direct I/O.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_chunk::block_store::file_disk::FileDisk;
use cairn_chunk::block_store::options::Threads;
use cairn_chunk::block_store::{DiskStore, StoreOptions};
use cairn_proto::ids::Generation;
use cairn_proto::protocol::chunk::PutOutcome;
use cairn_runtime::telemetry::metric_names::CHUNK_DIRECT_WRITTEN_BYTES;
use futures::FutureExt;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tempfile::TempDir;

use crate::support::{bytes, is_found, name_of, open, prepared, quiet, read_whole};

const LARGE: usize = 256 << 10;

/// Records only the bytes that were written directly.
#[derive(Default)]
struct DirectBytes(Arc<AtomicU64>);

impl Recorder for DirectBytes {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        if key.name() == CHUNK_DIRECT_WRITTEN_BYTES { Counter::from_arc(self.0.clone()) } else { Counter::noop() }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// Returns the number of bytes that an action writes directly.
fn direct_bytes(action: impl FnOnce()) -> usize {
    let recorder = DirectBytes::default();
    metrics::with_local_recorder(&recorder, action);
    recorder.0.load(Ordering::Relaxed) as usize
}

/// Opens a store that works on the test's thread.
fn store(directory: &TempDir, index: &str, segment_bytes: u64) -> DiskStore {
    let options = StoreOptions { threads: Threads::Callers, segment_bytes, ..quiet() };
    open(Arc::new(FileDisk::new(directory.path())), &directory.path().join(index), options)
}

/// Stores blocks with one group commit, and returns the number of bytes that were written directly.
fn commit(store: &DiskStore, blocks: &[Bytes]) -> usize {
    direct_bytes(|| {
        let outcomes = store.put(blocks.iter().map(prepared).collect()).now_or_never();
        assert_eq!(outcomes, Some(vec![PutOutcome::Durable; blocks.len()]));
    })
}

#[test]
fn only_a_batch_with_a_large_block_is_written_directly() {
    let directory = tempfile::tempdir().unwrap();
    let (first, mut stored) = (store(&directory, "index", 64 << 20), Vec::new());
    for (lengths, is_direct) in [
        // The zeros that follow a small batch stay cached, because the next batch overwrites a part of a page.
        (vec![4096], false),
        (vec![LARGE], true),
        (vec![LARGE - 1], false),
        (vec![LARGE - 1; 3], false),
        (vec![100], false),
        (vec![100, 4 << 20, 5000, 4 << 20, 1], true),
        (vec![100], false),
    ] {
        let blocks: Vec<Bytes> = lengths.iter().zip(stored.len()..).map(|(n, seed)| bytes(*n, seed as u64)).collect();
        let (direct, total) = (commit(&first, &blocks), lengths.iter().sum::<usize>());
        let expected = if is_direct { total - (128 << 10)..total + (64 << 10) } else { 0..1 };
        assert!(expected.contains(&direct), "{direct} bytes of {lengths:?}");
        stored.extend(blocks);
        assert!(stored.iter().all(|block| is_found(&read_whole(&first, block))));
    }
    drop(first);
    let rebuilt = store(&directory, "another index", 64 << 20);
    assert_eq!((rebuilt.report().blocks, rebuilt.recovered().torn), (stored.len() as u64, 0));
}

#[test]
fn a_rewrite_copies_small_records_directly_if_they_are_many() {
    // A third of the records in the first segment stays. That is about 140 KiB in one case and 560 KiB in the other.
    for (segment_bytes, is_direct) in [(512 << 10, false), (2 << 20, true)] {
        let directory = tempfile::tempdir().unwrap();
        let store = store(&directory, "index", segment_bytes);
        let blocks: Vec<Bytes> = (0..segment_bytes / 1100).map(|seed| bytes(1000, seed)).collect();
        assert_eq!(commit(&store, &blocks), 0);
        let removed: Vec<_> = blocks.chunks(3).flat_map(|three| &three[1..]).map(|block| name_of(block)).collect();
        let direct = direct_bytes(|| {
            store.delete(&removed, Generation(2)).unwrap();
            store.reclaim();
        });
        assert!(!directory.path().join("0000000000000001.segment").exists(), "the segment was rewritten");
        assert_eq!(direct > 0, is_direct, "{direct} bytes");
        assert!(blocks.iter().step_by(3).all(|block| is_found(&read_whole(&store, block))));
    }
}
