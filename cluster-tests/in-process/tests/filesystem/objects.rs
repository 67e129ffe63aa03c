//! Objects beside a client that buffers its changes: conditions, labels and listings take account of those changes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, chmod, create_in, impatient, make_directory, mount_as, name, own_directory, read, read_only,
    read_write, sync, write,
};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NewNode};
use cairn_proto::protocol::publication::{Condition, Content, Publication};

const ROOT: InodeId = InodeId::ROOT;

/// Returns a cluster, a gateway's client, and a mount that stores its changes only when it must.
async fn start() -> (Arc<MemoryCluster>, Arc<Filesystem>, Arc<Filesystem>) {
    let cluster = MemoryCluster::start().await;
    let lazy = MountSettings { flush_interval: Duration::from_secs(3600), ..impatient(true) };
    let (gateway, mount) = (mount_as(&cluster, impatient(false)).await, mount_as(&cluster, lazy).await);
    (cluster, gateway.filesystem, mount.filesystem)
}

async fn publish(
    core: &Filesystem,
    (parent, text): (InodeId, &str),
    content: Content,
    condition: Condition,
) -> Result<Attributes, ClientError> {
    let (name, xattrs, label) = (name(text), vec![("user.a".into(), "b".into())], "label".into());
    let new = Publication { parent, name, content, condition, mode: 0o644, umask: 0, uid: 0, gid: 0, xattrs, label };
    core.objects.publish(caller(), new).await
}

fn inline(data: &'static str) -> Content {
    Content::Inline(data.into())
}

#[tokio::test(start_paused = true)]
async fn a_buffered_write_ends_the_label_and_violates_the_condition() {
    for removes in [false, true] {
        let (cluster, gateway, mount) = start().await;
        let Attributes { inode, data_version, .. } =
            publish(&gateway, (ROOT, "a"), inline("old"), Condition::Any).await.unwrap();
        assert_eq!(gateway.lookups.xattr_names(caller(), inode, true).await.unwrap(), "user.a\0");
        assert_eq!(gateway.objects.label(caller(), inode).await.unwrap().1, "label", "although it is not listed");
        let handle = mount.handles.open(caller(), inode, read_write()).await.unwrap();
        write(&mount, handle, 0, b"new").await;
        assert!(mount.dirty_bytes() > 0);
        let condition = Condition::Unchanged { inode, data_version };
        let result = match removes {
            true => gateway.objects.remove_if(caller(), ROOT, name("a"), condition).await,
            false => publish(&gateway, (ROOT, "a"), inline("lost"), condition).await.map(drop),
        };
        assert_eq!(result, Err(FsError::Stale.into()));
        assert_eq!(gateway.objects.label(caller(), inode).await.unwrap().1, "");
        assert_eq!(cluster.contents(inode), b"new");
    }
}

async fn put(core: &Filesystem, text: &str) -> Result<Attributes, ClientError> {
    let (parent, name, content, condition) = (ROOT, name(text), inline("new"), Condition::Any);
    let (umask, uid, gid, xattrs, label) = Default::default();
    let new = Publication { parent, name, content, condition, mode: 0o644, umask, uid, gid, xattrs, label };
    core.objects.publish_file(caller(), new, Vec::new(), None).await
}

#[tokio::test(start_paused = true)]
async fn a_replacement_keeps_a_mode_that_another_client_has_only_buffered() {
    let (cluster, gateway, mount) = start().await;
    let (inode, handle) = create_in(&mount, ROOT, "a", 0o600).await;
    sync(&mount, handle).await.unwrap();
    chmod(&mount, inode, 0o640).await;
    assert_eq!(cluster.attributes(inode).mode, 0o600);
    assert_eq!(put(&gateway, "a").await.unwrap().mode, 0o640);
    assert_eq!(mount.lookups.lookup(caller(), ROOT, name("a")).await.unwrap().mode, 0o640);
}

#[tokio::test(start_paused = true)]
async fn logged_names_and_buffered_sizes_count_at_once() {
    let (_cluster, gateway, mount) = start().await;
    own_directory(&mount, "first", 0o755).await;
    for text in ["published", "listed", "removed"] {
        let parent = mount.names.make_node(caller(), ROOT, name(text), NewNode::Directory, 0o755).await.unwrap().inode;
        let (_, handle) = mount.handles.create(caller(), parent, name("a"), 0o644, read_write()).await.unwrap();
        write(&mount, handle, 0, b"12345").await;
        assert!(mount.delegations.unsent_operations() > 0 && mount.dirty_bytes() > 0);
        match text {
            "published" => {
                let result = publish(&gateway, (parent, "a"), inline("x"), Condition::Absent).await;
                assert_eq!(result, Err(FsError::Exists.into()));
            }
            "listed" => {
                let (entries, end) = gateway.objects.scan(caller(), parent, Bytes::new(), 9).await.unwrap();
                assert_eq!((Vec::from_iter(entries.iter().map(|entry| entry.attributes.size)), end), (vec![5], true));
            }
            _ => {
                let result = gateway.objects.remove_if(caller(), ROOT, name(text), Condition::Any).await;
                assert_eq!(result, Err(FsError::NotEmpty.into()));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_recalls_a_limited_number_of_entries_at_a_time() {
    for (count, are_files, at_once) in [(63, false, 63), (300, false, 64), (300, true, 64)] {
        let (cluster, gateway, mount) = start().await;
        let parent = own_directory(&mount, "parent", 0o755).await;
        let (texts, mut inodes) = (Vec::from_iter((0..count).map(|number| format!("{number:03}"))), Vec::new());
        for text in &texts {
            inodes.push(match are_files {
                true => create_in(&mount, parent, text, 0o644).await.0,
                false => make_directory(&mount, parent, text, 0o755).await,
            });
        }
        gateway.lookups.attributes(caller().request, parent).await.unwrap();
        cluster.latency_ms.store(2, Ordering::SeqCst);
        let held = || inodes.iter().filter(|inode| cluster.exclusive_holder(**inode).is_some()).count() as u64;
        let (recalls_before, held_before, mut most) = (cluster.recalls(), held(), 0);
        let observe = async {
            loop {
                most = most.max((cluster.recalls() - recalls_before).saturating_sub(held_before - held()));
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let (entries, end) = tokio::select! {
            page = gateway.objects.scan(caller(), parent, Bytes::new(), 1000) => page.unwrap(),
            page = observe => page,
        };
        assert_eq!(most, at_once, "{count} entries, files: {are_files}");
        assert!(end && entries.into_iter().map(|entry| entry.name).eq(texts.iter().map(|text| name(text))));
    }
}

#[tokio::test(start_paused = true)]
async fn every_client_sees_a_replacement_at_once_and_readers_keep_the_old_file() {
    let (_cluster, gateway, mount) = start().await;
    let old = publish(&gateway, (ROOT, "a"), inline("old"), Condition::Any).await.unwrap().inode;
    let mut readers = Vec::new();
    for core in [&gateway, &mount] {
        assert_eq!(core.lookups.lookup(caller(), ROOT, name("a")).await.unwrap().inode, old);
        readers.push((core, core.handles.open(caller(), old, read_only()).await.unwrap()));
    }
    let (new, handle) = gateway.handles.create_unnamed(caller(), ROOT, 0o644, read_write()).await.unwrap();
    write(&gateway, handle, 0, &[7; 100_000]).await;
    publish(&gateway, (ROOT, "a"), Content::Unnamed(new.inode), Condition::Any).await.unwrap();
    assert_eq!(gateway.dirty_bytes(), 0);
    for (core, reader) in readers {
        let found = core.lookups.lookup(caller(), ROOT, name("a")).await.unwrap();
        assert_eq!((found.inode, found.size, found.links), (new.inode, 100_000, 1));
        assert_eq!(core.objects.label(caller(), new.inode).await.unwrap(), (found, "label".into()));
        assert_eq!(core.lookups.xattr(caller(), new.inode, "user.a".into()).await.unwrap(), "b");
        assert_eq!(read(core, reader).await, b"old");
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_has_lost_data_is_not_published() {
    let (cluster, gateway, _mount) = start().await;
    let (new, handle) = gateway.handles.create_unnamed(caller(), ROOT, 0o644, read_write()).await.unwrap();
    write(&gateway, handle, 0, &[7; 100_000]).await;
    cluster.refused_puts.store(1, Ordering::SeqCst);
    sync(&gateway, handle).await.expect_err("the data is lost");
    write(&gateway, handle, 100_000, &[8; 100_000]).await;
    publish(&gateway, (ROOT, "a"), Content::Unnamed(new.inode), Condition::Any).await.expect_err("it has a hole");
    assert_eq!(gateway.lookups.lookup(caller(), ROOT, name("a")).await, Err(FsError::NotFound.into()));
}
