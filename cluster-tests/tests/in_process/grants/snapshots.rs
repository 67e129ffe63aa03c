//! What a client that is confined to a directory can read in snapshots, even if it guesses IDs and inode numbers.

use std::sync::Arc;

use cairn_client::filesystem::Filesystem;
use cairn_client::snapshots::SnapshotFile;
use cairn_cluster_tests::memory_cluster::{
    MemoryCluster, caller, impatient, mount_as, mount_under, name, read_write, sync, write,
};
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};

use super::client::{ALL_USERS, NOT_ROOT};

const ROOT: InodeId = InodeId::ROOT;
const REQUEST: RequestId = RequestId(1);

async fn directory(filesystem: &Filesystem, text: &str) -> InodeId {
    filesystem.make_node(caller(), ROOT, name(text), NewNode::Directory, 0o755).await.expect("mkdir").inode
}

async fn file(filesystem: &Arc<Filesystem>, parent: InodeId, text: &str, mode: u32, data: &[u8]) -> InodeId {
    let (made, handle) = filesystem.create(caller(), parent, name(text), mode, read_write()).await.expect("create");
    write(filesystem, handle, 0, data).await;
    sync(filesystem, handle).await.expect("fsync");
    filesystem.release(handle);
    made.inode
}

#[tokio::test(start_paused = true)]
async fn a_grant_shows_only_the_past_of_its_directory() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    let (team, other) = (directory(&owner, "team").await, directory(&owner, "other").await);
    let own = file(&owner, team, "own", 0o644, b"own").await;
    let moved = file(&owner, other, "moved", 0o644, b"secret").await;
    let (of_all, of_other) = (cluster.create_snapshot("/", "all").await, cluster.create_snapshot("/other", "o").await);
    let of_team = cluster.create_snapshot("/team", "team").await;
    file(&owner, other, "moved", 0o644, b"public").await;
    owner.rename(caller(), (other, name("moved")), (team, name("moved")), RenameMode::Replace).await.expect("rename");
    cluster.grant("guest", "/team", false, ALL_USERS).await;
    let guest = mount_under(&cluster, "guest", impatient(true)).await.filesystem;
    guest.open(caller(), moved, read_write()).await.expect("the live file is in the granted directory");
    let reader = guest.snapshots();

    let visible = reader.snapshots(REQUEST, ROOT, None).await.expect("list");
    assert_eq!(
        Vec::from_iter(visible.iter().map(|found| (found.id, found.root.inode))),
        [(of_all, ROOT), (of_team, ROOT)]
    );
    assert_eq!(reader.snapshots(REQUEST, other, None).await.unwrap_or_default(), []);
    let stale = Some(FsError::Stale.into());
    for snapshot in [of_all, of_team] {
        let (entries, is_last) = reader.entries(REQUEST, snapshot, ROOT, 0).await.expect("readdir");
        assert_eq!((Vec::from_iter(entries.iter().map(|entry| entry.inode)), is_last), (vec![own], true));
        assert_eq!(reader.parent(REQUEST, snapshot, ROOT).await, Ok(visible[0].root), "the root is its own parent");
        let file = SnapshotFile::open(reader, REQUEST, snapshot, own).await.expect("open");
        assert_eq!(file.read(reader, REQUEST, 0, 100).await.expect("read"), b"own");
    }
    assert_eq!(reader.attributes(REQUEST, of_other, ROOT).await.err(), stale);
    for snapshot in (0..of_team.0 + 10).map(SnapshotId) {
        assert_eq!(SnapshotFile::open(reader, REQUEST, snapshot, moved).await.err(), stale);
        assert_eq!(reader.attributes(REQUEST, snapshot, moved).await.err(), stale);
        assert_eq!(reader.entries(REQUEST, snapshot, other, 0).await.err(), stale);
        assert_eq!(reader.lookup(REQUEST, snapshot, other, name("moved")).await.err(), stale);
        assert_eq!(reader.parent(REQUEST, snapshot, other).await.err(), stale);
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_without_root_cannot_open_a_private_file_in_a_snapshot() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    let (private, public) = (file(&owner, ROOT, "a", 0o600, b"a").await, file(&owner, ROOT, "b", 0o644, b"b").await);
    let snapshot = cluster.create_snapshot("/", "s").await;
    cluster.grant("guest", "/", false, NOT_ROOT).await;
    let guest = mount_under(&cluster, "guest", impatient(true)).await.filesystem;
    for (inode, errno) in [(private, Some(libc::EACCES)), (public, None)] {
        let opened = SnapshotFile::open(guest.snapshots(), REQUEST, snapshot, inode).await;
        assert_eq!(opened.err().as_ref().map(cairn_client::errno::errno), errno);
    }
}
