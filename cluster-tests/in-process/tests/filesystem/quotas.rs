//! Quotas as a client meets them. What the client has acknowledged is always stored, and any other call that exceeds a
//! quota fails without leaving anything behind.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create_in, impatient, make_directory, mount_as, mount_under, mount_with, name,
    own_directory, read, read_write, sync, try_write, until, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::management::{ManageReply, ManageRequest};
use cairn_proto::protocol::metadata::{AllocateMode, MetadataReply, MetadataRequest, NewNode, RenameMode, XattrMode};
use cairn_proto::protocol::quotas::{DirectoryUsage, Quota, QuotaReply, QuotaRequest, Usage};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::tunables::Tunables;
use rand::RngExt;
use rand::rngs::StdRng;

const ROOT: InodeId = InodeId::ROOT;
const EXCEEDED: Option<ClientError> = Some(ClientError::Fs(FsError::QuotaExceeded));
/// A size that is stored in a block, and not in the metadata.
const PIECE: usize = 32 << 10;

pub(super) async fn set_quota(cluster: &MemoryCluster, path: &str, bytes: Option<usize>, inodes: Option<u64>) {
    let quota = Quota { bytes: bytes.map(|bytes| bytes as u64), inodes };
    let message = AdminRequest::Quota(QuotaRequest::Set { path: path.into(), quota });
    cluster.administer(&message).await.expect("the quota is set");
}

pub(super) async fn usage(cluster: &MemoryCluster, path: &str) -> DirectoryUsage {
    match cluster.administer(&AdminRequest::Quota(QuotaRequest::Usage(path.into()))).await {
        Ok(AdminReply::Quota(QuotaReply::Usage(usage))) => usage,
        other => panic!("{other:?}"),
    }
}

/// Returns a client that performs namespace operations locally where it can.
async fn client(cluster: &Arc<MemoryCluster>) -> Arc<Filesystem> {
    let client = mount_with(cluster, true).await.filesystem;
    own_directory(&client, &format!("first-{}", cluster.requests()), 0o755).await;
    client
}

/// Creates a file with this many bytes, and returns its inode and its open handle.
async fn file(client: &Arc<Filesystem>, parent: InodeId, text: &str, bytes: usize) -> (InodeId, u64) {
    let (inode, handle) = create_in(client, parent, text, 0o644).await;
    write(client, handle, 0, &vec![1; bytes]).await;
    (inode, handle)
}

async fn try_move(client: &Filesystem, from: InodeId, to: InodeId, text: &str) -> Option<ClientError> {
    client.names.rename(caller(), (from, name(text)), (to, name(text)), RenameMode::Replace).await.err()
}

pub(super) async fn store_all(client: &Filesystem) {
    client.writeback.sync_directory(caller()).await.expect("everything is stored");
}

/// A directory `/q` whose byte quota is filled exactly by one open file. The leader has withdrawn all exclusive leases.
struct Full {
    cluster: Arc<MemoryCluster>,
    client: Arc<Filesystem>,
    directory: InodeId,
    inode: InodeId,
    handle: u64,
}

impl Full {
    async fn new(inodes: Option<u64>) -> Self {
        let cluster = MemoryCluster::start().await;
        cluster.granted.store(1 << 20, Ordering::SeqCst);
        let client = client(&cluster).await;
        let directory = make_directory(&client, ROOT, "q", 0o755).await;
        let (inode, handle) = file(&client, directory, "file", PIECE).await;
        store_all(&client).await;
        set_quota(&cluster, "/q", Some(PIECE), inodes).await;
        let is_free = |inode| cluster.exclusive_holder(inode).is_none();
        until("the leases are withdrawn", || is_free(directory) && is_free(inode)).await;
        Self { cluster, client, directory, inode, handle }
    }
}

#[tokio::test(start_paused = true)]
async fn logged_names_and_buffered_bytes_are_stored_beyond_the_quota() {
    let cluster = MemoryCluster::start().await;
    let client = client(&cluster).await;
    let top = make_directory(&client, ROOT, "q", 0o755).await;
    store_all(&client).await;
    set_quota(&cluster, "/q", Some(PIECE), Some(3)).await;
    let inner = make_directory(&client, top, "inner", 0o755).await;
    let (batches, commits) = (cluster.batches.lock().await, cluster.commits.lock().await);
    let mut files = Vec::new();
    for number in 0..10 {
        files.push(file(&client, inner, &format!("f{number}"), PIECE).await);
    }
    assert!(client.delegations.unsent_operations() >= 10 && client.dirty_bytes() == 10 * PIECE as u64);
    drop((batches, commits));

    // The first file fills the quota, so the leader recalls the leases while the other files are still buffered.
    sync(&client, files[0].1).await.expect("fsync");
    for (inode, handle) in files {
        until("the lease is withdrawn", || cluster.exclusive_holder(inode).is_none()).await;
        sync(&client, handle).await.expect("no loss is reported");
        assert!(cluster.contents(inode) == [1; PIECE]);
    }
    assert_eq!(usage(&cluster, "/q").await.used, Usage { bytes: 10 * PIECE as u64, inodes: 11 });
    until("the delegation is withdrawn", || cluster.exclusive_holder(inner).is_none()).await;
    assert_eq!(client.handles.create(caller(), inner, name("more"), 0o644, read_write()).await.err(), EXCEEDED);
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_fails_alone_and_leaves_nothing_behind() {
    let Full { cluster, client, inode, handle, .. } = Full::new(None).await;
    // Together, these writes are larger than the space reservation.
    for byte in 0..40 {
        assert_eq!(try_write(&client, handle, PIECE as u64 / 2, &[byte; PIECE]).await.err(), EXCEEDED);
    }
    assert_eq!(try_write(&client, handle, PIECE as u64, &[2]).await.err(), EXCEEDED);
    assert_eq!(client.reader.attributes(caller().request, inode).await.expect("stat").size, PIECE as u64);
    assert!(read(&client, handle).await == [1; PIECE] && client.dirty_bytes() == 0);
    sync(&client, handle).await.expect("the error is not reported again");
    until("the blocks are reported as garbage", || cluster.discards.load(Ordering::SeqCst) == 41).await;

    assert_eq!(try_write(&client, handle, 0, &[3; PIECE]).await.err(), None, "an overwrite needs no room");
    assert!(cluster.contents(inode) == [3; PIECE]);
    set_quota(&cluster, "/q", None, None).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    write(&client, handle, PIECE as u64, &[3; PIECE]).await;
    assert_eq!(client.dirty_bytes(), PIECE as u64, "the lease and the reservation are available again");
    sync(&client, handle).await.expect("fsync");
    assert!(cluster.contents(inode) == [3; 2 * PIECE]);
}

#[tokio::test(start_paused = true)]
async fn every_call_that_adds_to_a_full_directory_fails_until_a_file_is_removed() {
    let Full { cluster, client, directory, inode, handle } = Full::new(Some(1)).await;
    let (_, outside) = file(&client, ROOT, "outside", PIECE).await;
    let (source, target) =
        (client.handles.handle(outside).expect("a handle"), client.handles.handle(handle).expect("a handle"));
    let size = PIECE as u64;
    // The second length also exceeds the free space of the cluster.
    for length in [2 * size, 1 << 50] {
        assert_eq!(
            client.updates.allocate(caller(), &target, (0, length), AllocateMode::Fill, false).await.err(),
            EXCEEDED
        );
    }
    let too_large = client.updates.allocate(caller(), &source, (0, 1 << 50), AllocateMode::Fill, false).await;
    assert!(matches!(too_large, Err(ClientError::NoSpace { .. })), "{too_large:?}");
    client
        .updates
        .allocate(caller(), &target, (0, size), AllocateMode::Fill, false)
        .await
        .expect("the range is allocated");
    assert_eq!(client.updates.copy_range(caller(), (&source, 0), (&target, size), size).await.err(), EXCEEDED);
    assert_eq!(client.handles.create(caller(), directory, name("new"), 0o644, read_write()).await.err(), EXCEEDED);
    assert_eq!(client.handles.create_unnamed(caller(), directory, 0o644, read_write()).await.err(), EXCEEDED);
    assert_eq!(
        client.names.make_node(caller(), directory, name("new"), NewNode::Directory, 0o755).await.err(),
        EXCEEDED
    );
    assert_eq!(try_move(&client, ROOT, directory, "outside").await, EXCEEDED);

    for (parent, text, exists) in [(directory, "new", false), (directory, "outside", false), (ROOT, "outside", true)] {
        assert_eq!(client.lookups.lookup(caller(), parent, name(text)).await.is_ok(), exists, "{text}");
    }
    assert!(read(&client, handle).await == [1; PIECE]);
    assert_eq!(usage(&cluster, "/q").await.used, Usage { bytes: size, inodes: 1 });
    drop(target);
    client.handles.release(handle);
    client.names.unlink(caller(), directory, name("file")).await.expect("unlink");
    until("the file is deleted", || cluster.find(inode).is_none()).await;
    assert_eq!(try_move(&client, ROOT, directory, "outside").await, None);
}

#[tokio::test(start_paused = true)]
async fn the_room_of_a_file_that_was_closed_and_removed_can_be_used_at_once() {
    let cluster = MemoryCluster::start().await;
    let (client, other) = (client(&cluster).await, client(&cluster).await);
    let top = make_directory(&client, ROOT, "q", 0o755).await;
    store_all(&client).await;
    set_quota(&cluster, "/q", Some(PIECE * 3 / 2), None).await;
    for remover in [&client, &client, &other, &client] {
        let (_, number) = create_in(&client, top, "file", 0o644).await;
        let handle = client.handles.handle(number).expect("a handle");
        client
            .updates
            .allocate(caller(), &handle, (0, PIECE as u64), AllocateMode::Fill, false)
            .await
            .expect("fallocate");
        drop(handle);
        client.handles.release(number);
        remover.names.unlink(caller(), top, name("file")).await.expect("unlink");
    }
}

#[tokio::test(start_paused = true)]
async fn the_room_of_more_removed_files_than_one_release_takes_can_be_used_at_once() {
    Tunables { release_batch: 4, ..Tunables::PRODUCTION }.install();
    for count in [4, 5, 13] {
        let cluster = MemoryCluster::start().await;
        let settings = MountSettings { write_release_delay: Duration::from_secs(60), ..impatient(false) };
        let client = mount_as(&cluster, settings).await.filesystem;
        let top = make_directory(&client, ROOT, "q", 0o755).await;
        set_quota(&cluster, "/q", Some(count * PIECE + 1), None).await;
        for (index, pieces) in std::iter::repeat_n(1, count).chain([count]).enumerate() {
            let (_, number) = create_in(&client, top, "file", 0o644).await;
            let (handle, length) = (client.handles.handle(number).expect("a handle"), (pieces * PIECE) as u64);
            let allocated = client.updates.allocate(caller(), &handle, (0, length), AllocateMode::Fill, false).await;
            assert_eq!(allocated.err(), None, "after {index} files");
            drop(handle);
            client.handles.release(number);
            client.names.unlink(caller(), top, name("file")).await.expect("unlink");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_does_not_keep_asking_for_leases_that_are_denied() {
    let Full { cluster, client, directory, handle, .. } = Full::new(None).await;
    let before = cluster.requests();
    for number in 0..100 {
        write(&client, handle, 0, b"overwritten").await;
        client
            .names
            .make_node(caller(), directory, name(&format!("n{number}")), NewNode::Fifo, 0o644)
            .await
            .expect("mknod");
        client.names.unlink(caller(), directory, name(&format!("n{number}"))).await.expect("unlink");
    }
    let sent = cluster.requests() - before;
    assert!((300..450).contains(&sent), "300 calls took {sent} requests");
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = cluster.requests();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(cluster.requests() - before < 10, "an idle client sent {} requests", cluster.requests() - before);
}

#[tokio::test(start_paused = true)]
async fn only_small_files_move_between_delegated_directories_without_the_leader() {
    let largest = 4 * PIECE;
    Tunables { log_added_bytes: largest as u64, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let client = client(&cluster).await;
    let limited = make_directory(&client, ROOT, "q", 0o755).await;
    store_all(&client).await;
    set_quota(&cluster, "/q", Some(PIECE), None).await;
    let (from, to) =
        (make_directory(&client, ROOT, "from", 0o755).await, make_directory(&client, limited, "to", 0o755).await);
    let tree = make_directory(&client, from, "tree", 0o755).await;
    file(&client, tree, "inner", 2 * PIECE).await;
    let (small, _) = file(&client, from, "small", largest).await;
    file(&client, from, "large", largest + 1).await;
    file(&client, from, "buffered", 0).await;
    file(&client, from, "second", 1).await;
    store_all(&client).await;
    file(&client, from, "buffered", largest + 1).await;
    for text in ["large", "buffered", "tree"] {
        assert_eq!(try_move(&client, from, to, text).await, EXCEEDED, "{text}");
    }
    let before = client.delegations.unsent_operations();
    assert_eq!(try_move(&client, from, to, "small").await, None);
    assert_eq!(client.delegations.unsent_operations(), before + 1);
    assert_eq!(try_move(&client, from, to, "second").await, EXCEEDED, "the log has no room for another byte");
    store_all(&client).await;
    assert_eq!(client.lookups.lookup(caller(), to, name("small")).await.expect("lookup").inode, small);
    assert_eq!(usage(&cluster, "/q").await.used, Usage { bytes: largest as u64, inodes: 2 });
}

#[tokio::test(start_paused = true)]
async fn renames_between_directories_without_a_quota_stay_in_the_log() {
    Tunables { log_added_bytes: 25 * PIECE as u64, ..Tunables::PRODUCTION }.install();
    let cluster = MemoryCluster::start().await;
    let client = client(&cluster).await;
    let (a, b) = (make_directory(&client, ROOT, "a", 0o755).await, make_directory(&client, ROOT, "b", 0o755).await);
    for number in 0..20 {
        file(&client, a, &number.to_string(), PIECE).await;
    }
    // A stored log has room again.
    for (from, to) in [(a, b), (b, a), (a, b)] {
        store_all(&client).await;
        for number in 0..20 {
            assert_eq!(try_move(&client, from, to, &number.to_string()).await, None);
        }
        assert_eq!(client.delegations.unsent_operations(), 20);
    }
}

/// Appends to files in a directory until the quota has refused 20 calls. Returns each file with its acknowledged bytes.
async fn fill(client: &Arc<Filesystem>, top: InodeId, own: &str, mut dice: StdRng) -> Vec<(InodeId, Vec<u8>)> {
    let (own, mut files, mut refusals) = (make_directory(client, top, own, 0o755).await, Vec::new(), 0);
    for step in 0.. {
        assert!(step < 3000, "the quota is not enforced");
        let error = if files.is_empty() || dice.random_bool(0.15) {
            let parent = if dice.random_bool(0.7) { own } else { top };
            let made =
                client.handles.create(caller(), parent, name(&format!("{own}-{step}")), 0o644, read_write()).await;
            made.map(|(made, handle)| files.push((made.inode, handle, Vec::new()))).err()
        } else {
            let chosen = dice.random_range(0..files.len());
            let (_, handle, bytes) = &mut files[chosen];
            let data = vec![dice.random(); dice.random_range(1..PIECE)];
            let error = try_write(client, *handle, bytes.len() as u64, &data).await.err();
            bytes.extend(if error.is_none() { data } else { Vec::new() });
            if dice.random_bool(0.1) {
                sync(client, *handle).await.expect("fsync");
            }
            error
        };
        assert!(error.is_none() || error == EXCEEDED, "{error:?}");
        refusals += u32::from(error.is_some());
        if refusals == 20 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(dice.random_range(0..20))).await;
    }
    for (_, handle, _) in &files {
        sync(client, *handle).await.expect("no loss is reported");
    }
    files.into_iter().map(|(inode, _, bytes)| (inode, bytes)).collect()
}

#[tokio::test(start_paused = true)]
async fn two_clients_that_fill_a_quota_lose_no_acknowledged_byte() {
    let (seed, cluster) = (Seed::new("quotas"), MemoryCluster::start().await);
    let (a, b) = (client(&cluster).await, client(&cluster).await);
    cluster.jitter_ms.store(3, Ordering::SeqCst);
    for (round, inodes) in [(0, None), (2, Some(10))] {
        let (top, path) = (make_directory(&a, ROOT, &format!("q{round}"), 0o755).await, format!("/q{round}"));
        store_all(&a).await;
        set_quota(&cluster, &path, Some(40 * PIECE), inodes).await;
        let filled = tokio::join!(fill(&a, top, "a", seed.rng(round)), fill(&b, top, "b", seed.rng(round + 1)));
        let mut expected = Usage { bytes: 0, inodes: 2 };
        for (inode, bytes) in filled.0.into_iter().chain(filled.1) {
            assert!(cluster.contents(inode) == bytes, "inode {inode} differs from what was acknowledged");
            expected.bytes += cluster.attributes(inode).allocated.next_multiple_of(512);
            expected.inodes += 1;
        }
        assert_eq!(usage(&cluster, &path).await.used, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn statfs_shows_the_tightest_limits_and_attributes_show_the_usage() {
    let cluster = MemoryCluster::start().await;
    let client = client(&cluster).await;
    let outer = make_directory(&client, ROOT, "outer", 0o755).await;
    let inner = make_directory(&client, outer, "inner", 0o755).await;
    let (inode, _) = file(&client, inner, "file", PIECE).await;
    store_all(&client).await;
    set_quota(&cluster, "/outer", Some(3 * PIECE), Some(100)).await;
    set_quota(&cluster, "/outer/inner", Some(9 * PIECE), Some(10)).await;
    let shown = async |inode| {
        let space = client.lookups.space(caller(), inode).await.expect("statfs");
        [space.total_bytes, space.available_bytes, space.total_inodes, space.free_inodes]
    };
    let (size, unlimited) = (PIECE as u64, shown(ROOT).await[0]);
    assert!(unlimited > 9 * size);
    assert_eq!(shown(outer).await, [3 * size, 2 * size, 100, 98]);
    assert_eq!(shown(inode).await, [3 * size, 2 * size, 10, 9]);

    let attribute = async |inode, text| client.lookups.xattr(caller(), inode, Bytes::from_static(text)).await;
    assert_eq!(attribute(outer, b"cairn.rbytes").await, Ok(size.to_string().into()));
    assert_eq!(attribute(outer, b"cairn.rinodes").await, Ok("2".into()));
    assert_eq!(attribute(inode, b"cairn.rbytes").await, Err(FsError::NoAttribute.into()));
    assert_eq!(client.lookups.xattr_names(caller(), outer, true).await, Ok(Bytes::new()));
    let set = client.updates.set_xattr(caller(), outer, "cairn.rbytes".into(), "0".into(), XattrMode::Create).await;
    assert_eq!(set, Err(FsError::NotSupported.into()));

    let held = make_directory(&client, inner, "held", 0o755).await;
    let logged = make_directory(&client, held, "logged", 0o755).await;
    assert!(cluster.find(logged).is_none());
    assert_eq!(shown(logged).await, [3 * size, 2 * size, 10, 7]);
    client.names.remove_directory(caller(), held, name("logged")).await.expect("rmdir");
    store_all(&client).await;
    assert_eq!(shown(logged).await[0], unlimited, "a removed directory");
}

/// Sends a manager's request in a new session of a certificate.
async fn manage(
    cluster: &Arc<MemoryCluster>,
    certificate: &'static str,
    request: ManageRequest,
) -> Result<Result<ManageReply, FsError>, ServiceError> {
    let mount = mount_under(cluster, certificate, impatient(false)).await;
    match cluster.ask(certificate, &MetadataRequest::Manage { session: mount.session, request }).await? {
        MetadataReply::Managed(outcome) => Ok(outcome),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_manager_controls_only_what_lies_below_its_directory() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_with(&cluster, false).await.filesystem;
    let (volumes, other) =
        (make_directory(&owner, ROOT, "volumes", 0o755).await, make_directory(&owner, ROOT, "other", 0o755).await);
    let volume = make_directory(&owner, volumes, "one", 0o755).await;
    let of_administrator = cluster.create_snapshot("/volumes/one", "administrator").await;
    let quota = Quota { bytes: Some(1 << 20), inodes: None };
    let set = |directory| ManageRequest::SetQuota { directory, quota };
    let create =
        |directory| ManageRequest::CreateSnapshot { directory, name: "own".into(), uuid: SnapshotUuid::random() };
    let list = || ManageRequest::Snapshots { after: SnapshotId(0) };
    let assert_forbidden = async |certificate| {
        for request in [set(volume), create(volume), list(), ManageRequest::DeleteSnapshot(of_administrator)] {
            let refused = manage(&cluster, certificate, request).await;
            assert!(matches!(refused, Err(ServiceError::Forbidden { .. })), "{certificate}: {refused:?}");
        }
    };
    cluster.grant("manager", "/volumes", false, (0, u32::MAX)).await;
    assert_forbidden("manager").await;
    cluster.administer(&AdminRequest::AppointManager { certificate: "manager".into() }).await.expect("a manager");
    assert_forbidden("unrestricted").await;

    let ask = async |request| manage(&cluster, "manager", request).await.expect("the request is allowed");
    // The manager sees its granted directory as the root.
    for outside in [ROOT, other] {
        assert_eq!(ask(set(outside)).await, Err(FsError::NotFound));
        assert_eq!(ask(create(outside)).await, Err(FsError::NotFound));
    }
    assert_eq!(ask(set(volume)).await, Ok(ManageReply::Done));
    for (path, expected) in [("/volumes/one", quota), ("/volumes", Quota::default()), ("/other", Quota::default())] {
        assert_eq!(usage(&cluster, path).await.quota, expected, "{path}");
    }
    let Ok(ManageReply::Snapshot(own)) = ask(create(volume)).await else { panic!("no snapshot was created") };
    assert_eq!(ask(create(volume)).await, Ok(ManageReply::Snapshot(own.clone())), "the request can be repeated");
    assert_eq!(ask(list()).await, Ok(ManageReply::Snapshots(vec![(volume, own.clone())])));
    for snapshot in [of_administrator, own.id] {
        assert_eq!(ask(ManageRequest::DeleteSnapshot(snapshot)).await, Ok(ManageReply::Done));
    }
    let left = owner.snapshots().snapshots(caller().request, volume, None).await.expect("list");
    assert_eq!(Vec::from_iter(left.iter().map(|snapshot| snapshot.id)), [of_administrator]);

    cluster.grant("manager", "/volumes", false, (0, u32::MAX)).await;
    assert_forbidden("manager").await;
}
