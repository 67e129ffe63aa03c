//! A client creates entries under a default ACL locally, and computes the same modes and ACLs as the leader.

use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, caller, mount_with, name, own_directory, read_write, write};
use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind};
use cairn_proto::tunables::Tunables;
use rand::RngExt;

/// Returns an ACL with these permissions for the owner, the group, group 100, the mask and others. A minimal ACL has
/// neither the named group nor the mask.
fn acl(permissions: [u8; 5], is_minimal: bool) -> Bytes {
    let tags = [AclTag::UserObj, AclTag::GroupObj, AclTag::Group(100), AclTag::Mask, AclTag::Other];
    let entries = tags.into_iter().zip(permissions).map(|(tag, permissions)| AclEntry { tag, permissions });
    let entries = entries.filter(|entry| !is_minimal || !matches!(entry.tag, AclTag::Group(_) | AclTag::Mask));
    PosixAcl::new(entries.collect()).expect("a valid ACL").to_xattr()
}

async fn set_default(client: &Filesystem, directory: InodeId, acl: Option<Bytes>) {
    client.updates.set_acl(caller(), directory, AclKind::Default, acl, false).await.expect("setfacl");
}

/// Returns the mode, the group, the flags of the ACLs, and the ACLs.
async fn permissions(client: &Filesystem, inode: InodeId) -> impl PartialEq + std::fmt::Debug + use<> {
    let Attributes { mode, gid, xattrs, .. } = client.reader.attributes(caller().request, inode).await.expect("stat");
    let mut acls = Vec::new();
    for kind in AclKind::ALL {
        acls.push(match client.lookups.xattr(caller(), inode, kind.xattr_name().into()).await {
            Ok(value) => Some(value),
            Err(ClientError::Fs(FsError::NoAttribute)) => None,
            Err(error) => panic!("{error}"),
        });
    }
    (mode, gid, xattrs, acls)
}

#[tokio::test(start_paused = true)]
async fn a_tree_under_a_default_acl_takes_as_few_requests_as_a_plain_tree() {
    // The ACLs are cached even if there is no room for other extended attributes.
    Tunables { cached_xattrs: 0, ..Tunables::PRODUCTION }.install();
    let files = size(600, 30_000, 30_000);
    let mut requests = Vec::new();
    for default in [None, Some(acl([7, 5, 7, 7, 5], false))] {
        let cluster = MemoryCluster::start().await;
        let client = mount_with(&cluster, true).await.filesystem;
        let mut directory = own_directory(&client, "project", 0o2775).await;
        set_default(&client, directory, default.clone()).await;
        let before = cluster.requests();
        for number in 0..files {
            let text = name(&number.to_string());
            if number % 50 == 49 {
                let made = client.names.make_node(caller(), directory, text, NewNode::Directory, 0o777).await;
                directory = made.expect("mkdir").inode;
                continue;
            }
            let (file, handle) =
                client.handles.create(caller(), directory, text, 0o666, read_write()).await.expect("create");
            write(&client, handle, 0, b"x").await;
            client.handles.release(handle);
            let access = client.lookups.xattr(caller(), file.inode, AclKind::Access.xattr_name().into()).await;
            assert_eq!(access.ok(), default.as_ref().map(|_| acl([6, 5, 7, 6, 4], false)));
        }
        requests.push(cluster.requests() - before);
    }
    eprintln!("requests for {files} entries without and with a default ACL: {requests:?}");
    assert!(requests[1] <= requests[0] + 10 + files as u64 / 1000);
}

#[tokio::test(start_paused = true)]
async fn the_leader_stores_what_the_client_has_computed() {
    let mut dice = Seed::new("inherited ACLs").rng(0);
    let cluster = MemoryCluster::start().await;
    let (client, other) = (mount_with(&cluster, true).await.filesystem, mount_with(&cluster, false).await.filesystem);
    let (mut directories, mut shown, mut local) =
        (vec![own_directory(&client, "project", 0o2775).await], Vec::new(), 0);
    for number in 0..size(1000, 5000, 50_000) {
        let directory = directories[dice.random_range(directories.len().saturating_sub(2)..directories.len())];
        if number % 10 == 0 {
            let default = acl([(); 5].map(|()| dice.random_range(0..8)), dice.random_bool(0.2));
            let is_other = dice.random_bool(0.1);
            set_default(if is_other { &other } else { &client }, directory, dice.random_bool(0.9).then_some(default))
                .await;
            tokio::time::sleep(Duration::from_secs(if is_other { 4 } else { 0 })).await;
        }
        let node = match dice.random_range(0..20) {
            0..2 => NewNode::Directory,
            2 => NewNode::Symlink("target".into()),
            3 => NewNode::Fifo,
            _ => NewNode::File,
        };
        let who = Caller { gid: dice.random_range(0..3), umask: dice.random_range(0..0o1000), ..caller() };
        let (before, mode) = (cluster.requests(), dice.random_range(0..0o10000));
        let made = client.names.make_node(who, directory, name(&number.to_string()), node, mode).await.expect("create");
        let seen = permissions(&client, made.inode).await;
        local += usize::from(made.xattrs.any() && cluster.requests() == before);
        // A directory that receives entries is not compared, because its default ACL may change later.
        if made.kind == NodeKind::Directory && dice.random_bool(0.5) {
            directories.push(made.inode);
        } else {
            shown.push((made.inode, seen));
        }
    }
    assert!(local > 200, "only {local} inodes with an ACL were created locally");
    for (inode, seen) in shown {
        assert_eq!(seen, permissions(&other, inode).await, "inode {inode}");
    }
}
