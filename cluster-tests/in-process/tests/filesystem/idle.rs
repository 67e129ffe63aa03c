//! An unused client stops renewing its leases. It never serves stale data, and keeps what has not changed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, caller, chmod, create_in, look_up, mount, mount_as, mount_with, name, own_directory, read,
    read_only, read_write, store_file, sync, until, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_client::lifecycle::serving::Serving;
use cairn_client::open_files::KernelPages;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::{IDLE_AFTER, SESSION_TIMEOUT};
use cairn_proto::protocol::metadata::MetadataRequest;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::handover::hand_over;
use super::handover_support::{REQUEST, RecordingKernel, SECOND, lock, open};

const ROOT: InodeId = InodeId::ROOT;

fn is_idle(client: &Mount) -> bool {
    client.filesystem.backend().metadata().is_idle()
}

async fn rest(client: &Mount) {
    sleep(IDLE_AFTER + 5 * SECOND).await;
    assert!(is_idle(client));
}

/// Returns the file system as a request from the kernel gets it.
async fn woken(client: &Mount) -> Arc<Filesystem> {
    Serving::new(client.filesystem.clone()).ready().await.expect("a session")
}

/// Opens, reads and closes a file. Also returns what happens to the kernel's pages.
async fn contents(filesystem: &Arc<Filesystem>, file: InodeId) -> (Vec<u8>, KernelPages) {
    let handle = filesystem.handles.open(caller(), file, read_only()).await.expect("open");
    let found = (read(filesystem, handle).await, filesystem.handles.handle(handle).expect("a handle").pages);
    filesystem.handles.release(handle);
    found
}

async fn overwrite(filesystem: &Arc<Filesystem>, file: InodeId, data: &[u8]) {
    let handle = filesystem.handles.open(caller(), file, read_write()).await.expect("open");
    write(filesystem, handle, 0, data).await;
    sync(filesystem, handle).await.expect("fsync");
    filesystem.handles.release(handle);
}

async fn mode(filesystem: &Filesystem, file: InodeId) -> u32 {
    filesystem.reader.attributes(REQUEST, file).await.expect("stat").mode
}

#[tokio::test(start_paused = true)]
async fn the_kernel_keeps_no_acl_while_the_client_is_idle() {
    let cluster = MemoryCluster::start().await;
    let (client, kernel) = (mount(&cluster).await, Arc::new(RecordingKernel::default()));
    client.filesystem.set_kernel(kernel.clone());
    sleep(SECOND).await;
    client.filesystem.reader.attributes(REQUEST, ROOT).await.expect("stat");
    assert!(client.filesystem.cache.let_kernel_cache_acl(ROOT, b"system.posix_acl_access", None));
    kernel.acls.lock().clear();
    rest(&client).await;
    assert_eq!(*kernel.acls.lock(), [ROOT]);
}

/// Returns an idle client that has read three files, and another client.
async fn idle_reader(cluster: &Arc<MemoryCluster>) -> (Mount, Arc<Filesystem>, [InodeId; 3]) {
    let (reader, other) = (mount(cluster).await, mount(cluster).await.filesystem);
    let mut files = [ROOT; 3];
    for (number, file) in files.iter_mut().enumerate() {
        *file = store_file(&other, ROOT, &number.to_string(), 0o644, b"old").await;
    }
    sleep(5 * SECOND).await;
    for file in files {
        contents(&reader.filesystem, file).await;
    }
    assert_eq!(look_up(&reader.filesystem, ROOT, "new").await, None);
    rest(&reader).await;
    (reader, other, files)
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_sends_one_request_every_five_seconds_and_keeps_its_session_and_its_cache() {
    let cluster = MemoryCluster::start().await;
    let (reader, _other, files) = idle_reader(&cluster).await;
    assert_eq!(reader.filesystem.granted_bytes(), 0);
    let before = cluster.requests();
    sleep(2 * SESSION_TIMEOUT).await;
    assert_eq!(cluster.requests() - before, 2 * (2 * SESSION_TIMEOUT).as_secs() / 5, "both clients are idle");
    assert!(reader.filesystem.cache.try_attributes(files[0]).is_none(), "the lease has run out");

    let queries = cluster.queries();
    let filesystem = woken(&reader).await;
    assert!(filesystem.cache.try_attributes(files[0]).is_some());
    assert_eq!(contents(&filesystem, files[0]).await, (b"old".to_vec(), KernelPages::Keep));
    assert_eq!(cluster.queries(), queries);
    assert!(filesystem.granted_bytes() > 0);
}

#[tokio::test(start_paused = true)]
async fn changes_do_not_wait_for_an_idle_client_which_sees_them_and_keeps_the_pages_of_unchanged_data() {
    for has_new_leader in [false, true] {
        let cluster = MemoryCluster::start().await;
        let (reader, other, [untouched, with_new_mode, rewritten]) = idle_reader(&cluster).await;
        cluster.cut_off(reader.session, true);
        if has_new_leader {
            cluster.change_leader().await;
        }
        let begun = Instant::now();
        chmod(&other, with_new_mode, 0o600).await;
        overwrite(&other, rewritten, b"new").await;
        let created = store_file(&other, ROOT, "new", 0o644, b"").await;
        assert!(begun.elapsed() < SECOND, "{:?}", begun.elapsed());
        cluster.cut_off(reader.session, false);
        sleep(8 * SECOND).await;
        assert!(is_idle(&reader));

        let filesystem = woken(&reader).await;
        assert_eq!(filesystem.cache.try_attributes(untouched).is_some(), !has_new_leader);
        assert_eq!(look_up(&filesystem, ROOT, "new").await, Some(created));
        assert_eq!(mode(&filesystem, with_new_mode).await, 0o600);
        assert_eq!(contents(&filesystem, untouched).await, (b"old".to_vec(), KernelPages::Keep));
        assert_eq!(contents(&filesystem, with_new_mode).await, (b"old".to_vec(), KernelPages::Keep));
        assert_eq!(contents(&filesystem, rewritten).await, (b"new".to_vec(), KernelPages::Renew));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_with_an_open_file_or_a_lock_or_the_option_stays_awake() {
    let cluster = MemoryCluster::start().await;
    let never = mount_as(&cluster, MountSettings { idle_after: None, ..MountSettings::default() }).await;
    let (reading, locking) = (mount(&cluster).await, mount(&cluster).await);
    let file = store_file(&never.filesystem, ROOT, "file", 0o644, b"data").await;
    let read_handle = reading.filesystem.handles.open(caller(), file, read_only()).await.expect("open");
    let lock_handle = open(&locking.filesystem, file).await;
    locking.filesystem.lock(REQUEST, lock_handle, lock(file, 1, 0)).await.expect("lock");
    sleep(5 * IDLE_AFTER).await;
    assert_eq!([&never, &reading, &locking].map(is_idle), [false; 3]);

    never.filesystem.names.unlink(caller(), ROOT, name("file")).await.expect("unlink");
    assert_eq!(read(&reading.filesystem, read_handle).await, b"data");
    reading.filesystem.handles.release(read_handle);
    rest(&reading).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_stores_its_changes_and_releases_its_delegations_before_it_rests() {
    let cluster = MemoryCluster::start().await;
    let client = mount_with(&cluster, true).await;
    let directory = own_directory(&client.filesystem, "own", 0o755).await;
    let (file, handle) = create_in(&client.filesystem, directory, "file", 0o644).await;
    write(&client.filesystem, handle, 0, b"data").await;
    client.filesystem.handles.release(handle);
    sleep(IDLE_AFTER + 2 * SECOND).await;
    rest(&client).await;
    assert_eq!((cluster.exclusive_holder(directory), cluster.exclusive_holder(file)), (None, None));
    assert_eq!(cluster.contents(file), b"data");
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_learns_that_its_session_has_ended() {
    let cluster = MemoryCluster::start().await;
    let (reader, _other, files) = idle_reader(&cluster).await;
    cluster.end(reader.session).await;
    until("the client knows", || reader.filesystem.has_lost_its_session()).await;
    assert!(reader.filesystem.cache.try_attributes(files[0]).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_rests_all_the_time_is_never_stale() {
    let cluster = MemoryCluster::start().await;
    let settings = MountSettings { idle_after: Some(Duration::from_millis(100)), ..MountSettings::default() };
    let (reader, other) = (mount_as(&cluster, settings).await, mount(&cluster).await.filesystem);
    let mut files = Vec::new();
    for number in 0..3 {
        files.push((store_file(&other, ROOT, &number.to_string(), 0o400, b"").await, 0o400));
    }
    cluster.jitter_ms.store(60, Ordering::SeqCst);
    let (mut random, mut idle_reads) = (StdRng::seed_from_u64(62), 0);
    for round in 0..200 {
        sleep(Duration::from_millis(random.random_range(0..1500))).await;
        let (file, expected) = &mut files[random.random_range(0..3)];
        match random.random_range(0..20) {
            0 => cluster.change_leader().await,
            1..10 => {
                *expected = 0o400 | (round % 0o400);
                chmod(&other, *file, *expected).await;
            }
            _ => {
                idle_reads += usize::from(is_idle(&reader));
                let cached = reader.filesystem.cache.try_attributes(*file);
                assert!(cached.is_none_or(|cached| cached.mode == *expected), "round {round}");
                assert_eq!(mode(&*woken(&reader).await, *file).await, *expected, "round {round}");
            }
        }
    }
    assert!((10..90).contains(&idle_reads), "{idle_reads}");
}

#[tokio::test(start_paused = true)]
async fn the_successor_of_an_idle_client_sees_all_changes() {
    let cluster = MemoryCluster::start().await;
    let (reader, other, [before, after, _]) = idle_reader(&cluster).await;
    overwrite(&other, before, b"new").await;
    let successor = hand_over(&reader).await;
    let filesystem = woken(&successor).await;
    assert_eq!(contents(&filesystem, before).await, (b"new".to_vec(), KernelPages::Renew));
    assert_eq!(mode(&filesystem, after).await, 0o644);
    chmod(&other, after, 0o600).await;
    assert_eq!(mode(&filesystem, after).await, 0o600, "the leader recalls leases again");
    rest(&successor).await;
}

#[tokio::test(start_paused = true)]
async fn among_many_sessions_an_idle_client_renews_rarely_and_still_counts_as_ready() {
    let cluster = MemoryCluster::start().await;
    for number in 0..6000 {
        cluster.ask("other", &MetadataRequest::OpenSession { client: number.to_string() }).await.expect("a session");
    }
    let client = mount(&cluster).await;
    rest(&client).await;
    let before = cluster.requests();
    for _ in 0..24 {
        sleep(SECOND).await;
        assert!(!client.filesystem.may_have_lost_its_session());
    }
    assert_eq!(cluster.requests() - before, 2);

    let filesystem = woken(&client).await;
    cluster.cut_off(client.session, true);
    sleep(11 * SECOND).await;
    assert!(filesystem.may_have_lost_its_session(), "a client that is awake gets no additional time");
}
