//! What the tests of the chunk server share: blocks, stores, and reads that check what they get.

pub(crate) mod cluster;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_chunk::block_store::disk::Disk;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex};
use cairn_chunk::block_store::index::Index;
use cairn_chunk::block_store::{DiskStore, PreparedBlock, ReadOutcome, StoreOptions};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_tree::verify;
use cairn_proto::ids::{DiskUuid, PoolId};
use cairn_proto::protocol::chunk::{Encoding, PutOutcome};
use tempfile::TempDir;

pub(crate) const UUID: DiskUuid = DiskUuid(0x1234_5678_9abc_def0_1122_3344_5566_7788);

/// Bytes that differ from those of any other seed.
pub(crate) fn bytes(length: usize, seed: u64) -> Bytes {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

pub(crate) fn name_of(data: &[u8]) -> BlockId {
    BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(data) }
}

pub(crate) fn prepared(data: &Bytes) -> PreparedBlock {
    for_background(data).for_application(false)
}

pub(crate) fn for_background(data: &Bytes) -> PreparedBlock {
    PreparedBlock::check(name_of(data), Encoding::Plain, data.len() as u32, data.clone()).expect("it is its name")
}

/// Returns the options of a store that neither scrubs nor flushes in the background.
pub(crate) fn quiet() -> StoreOptions {
    StoreOptions {
        reserve_bytes: Some(0),
        scrub_bytes_per_second: 0,
        index_flush_interval: Duration::from_secs(3600),
        ..StoreOptions::default()
    }
}

pub(crate) fn open(disk: Arc<dyn Disk>, index: &Path, options: StoreOptions) -> DiskStore {
    DiskStore::open(disk, index, UUID, options).expect("the disk opens")
}

/// Returns an empty disk, a path for its index, and the directory that contains that path.
pub(crate) fn empty_disk() -> (FaultyDisk, PathBuf, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    (FaultyDisk::default(), directory.path().join("index"), directory)
}

/// Opens an index in memory, as a new process does.
pub(crate) fn open_index(database: &ForgetfulIndex) -> Index {
    Index::open_on(database.open(), UUID).expect("an index in memory opens")
}

/// Opens a store whose index is in memory too.
pub(crate) fn open_in_memory(disk: &FaultyDisk, index: &ForgetfulIndex, options: StoreOptions) -> DiskStore {
    DiskStore::open_on(disk.open(), open_index(index), UUID, options).expect("the disk opens")
}

/// Stores one block and waits for it.
pub(crate) async fn put(store: &DiskStore, data: &Bytes) -> PutOutcome {
    store.put(vec![prepared(data)]).await[0]
}

/// Reads a whole block; panics if what is given out is not what was put.
pub(crate) fn read_whole(store: &DiskStore, data: &Bytes) -> ReadOutcome {
    read(store, data, 0, u32::MAX)
}

/// Reads a range as a client does; panics if what is given out is not what was put.
pub(crate) fn read(store: &DiskStore, block: &Bytes, offset: u32, length: u32) -> ReadOutcome {
    let name = name_of(block);
    let outcome = store.read(&name, offset, length);
    if let ReadOutcome::Found { block_bytes, data_offset, data, proof } = &outcome {
        assert_eq!(*block_bytes as usize, block.len(), "another length");
        let start = *data_offset as usize;
        assert_eq!(data[..], block[start..start + data.len()], "WRONG BYTES of {name}");
        assert!(start <= offset as usize, "the range is covered");
        assert!(start + data.len() >= block.len().min(offset as usize + length as usize), "the range is covered");
        verify(&name.hash, *block_bytes, *data_offset, data, proof).expect("the client can verify it");
    }
    outcome
}

pub(crate) fn is_found(outcome: &ReadOutcome) -> bool {
    matches!(outcome, ReadOutcome::Found { .. })
}

/// Returns `count` seeds times the scale. Each is printed, so that a failed test shows its seed.
pub(crate) fn crash_seeds(count: u64) -> impl Iterator<Item = u64> {
    let count = count * cairn_testing::scale() as u64;
    (0..count).inspect(|seed| eprintln!("seed {seed}"))
}

/// The longest wait for something that must happen. It only turns a hang into a failure.
pub(crate) const LIMIT: Duration = Duration::from_secs(30);

/// Waits until the condition holds; panics after [`LIMIT`].
pub(crate) fn wait_until(what: &str, mut so: impl FnMut() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < LIMIT, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
