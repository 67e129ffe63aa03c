//! Full metadata disks as a client meets them. What it has acknowledged is stored, calls that add data fail without
//! leaving anything behind, and removals work.

use std::sync::Arc;
use std::time::Duration;

use crate::grants::client::create;
use crate::memory_cluster::{
    MemoryCluster, caller, create_in, look_up, make_directory, mount_with, name, own_directory, read_write, sync,
    truncate, try_write, until, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_proto::ids::{InodeId, SlotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    MetadataReply, MetadataRequest, Mutation, NewNode, RenameMode, Stamp, XattrMode,
};
use cairn_proto::protocol::metadata_space::floor;
use cairn_proto::protocol::programs::DataRoom;

use super::quotas::store_all;

const ROOT: InodeId = InodeId::ROOT;
const NO_SPACE: Option<ClientError> = Some(ClientError::Fs(FsError::NoSpace));
const CAPACITY: u64 = 160 << 20;

/// Gives the server's disk this much above its floor, and waits until the leader knows that.
async fn leave(cluster: &MemoryCluster, bytes: u64) {
    cluster.set_metadata_room(DataRoom { capacity_bytes: CAPACITY, free_bytes: floor(CAPACITY, 0) + bytes });
    tokio::time::sleep(Duration::from_millis(1100)).await;
}

/// Returns a client that performs namespace operations locally, and a directory that is delegated to it.
async fn client(cluster: &Arc<MemoryCluster>) -> (Arc<Filesystem>, InodeId) {
    let client = mount_with(cluster, true).await.filesystem;
    let directory = own_directory(&client, "own", 0o755).await;
    (client, directory)
}

#[tokio::test(start_paused = true)]
async fn acknowledged_changes_are_stored_and_only_additions_fail() {
    let cluster = MemoryCluster::start().await;
    let (client, top) = client(&cluster).await;
    let (stored, stored_handle) = create_in(&client, top, "stored", 0o644).await;
    store_all(&client).await;
    let held = (cluster.batches.lock().await, cluster.commits.lock().await);
    write(&client, stored_handle, 0, &[1; 4000]).await;
    let (logged, logged_handle) = create_in(&client, top, "logged", 0o644).await;
    write(&client, logged_handle, 0, &[1; 4000]).await;
    assert!(client.delegations.unsent_operations() > 0 && client.dirty_bytes() > 0);
    leave(&cluster, 0).await;
    drop(held);
    for (inode, handle) in [(stored, stored_handle), (logged, logged_handle)] {
        sync(&client, handle).await.expect("no loss is reported");
        until("the lease is withdrawn", || cluster.exclusive_holder(inode).is_none()).await;
        assert!(cluster.contents(inode) == [1; 4000]);
    }
    until("the delegation is withdrawn", || cluster.exclusive_holder(top).is_none()).await;

    let create = |text| client.handles.create(caller(), top, name(text), 0o644, read_write());
    assert_eq!(create("more").await.err(), NO_SPACE);
    assert_eq!(look_up(&client, top, "more").await, None);
    assert_eq!(try_write(&client, stored_handle, 0, &[2]).await.err(), NO_SPACE);
    let (key, value) = (Bytes::from_static(b"user.a"), Bytes::from_static(b"b"));
    assert_eq!(client.updates.set_xattr(caller(), stored, key, value, XattrMode::Any).await.err(), NO_SPACE);
    assert!(cluster.contents(stored) == [1; 4000]);
    sync(&client, stored_handle).await.expect("the error is not reported again");

    truncate(&client, stored, 0).await;
    let (from, to) = ((top, name("logged")), (top, name("stored")));
    client.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
    client.names.unlink(caller(), top, name("stored")).await.expect("unlink");
    leave(&cluster, 100 << 20).await;
    assert_eq!(create("more").await.err(), None);
}

#[tokio::test(start_paused = true)]
async fn buffering_ends_before_anything_is_refused() {
    let cluster = MemoryCluster::start().await;
    let (client, top) = client(&cluster).await;
    for (mib, is_buffered) in [(60, true), (40, false)] {
        leave(&cluster, mib << 20).await;
        let directory = make_directory(&client, top, &format!("d{mib}"), 0o755).await;
        let (inode, handle) = create_in(&client, directory, "file", 0o644).await;
        write(&client, handle, 0, &[1; 4000]).await;
        assert_eq!(cluster.find(inode).is_none_or(|file| file.size == 0), is_buffered, "{mib} MiB are left");
    }
}

#[tokio::test(start_paused = true)]
async fn every_attempt_of_a_mutation_gets_the_result_of_the_first() {
    let cluster = MemoryCluster::start().await;
    let opened = cluster.ask("raw", &MetadataRequest::OpenSession { client: "raw".into() }).await;
    let Ok(MetadataReply::Session { session, epoch, .. }) = opened else { panic!("{opened:?}") };
    let error_of = async |sequence: u64, mutation: Mutation| {
        let stamp = Stamp { session, epoch, slot: SlotId(0), sequence };
        let message =
            MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for: Vec::new() };
        match cluster.ask("raw", &message).await {
            Ok(MetadataReply::Mutated { result, .. }) => result.err(),
            other => panic!("{other:?}"),
        }
    };
    let make = |text| create(ROOT, text, NewNode::Directory, 0, 0o755);
    let (key, value) = (Bytes::from_static(b"user.a"), Bytes::new());
    let label = Mutation::SetXattr { inode: ROOT, name: key, value, mode: XattrMode::Create };
    assert_eq!(error_of(1, make("old")).await, None);
    assert_eq!(error_of(2, label.clone()).await, None);
    leave(&cluster, 0).await;
    assert_eq!(error_of(2, label).await, None, "it was applied");
    assert_eq!(error_of(3, make("old")).await, Some(FsError::Exists));
    assert_eq!(error_of(4, make("new")).await, Some(FsError::NoSpace));
    leave(&cluster, 100 << 20).await;
    assert_eq!(error_of(4, make("new")).await, Some(FsError::NoSpace), "a late attempt must not be applied");
    assert_eq!(error_of(5, make("new")).await, None);

    // The state machine would refuse this commit to a directory for another reason.
    let (extents, generations) = (Vec::new(), Vec::new());
    let mapped = Mutation::CommitMerged {
        inode: ROOT,
        extents,
        generations,
        replaces: None,
        mtime: None,
        clear_suid_sgid: false,
    };
    for (sequence, more, is_refused) in [(6, 1, false), (7, 0, true)] {
        cluster.set_metadata_room(DataRoom { capacity_bytes: CAPACITY, free_bytes: floor(CAPACITY, 0) / 2 + more });
        tokio::time::sleep(Duration::from_millis(1100)).await;
        assert_eq!(error_of(sequence, mapped.clone()).await == Some(FsError::NoSpace), is_refused);
    }
}
