//! The real client under a grant: a call fails at once if the server would refuse it later, and open files stay open.

use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, caller, create_in, impatient, make_directory, mount_as, mount_under, name, own_directory,
    read, read_only, read_write, store_file, sync, until, write,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Query, QueryResult, RenameMode, TimeChange};

use super::client::{ALL_USERS, Client, Failure, NOT_ROOT, chmod};

const ROOT: InodeId = InodeId::ROOT;

/// Returns a cluster, a mount without limits, the directory `/team`, and a mount that is confined to it.
async fn team(users: (u32, u32)) -> (Arc<MemoryCluster>, Arc<Filesystem>, InodeId, Mount) {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    let team = make_directory(&owner, ROOT, "team", 0o777).await;
    cluster.grant("guest", "/team", false, users).await;
    let guest = mount_under(&cluster, "guest", impatient(true)).await;
    (cluster, owner, team, guest)
}

fn is_refused<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Refused { .. }))
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_change_fails_in_its_call_and_costs_nothing_else() {
    let (cluster, owner, team, guest) = team(NOT_ROOT).await;
    let (guest, none) = (guest.filesystem, AttributeChanges::default());
    let shared = make_directory(&owner, team, "shared", 0o2777).await;
    let foreign = store_file(&owner, team, "foreign", 0o666, b"foreign").await;
    let (made, handle) =
        guest.handles.create(caller(), shared, name("new"), 0o600, read_write()).await.expect("create");
    write(&guest, handle, 0, b"work").await;
    let (own_group, _) = create_in(&guest, ROOT, "own group", 0o600).await;
    // The files are held exclusively, so the client could keep these changes in memory.
    guest.handles.open(caller(), foreign, read_write()).await.expect("everybody may write");
    let forbidden = [
        (own_group, AttributeChanges { gid: Some(0), ..none }),
        (made.inode, AttributeChanges { uid: Some(0), ..none }),
        (foreign, AttributeChanges { mode: Some(0o777), ..none }),
        (foreign, AttributeChanges { uid: Some(1000), ..none }),
        (foreign, AttributeChanges { mtime: Some(TimeChange::At(Timestamp::default())), ..none }),
    ];
    for (inode, changes) in forbidden {
        assert!(is_refused(&guest.updates.set_attributes(caller(), inode, changes).await), "{changes:?}");
    }
    let unchanged = AttributeChanges { gid: Some(0), ..none };
    guest.updates.set_attributes(caller(), made.inode, unchanged).await.expect("the file has this group already");
    let set_mode = async |mode| {
        let changes = AttributeChanges { mode: Some(mode), ..none };
        guest.updates.set_attributes(caller(), made.inode, changes).await.expect("it owns the file").mode
    };
    assert_eq!(set_mode(0o644).await, 0o644);
    assert_eq!(cluster.attributes(made.inode).mode, 0o600, "an allowed change still waits in memory");
    assert_eq!(set_mode(0o2755).await, 0o755, "the group is root's");
    sync(&guest, handle).await.expect("fsync");
    assert_eq!((cluster.contents(made.inode), cluster.attributes(made.inode).mode), (b"work".to_vec(), 0o755));
    assert!(!guest.has_lost_its_session());
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_read_cannot_be_opened() {
    let (cluster, owner, _, _) = team(NOT_ROOT).await;
    cluster.grant("squashed", "/", false, NOT_ROOT).await;
    let guest = mount_under(&cluster, "squashed", impatient(true)).await.filesystem;
    let (private, public) = (
        store_file(&owner, ROOT, "private", 0o600, b"private").await,
        store_file(&owner, ROOT, "public", 0o644, b"public").await,
    );
    assert!(is_refused(&guest.handles.open(caller(), private, read_only()).await));
    let opens = cluster.opens();
    let handle = guest.handles.open(caller(), public, read_only()).await.expect("everybody may read");
    assert_eq!((read(&guest, handle).await, cluster.opens()), (b"public".to_vec(), opens), "a lease is enough");
    for (text, mode, is_allowed) in [("closed", 0o711, false), ("open", 0o755, true)] {
        let inode = make_directory(&owner, ROOT, text, mode).await;
        guest.reader.attributes(RequestId::random(), inode).await.expect("stat");
        assert_eq!(guest.cache.may_list(inode), is_allowed);
        assert_eq!(is_refused(&guest.directories.check_listing(RequestId::random(), inode).await), !is_allowed);
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_file_stays_open_when_it_is_moved_out_of_the_folder() {
    let (cluster, owner, team, lost) = team(ALL_USERS).await;
    let guest = &lost.filesystem;
    let deep = make_directory(&owner, team, "deep", 0o755).await;
    let closed = store_file(&owner, deep, "closed", 0o644, b"closed").await;
    guest.reader.attributes(RequestId::random(), closed).await.expect("stat");
    let mut open = Vec::new();
    for (parent, text) in [(team, "direct"), (deep, "below")] {
        let inode = store_file(&owner, parent, text, 0o644, text.as_bytes()).await;
        guest.lookups.lookup(caller(), if parent == team { ROOT } else { parent }, name(text)).await.expect("lookup");
        open.push((inode, guest.handles.open(caller(), inode, read_only()).await.expect("open"), text));
    }
    for text in ["direct", "deep"] {
        owner
            .names
            .rename(caller(), (team, name(text)), (ROOT, name(text)), RenameMode::Replace)
            .await
            .expect("rename");
    }
    cluster.change_leader().await;
    for (inode, handle, text) in &open {
        let writer = owner.handles.open(caller(), *inode, read_write()).await.expect("open");
        write(&owner, writer, text.len() as u64, b"!").await;
        assert_eq!(read(guest, *handle).await, format!("{text}!").as_bytes());
        assert!(is_refused(&guest.handles.open(caller(), *inode, read_write()).await));
    }
    assert!(is_refused(&guest.handles.open(caller(), closed, read_only()).await), "it was only looked at");

    // The next session cannot open them again, and must not wait for that.
    cluster.end(lost.session).await;
    until("the mount knows", || guest.has_lost_its_session()).await;
    let successor = mount_under(&cluster, "guest", impatient(true)).await.filesystem;
    let inherited = tokio::time::timeout(Duration::from_secs(60), successor.inherit(guest)).await;
    inherited.expect("it ends").expect("the session lasts");
    assert_eq!(successor.handles.open_handles(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_file_is_stale_so_that_linux_looks_its_name_up_again() {
    let (cluster, owner, team, guest) = team(ALL_USERS).await;
    for is_open_elsewhere in [false, true] {
        let old = store_file(&owner, team, "current", 0o644, b"current").await;
        if is_open_elsewhere {
            owner.handles.open(caller(), old, read_write()).await.expect("open");
        }
        guest.filesystem.lookups.lookup(caller(), ROOT, name("current")).await.expect("lookup");
        owner.names.unlink(caller(), team, name("current")).await.expect("unlink");
        until("only an open file stays", || cluster.find(old).is_some() == is_open_elsewhere).await;
        for options in [read_only(), read_write()] {
            assert_eq!(guest.filesystem.handles.open(caller(), old, options).await, Err(FsError::Stale.into()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_allowed_request_makes_another_client_send_its_log() {
    let (cluster, _, team, _) = team(ALL_USERS).await;
    cluster.grant("reader", "/team", true, ALL_USERS).await;
    let settings = MountSettings { flush_interval: Duration::from_secs(3600), ..impatient(true) };
    let maker = mount_as(&cluster, settings).await.filesystem;
    let outside = own_directory(&maker, "outside", 0o755).await;
    let unsent = make_directory(&maker, outside, "unsent", 0o755).await;
    let mut reader = Client::open(&cluster, "reader").await;
    assert_eq!(reader.query(Query::Attributes { inode: unsent }).await, Err(Failure::Fs(FsError::Stale)));
    assert_eq!(cluster.find(unsent), None, "the client holds nothing in the folder");

    let inside = make_directory(&maker, team, "inside", 0o755).await;
    let unsent = make_directory(&maker, inside, "unsent", 0o755).await;
    assert_eq!(reader.mutate(chmod(unsent, 0o777)).await, Err(Failure::Forbidden));
    assert_eq!(cluster.find(unsent), None, "the request was forbidden");
    reader.query(Query::Attributes { inode: unsent }).await.expect("it is visible as soon as its call has returned");
}

#[tokio::test(start_paused = true)]
async fn a_mount_of_a_folder_logs_changes_of_what_it_has_just_created() {
    let (cluster, _, _, guest) = team(ALL_USERS).await;
    let guest = guest.filesystem;
    let top = own_directory(&guest, "top", 0o755).await;
    let inner = make_directory(&guest, top, "inner", 0o755).await;
    let (made, handle) =
        guest.handles.create(caller(), inner, name("file"), 0o644, read_write()).await.expect("create");
    write(&guest, handle, 0, b"data").await;
    guest.names.link(caller(), made.inode, inner, name("link")).await.expect("link");
    guest.names.unlink(caller(), inner, name("file")).await.expect("unlink");
    assert!(guest.delegations.unsent_operations() > 0);
    guest.writeback.sync_directory(caller()).await.expect("fsync");
    assert_eq!((cluster.contents(made.inode), cluster.attributes(made.inode).links), (b"data".to_vec(), 1));
}

#[tokio::test(start_paused = true)]
async fn a_query_for_several_files_omits_those_that_cannot_be_read() {
    let (_cluster, owner, team, guest) = team(NOT_ROOT).await;
    let mut inodes = vec![team, InodeId(1 << 40)];
    for (parent, text, mode) in [(team, "secret", 0o600), (ROOT, "outside", 0o644), (team, "public", 0o644)] {
        inodes.push(store_file(&owner, parent, text, mode, text.as_bytes()).await);
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    let (public, query) = (inodes[4], Query::Files { inodes });
    let answer = guest.filesystem.backend().query(RequestId::random(), query, true).await.expect("a response");
    let Ok(QueryResult::Files(files)) = answer.result else { panic!("{:?}", answer.result) };
    assert_eq!(Vec::from_iter(files.iter().map(|(file, extents)| (file.inode, extents.is_some()))), [(public, true)]);
}
