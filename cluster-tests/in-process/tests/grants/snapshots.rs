//! What a client that is confined to a directory can read in snapshots, even if it guesses IDs and inode numbers.

use crate::memory_cluster::{
    MemoryCluster, caller, impatient, make_directory, mount_as, mount_under, name, read_write, store_file,
};
use cairn_client::snapshots::SnapshotFile;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, NewNode, RenameMode};
use cairn_proto::protocol::snapshot_changes::{ChangeCursor, Comparison, Location};

use super::client::{ALL_USERS, Client, Failure, NOT_ROOT, batch};

const ROOT: InodeId = InodeId::ROOT;
const REQUEST: RequestId = RequestId(1);

#[tokio::test(start_paused = true)]
async fn a_grant_shows_only_the_past_of_its_directory() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    let (team, other) =
        (make_directory(&owner, ROOT, "team", 0o755).await, make_directory(&owner, ROOT, "other", 0o755).await);
    let own = store_file(&owner, team, "own", 0o644, b"own").await;
    let moved = store_file(&owner, other, "moved", 0o644, b"secret").await;
    let (of_all, of_other) = (cluster.create_snapshot("/", "all").await, cluster.create_snapshot("/other", "o").await);
    let of_team = cluster.create_snapshot("/team", "team").await;
    store_file(&owner, other, "moved", 0o644, b"public").await;
    owner
        .names
        .rename(caller(), (other, name("moved")), (team, name("moved")), RenameMode::Replace)
        .await
        .expect("rename");
    cluster.grant("guest", "/team", false, ALL_USERS).await;
    let guest = mount_under(&cluster, "guest", impatient(true)).await.filesystem;
    guest.handles.open(caller(), moved, read_write()).await.expect("the live file is in the granted directory");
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
    assert_eq!(reader.attributes(REQUEST, Some(of_other), ROOT).await.err(), stale);
    for snapshot in (0..of_team.0 + 10).map(SnapshotId) {
        assert_eq!(SnapshotFile::open(reader, REQUEST, snapshot, moved).await.err(), stale);
        assert_eq!(reader.attributes(REQUEST, Some(snapshot), moved).await.err(), stale);
        assert_eq!(reader.entries(REQUEST, snapshot, other, 0).await.err(), stale);
        assert_eq!(reader.lookup(REQUEST, snapshot, other, name("moved")).await.err(), stale);
        assert_eq!(reader.parent(REQUEST, snapshot, other).await.err(), stale);
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_without_root_cannot_open_a_private_file_in_a_snapshot() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    let (private, public) =
        (store_file(&owner, ROOT, "a", 0o600, b"a").await, store_file(&owner, ROOT, "b", 0o644, b"b").await);
    let snapshot = cluster.create_snapshot("/", "s").await;
    cluster.grant("guest", "/", false, NOT_ROOT).await;
    let guest = mount_under(&cluster, "guest", impatient(true)).await.filesystem;
    for (inode, errno) in [(private, Some(libc::EACCES)), (public, None)] {
        let opened = SnapshotFile::open(guest.snapshots(), REQUEST, snapshot, inode).await;
        assert_eq!(opened.err().as_ref().map(cairn_client::calls::errno::errno), errno);
    }
}

#[tokio::test(start_paused = true)]
async fn no_copy_takes_data_from_a_snapshot_beyond_the_grant() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    let (team, other) =
        (make_directory(&owner, ROOT, "team", 0o755).await, make_directory(&owner, ROOT, "other", 0o755).await);
    let (own, foreign) =
        (store_file(&owner, team, "a", 0o644, b"own").await, store_file(&owner, other, "a", 0o644, b"secret").await);
    let (of_all, of_other) = (cluster.create_snapshot("/", "all").await, cluster.create_snapshot("/other", "o").await);
    cluster.grant("guest", "/team", false, ALL_USERS).await;
    let mut guest = Client::open(&cluster, "guest").await;
    let inode = guest.make(ROOT, "copy", NewNode::File, 0, 0o644).await;
    let copy = |snapshot, source| {
        let (source_offset, offset, length, clear_suid_sgid) = (0, 0, 100, false);
        Mutation::CopyFromSnapshot { snapshot, source, source_offset, inode, offset, length, clear_suid_sgid }
    };
    for snapshot in [of_all, of_other, SnapshotId(of_other.0 + 1)] {
        assert_eq!(guest.mutate(copy(snapshot, foreign)).await, Err(Failure::Fs(FsError::Stale)));
        let mutation = batch(vec![(None, copy(snapshot, foreign))]);
        let message =
            MetadataRequest::Mutate { user: None, stamp: guest.stamp, mutation, covered: vec![], taken_for: vec![] };
        assert!(guest.ask(&message).await.is_err(), "a batch cannot contain a copy");
    }
    assert_eq!(cluster.contents(inode), b"");
    guest.mutate(copy(of_all, own)).await.expect("the source lay in the granted directory");
    assert_eq!(cluster.contents(inode), b"own");
}

#[tokio::test(start_paused = true)]
async fn a_comparison_shows_no_name_beyond_the_grant() {
    let cluster = MemoryCluster::start().await;
    let owner = mount_as(&cluster, impatient(false)).await.filesystem;
    // The outside name comes first in every order in which the leader could find the names.
    let (other, team) =
        (make_directory(&owner, ROOT, "other", 0o755).await, make_directory(&owner, ROOT, "team", 0o755).await);
    let shared = store_file(&owner, other, "outside", 0o644, b"old").await;
    owner.names.link(caller(), shared, team, name("inside")).await.expect("link");
    let foreign = store_file(&owner, other, "foreign", 0o644, b"old").await;
    let older = cluster.create_snapshot("/", "older").await;
    store_file(&owner, other, "outside", 0o644, b"new").await;
    store_file(&owner, other, "foreign", 0o644, b"new").await;
    let newer = cluster.create_snapshot("/", "newer").await;
    cluster.grant("guest", "/team", false, ALL_USERS).await;
    let guest = Client::open(&cluster, "guest").await;
    let (session, inside) = (guest.session(), Location::Entry { parent: ROOT, name: name("inside") });
    let changes =
        |top, from| MetadataRequest::SnapshotChanges { session, comparison: Comparison { older, newer, top }, from };
    let locate = |top| MetadataRequest::Locate { session, snapshot: newer, top, inodes: vec![shared, foreign] };

    let (mut shown, mut next) = (Vec::new(), Some(ChangeCursor::default()));
    while let Some(from) = next {
        let Ok(MetadataReply::Changes(Ok(page))) = guest.ask(&changes(ROOT, from)).await else { panic!("no page") };
        assert_eq!(page.entries, []);
        shown.extend(page.inodes.into_iter().flat_map(|changed| [changed.older.1, changed.newer.1]));
        next = page.next;
    }
    assert_eq!(shown, [inside.clone(), inside.clone()]);
    assert_eq!(guest.ask(&locate(ROOT)).await, Ok(MetadataReply::Located(Ok(vec![Some(inside), None]))));
    let refused = guest.ask(&changes(other, ChangeCursor::default())).await;
    assert_eq!(refused, Ok(MetadataReply::Changes(Err(FsError::Stale))));
    assert_eq!(guest.ask(&locate(other)).await, Ok(MetadataReply::Located(Err(FsError::Stale))));
}
