//! Reads for clients: which of them wait for the disk, what they cost, and when the store verifies after all.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::support::{bytes, name_of, open_in_memory, put, quiet};
use bytes::Bytes;
use cairn_chunk::block_store::disk::SegmentId;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex, Operation};
use cairn_chunk::block_store::options::Threads;
use cairn_chunk::block_store::record::HEADER_BYTES;
use cairn_chunk::block_store::{ClientReads, DiskStore, ReadOutcome, StoreOptions};
use cairn_proto::ids::Generation;

const GROUP: u32 = 16 << 10;
const FIRST: SegmentId = SegmentId(1);

/// Returns a store whose first record is a block of `length` bytes.
async fn store_with(length: usize) -> (FaultyDisk, Arc<DiskStore>, Bytes) {
    let (disk, data) = (FaultyDisk::default(), bytes(length, 1));
    let options = StoreOptions { threads: Threads::Callers, ..quiet() };
    let store = Arc::new(open_in_memory(&disk, &ForgetfulIndex::default(), options));
    put(&store, &data).await;
    (disk, store, data)
}

fn begin(store: &Arc<DiskStore>, data: &Bytes, offset: u32, length: u32) -> ClientReads {
    let mut reads = ClientReads::default();
    reads.push(store.clone(), name_of(data), offset, length);
    reads
}

#[tokio::test]
async fn outcomes_equal_those_of_verified_reads_whether_or_not_the_data_is_in_memory() {
    let (disk, store, data) = store_with(100_000).await;
    let (small, missing) = (bytes(5000, 2), bytes(5000, 3));
    put(&store, &small).await;
    let ranges = [(&data, 20_000, 1), (&missing, 0, 1), (&small, 7, 1), (&data, 0, u32::MAX), (&data, 100_000, 1)];
    let expected = ranges.map(|(block, offset, length)| store.read(&name_of(block), offset, length));
    for misses in [u64::MAX, 1, 0] {
        disk.miss_cache(misses);
        let mut reads = ClientReads::default();
        ranges.iter().for_each(|(block, offset, length)| reads.push(store.clone(), name_of(block), *offset, *length));
        reads.poll().await;
        assert!(reads.finish() == expected, "{misses} misses");
    }
}

#[tokio::test]
async fn a_second_read_of_a_block_reads_only_its_own_group() {
    let (disk, store, data) = store_with(100_000).await;
    let cost = |offset| {
        let before = disk.read_bytes();
        assert!(begin(&store, &data, offset, 1).is_complete());
        disk.read_bytes() - before
    };
    assert_eq!([cost(0), cost(GROUP)], [u64::from(GROUP) + 7 * 32, GROUP.into()]);
}

#[tokio::test]
async fn only_a_lightly_loaded_disk_is_read_on_the_calling_thread() {
    let (disk, store, data) = store_with(5000).await;
    let is_immediate = |length| begin(&store, &data, 0, length).is_complete();
    assert!(is_immediate(2 << 20) && !is_immediate((2 << 20) + 1));

    disk.miss_cache(31);
    let mut unfinished = Vec::from_iter((0..31).map(|_| begin(&store, &data, 0, 1)));
    assert!(is_immediate(1));
    disk.miss_cache(1);
    unfinished.push(begin(&store, &data, 0, 1));
    assert!(!is_immediate(1));
    unfinished.clear();
    assert!(is_immediate(1));

    let writer = store.disk_wait();
    let _syncing = writer.begin();
    assert!(!is_immediate(1));
}

#[tokio::test]
async fn a_slow_disk_is_rarely_polled_until_it_becomes_fast() {
    let (disk, store, data) = store_with(5000).await;
    let polls = async |misses| {
        disk.miss_cache(misses);
        let (mut reads, before) = (begin(&store, &data, 0, 1), disk.cached_reads());
        reads.poll().await;
        let has_polled = disk.cached_reads() > before;
        assert_eq!(reads.is_complete(), has_polled && misses == 1);
        has_polled
    };
    for number in 0..128 {
        assert_eq!(polls(u64::MAX).await, number < 8 || number == 64, "read {number}");
    }
    assert!(polls(1).await && polls(1).await);
}

#[tokio::test]
async fn a_record_that_is_erased_during_a_read_is_not_sent() {
    let (disk, store, data) = store_with(100_000).await;
    put(&store, &bytes(200_000, 2)).await;
    disk.miss_cache(1);
    let mut reads = begin(&store, &data, 0, 100_000);
    store.delete(&[name_of(&data)], Generation(9)).unwrap();
    assert!(disk.content(FIRST)[..100_000].iter().all(|byte| *byte == 0), "the record has become a hole");
    reads.poll().await;
    assert_eq!(reads.finish(), [ReadOutcome::Missing]);
}

#[tokio::test]
async fn damage_that_shows_without_hashing_the_data_is_marked_at_once() {
    let faults: [fn(&FaultyDisk); 3] = [
        |disk| disk.flip(FIRST, HEADER_BYTES + 40, 0),
        |disk| disk.truncate(FIRST, 1000),
        |disk| disk.fail(Operation::Read, ErrorKind::Other, true),
    ];
    for fault in faults {
        let (disk, store, data) = store_with(100_000).await;
        fault(&disk);
        assert_eq!(begin(&store, &data, 0, 1).finish(), [ReadOutcome::Damaged]);
        assert!(!store.has(&name_of(&data)));
    }
}

#[tokio::test]
async fn a_check_finds_corruption_in_the_data_and_in_every_chaining_value() {
    for place in (0..7).map(|group| HEADER_BYTES + 32 * group).chain([1000, 100_000]) {
        let (disk, store, data) = store_with(100_000).await;
        assert!(store.verify(&name_of(&data)));
        disk.flip(FIRST, place, 0);
        assert!(!store.verify(&name_of(&data)), "flipped at {place}");
        assert_eq!(store.report().damaged_blocks, 1);
    }
    let (_disk, store, data) = store_with(1).await;
    assert!(store.verify(&name_of(&data)));
}
