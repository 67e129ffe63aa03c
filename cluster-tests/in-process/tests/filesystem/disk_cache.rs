//! Files and snapshots are read through the disk cache, which changes nothing but where the bytes come from.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, caller, create, create_synced, impatient, mount_as, one_mount, read_only, store_file, sync,
    truncate, write,
};
use cairn_client::cluster::ClientError;
use cairn_client::disk_cache::{CacheError, CachedShare, DiskState, MemoryDisk, WARM_BYTES, Warmed};
use cairn_client::filesystem::Filesystem;
use cairn_client::kernel::kernel_caches::NoKernel;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::{SnapshotFile, SnapshotTree};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const REQUEST: RequestId = RequestId(1);
const LARGE: u64 = 1 << 30;

fn contents(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
    bytes
}

/// Files that one client has written, and the cache disk of another machine.
struct Site {
    cluster: Arc<MemoryCluster>,
    writer: Arc<Filesystem>,
    files: Vec<(InodeId, Vec<u8>)>,
    disk: Arc<MemoryDisk>,
}

impl Site {
    async fn of(sizes: &[usize]) -> Self {
        let ((cluster, writer), mut files) = (one_mount().await, Vec::new());
        for (number, size) in sizes.iter().enumerate() {
            let data = contents(number as u64, *size);
            files.push((store_file(&writer, InodeId::ROOT, &number.to_string(), 0o644, &data).await, data));
        }
        sleep(Duration::from_secs(5)).await;
        Self { cluster, writer, files, disk: Arc::default() }
    }

    /// Starts a client with a cache of this size, and with this much memory for data.
    async fn mount(&self, size_bytes: u64, read_memory_bytes: usize) -> Mount {
        let disk_cache = Some(self.disk.cache(size_bytes, 0));
        mount_as(&self.cluster, MountSettings { disk_cache, read_memory_bytes, ..impatient(false) }).await
    }

    /// Reads and checks all files in pieces. Returns the bytes that came from the network.
    async fn epoch(&self, reader: &Filesystem, piece: usize) -> usize {
        for (inode, data) in &self.files {
            let number = reader.handles.open(caller(), *inode, read_only()).await.expect("open");
            let handle = reader.handles.handle(number).expect("a handle");
            for (index, expected) in data.chunks(piece).enumerate() {
                let read = reader.reader.read(REQUEST, &handle, (index * piece) as u64, piece as u32).await;
                assert!(read.expect("read") == expected, "wrong data in piece {index} of inode {inode}");
            }
            reader.handles.release(number);
        }
        self.fetched()
    }

    fn fetched(&self) -> usize {
        self.cluster.got_bytes.swap(0, Ordering::SeqCst) as usize
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_client_fetches_nothing_that_its_predecessor_has_read_or_prefetched() {
    let site = Site::of(&[9 * MIB + 5, 100 * KIB, 700 * KIB]).await;
    let first = site.mount(LARGE, 12 * MIB).await.filesystem;
    assert_eq!(site.epoch(&first, 128 * KIB).await, 9 * MIB + 5 + 800 * KIB);
    for (memory, piece) in [(12 * MIB, 128 * KIB), (0, 100_000), (96 * MIB, MIB)] {
        let next = site.mount(LARGE, memory).await.filesystem;
        assert_eq!(site.epoch(&next, piece).await, 0);
        let status = next.disk_cache_status().expect("a cache");
        assert!(status.misses == 0 && status.hit_bytes > 9 * MIB as u64, "{status:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_truncated_swapped_and_removed_files_are_fetched_again() {
    let site = Site::of(&[100 * KIB; 2]).await;
    let reader = site.mount(LARGE, 0).await.filesystem;
    site.epoch(&reader, MIB).await;
    let damages: [fn(&mut [&mut Vec<u8>]); 3] = [
        |files| files.iter_mut().for_each(|file| file[50 * KIB] ^= 1),
        |files| files.iter_mut().for_each(|file| file.truncate(60 * KIB)),
        |files| {
            let [one, other] = files else { panic!("there are two files") };
            std::mem::swap(*one, *other);
        },
    ];
    for damage in damages {
        site.disk.damage(damage);
        assert_eq!([site.epoch(&reader, MIB).await, site.epoch(&reader, MIB).await], [200 * KIB, 0]);
    }
    site.disk.remove_files(|| true);
    assert_eq!([site.epoch(&reader, MIB).await, site.epoch(&reader, MIB).await], [200 * KIB, 0]);
    assert_eq!(reader.disk_cache_status().expect("a cache").corrupt_files, 4);
}

#[tokio::test(start_paused = true)]
async fn an_open_file_shows_what_another_client_has_written_over_cached_data() {
    let site = Site::of(&[100 * KIB]).await;
    let reader = site.mount(LARGE, 0).await.filesystem;
    let (inode, mut data) = site.files[0].clone();
    let handle = reader.handles.handle(reader.handles.open(caller(), inode, read_only()).await.unwrap()).unwrap();
    let (_, writing) = create(&site.writer, "0").await;
    for round in 1..4 {
        assert!(reader.reader.read(REQUEST, &handle, 0, MIB as u32).await.unwrap() == data, "round {round}");
        data[round * 20 * KIB..][..30 * KIB].copy_from_slice(&contents(round as u64, 30 * KIB));
        write(&site.writer, writing, (round * 20 * KIB) as u64, &data[round * 20 * KIB..][..30 * KIB]).await;
        sync(&site.writer, writing).await.unwrap();
    }
    assert!(reader.disk_cache_status().expect("a cache").hits > 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_whose_session_has_ended_or_is_cut_off_reads_nothing_from_its_cache() {
    for is_cut_off in [false, true] {
        let site = Site::of(&[100 * KIB]).await;
        let (inode, snapshot) = (site.files[0].0, site.cluster.create_snapshot("/", "s").await);
        let Mount { filesystem: reader, session, .. } = site.mount(LARGE, 0).await;
        let live = reader.handles.handle(reader.handles.open(caller(), inode, read_only()).await.unwrap()).unwrap();
        let frozen = SnapshotFile::open(reader.snapshots(), REQUEST, snapshot, inode).await.unwrap();
        reader.reader.read(REQUEST, &live, 0, 100).await.unwrap();
        // The chunk servers refuse this client from now on.
        site.cluster.failing_reads.store(u32::MAX, Ordering::SeqCst);
        assert!(frozen.read(reader.snapshots(), REQUEST, 0, 100).await.unwrap() == site.files[0].1[..100]);
        if is_cut_off {
            site.cluster.cut_off(session, true);
        } else {
            site.cluster.end(session).await;
        }
        sleep(Duration::from_secs(if is_cut_off { 10 } else { 1 })).await;
        assert!(frozen.read(reader.snapshots(), REQUEST, 0, 100).await.is_err());
        assert!(reader.reader.read(REQUEST, &live, 0, 100).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_file_of_a_deleted_snapshot_becomes_stale_although_it_is_cached() {
    let site = Site::of(&[100 * KIB]).await;
    let (inode, snapshot) = (site.files[0].0, site.cluster.create_snapshot("/", "s").await);
    let reader = site.mount(LARGE, 0).await.filesystem;
    let whole = 100 * KIB as u64;
    assert_eq!(reader.warming.warm(REQUEST, (Some(snapshot), inode), 0).await.unwrap().fetched_bytes, whole);
    assert_eq!(reader.warming.cached_share(REQUEST, (Some(snapshot), inode), 0).await.unwrap().cached_bytes, whole);
    let file = SnapshotFile::open(reader.snapshots(), REQUEST, snapshot, inode).await.unwrap();
    let read = async || file.read(reader.snapshots(), REQUEST, 0, MIB as u32).await.map(|data| data.len());
    for (seconds, queries) in [(4, 0), (1, 1), (4, 0)] {
        sleep(Duration::from_secs(seconds)).await;
        let before = site.cluster.requests();
        assert_eq!((read().await, site.cluster.requests() - before), (Ok(100 * KIB), queries));
    }
    assert_eq!(site.fetched(), 100 * KIB);
    site.cluster.delete_snapshot(snapshot).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!([read().await, read().await], [(); 2].map(|()| Err(ClientError::Fs(FsError::Stale))));
}

#[tokio::test(start_paused = true)]
async fn a_bad_disk_delays_no_start_handover_or_shutdown_and_fails_no_read() {
    for state in [DiskState::Hanging, DiskState::Failing, DiskState::Full] {
        let site = Site::of(&[2 * MIB, 100 * KIB]).await;
        site.disk.set_state(state);
        let (begun, tree) = (Instant::now(), SnapshotTree::default());
        let first = site.mount(LARGE, MIB).await;
        assert!(begun.elapsed() < Duration::from_secs(1), "{state:?}");
        for _ in 0..5 {
            site.epoch(&first.filesystem, 128 * KIB).await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(first.filesystem.disk_cache_status().expect("a cache").is_suspended, state != DiskState::Full);
        let (begun, waiting) = (Instant::now(), site.disk.waiting_jobs());
        let record = first.filesystem.suspend(&tree, Duration::from_secs(1)).await.expect("a record");
        let second = first.resume(&record, Arc::new(NoKernel), &tree).await.expect("a successor").filesystem;
        site.epoch(&second, 128 * KIB).await;
        second.shut_down().await.expect("nothing is unstored");
        assert!(begun.elapsed() < Duration::from_secs(1), "{state:?}");
        assert_eq!(site.disk.waiting_jobs(), waiting);
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspended_cache_is_used_again_when_its_disk_recovers() {
    let site = Site::of(&[100 * KIB; 3]).await;
    let reader = site.mount(LARGE, 0).await.filesystem;
    site.epoch(&reader, MIB).await;
    site.disk.set_state(DiskState::Failing);
    assert_eq!(site.epoch(&reader, MIB).await, 300 * KIB);
    assert!(matches!(
        reader.warming.warm(REQUEST, (None, site.files[0].0), 0).await,
        Err(CacheError::DiskFailing { .. })
    ));
    site.disk.set_state(DiskState::Working);
    sleep(Duration::from_millis(1100)).await;
    assert_eq!(site.epoch(&reader, MIB).await, 0);
}

#[tokio::test(start_paused = true)]
async fn warming_proceeds_in_parts_and_stores_data_that_is_only_in_memory() {
    let site = Site::of(&[]).await;
    let client = site.mount(LARGE, 12 * MIB).await.filesystem;
    let ((inode, handle), kib) = (create(&client, "sparse").await, KIB as u64);
    write(&client, handle, WARM_BYTES - 32 * kib, &contents(0, 96 * KIB)).await;
    let share = async || client.warming.cached_share(REQUEST, (None, inode), 0).await.unwrap();
    let warm = async |from| client.warming.warm(REQUEST, (None, inode), from).await.unwrap();
    assert_eq!(warm(0).await, Warmed { next: Some(WARM_BYTES), fetched_bytes: 32 * kib, cached_bytes: 0 });
    assert_eq!(share().await, CachedShare { next: None, total_bytes: 96 * kib, cached_bytes: 32 * kib });
    assert_eq!(warm(WARM_BYTES).await, Warmed { next: None, fetched_bytes: 64 * kib, cached_bytes: 0 });
    assert_eq!(warm(WARM_BYTES).await, Warmed { next: None, fetched_bytes: 0, cached_bytes: 64 * kib });
    assert_eq!((share().await.cached_bytes, warm(2 * WARM_BYTES).await), (96 * kib, Warmed::default()));
    assert!(matches!(client.warming.warm(REQUEST, (None, inode), u64::MAX).await, Err(CacheError::Client(_))));
    assert!(matches!(site.writer.warming.warm(REQUEST, (None, inode), 0).await, Err(CacheError::NoCache)));
}

#[tokio::test(start_paused = true)]
async fn warming_skips_a_hole_in_one_step() {
    const FAR: u64 = 1 << 50;
    let site = Site::of(&[]).await;
    let client = site.mount(LARGE, 1 << 20).await.filesystem;
    let (inode, handle) = create_synced(&client, "sparse", &contents(1, 20_000)).await;
    write(&client, handle, FAR, &contents(2, 20_000)).await;
    truncate(&client, inode, 2 * FAR).await;
    // The second client has not cached the extents.
    for client in &[client, site.mount(LARGE, 1 << 20).await.filesystem] {
        assert_eq!(client.warming.warm(REQUEST, (None, inode), 0).await.unwrap().next, Some(FAR));
        assert_eq!(client.warming.cached_share(REQUEST, (None, inode), FAR).await.unwrap().next, None);
    }
}

#[tokio::test(start_paused = true)]
async fn warming_fails_if_a_file_evicts_its_own_beginning() {
    let site = Site::of(&[6 * MIB]).await;
    let inode = site.files[0].0;
    let small = site.mount(6 * MIB as u64, 0).await.filesystem;
    assert!(matches!(small.warming.warm(REQUEST, (None, inode), 0).await, Err(CacheError::DoesNotFit)));
    // The first client would evict what the second one stores.
    let site = Site { disk: Arc::default(), ..site };
    let large = site.mount((6 * MIB + 64 * KIB) as u64, 0).await.filesystem;
    assert_eq!(large.warming.warm(REQUEST, (None, inode), 0).await.unwrap().next, None);
    site.fetched();
    assert_eq!(site.epoch(&large, 128 * KIB).await, 0);
}

#[tokio::test(start_paused = true)]
async fn small_files_are_warmed_concurrently() {
    let site = Site::of(&[[100 * KIB, 100]; 20].concat()).await;
    let client = site.mount(LARGE, 0).await.filesystem;
    let calls = site.files.iter().map(|(inode, _)| client.warming.warm(REQUEST, (None, *inode), 0));
    let warmed = futures::future::try_join_all(calls).await.unwrap();
    assert_eq!(warmed.iter().map(|part| part.fetched_bytes as usize).sum::<usize>(), 2000 * KIB);
    assert_eq!([site.fetched(), site.epoch(&client, MIB).await], [2000 * KIB, 0]);
}
