//! What a client that is confined to a directory can read and copy in the trash, even if it knows the keys.

use std::sync::Arc;

use crate::memory_cluster::{MemoryCluster, impatient, make_directory, mount_as, name, store_file};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{
    MetadataReply, MetadataRequest, Mutation, NewNode, Query, QueryResult, XattrMode,
};
use cairn_proto::protocol::trash::{TrashAdminRequest, TrashKey, TrashReply, TrashRequest};
use cairn_proto::protocol::{FsError, ServiceError};

use super::client::{ALL_USERS, Client, Failure, batch, chmod, rename};

const ROOT: InodeId = InodeId::ROOT;

async fn start() -> Arc<MemoryCluster> {
    let cluster = MemoryCluster::start().await;
    for request in [TrashAdminRequest::Set { keep_s: 3600 }, TrashAdminRequest::Browse { on: true }] {
        cluster.administer(&AdminRequest::Trash(request)).await.expect("set");
    }
    cluster
}

async fn ask(client: &Client, request: TrashRequest) -> Result<TrashReply, FsError> {
    match client.ask(&MetadataRequest::Trash { session: client.session(), request }).await {
        Ok(MetadataReply::Trash(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

async fn only_key(client: &Client, directory: InodeId) -> Result<TrashKey, FsError> {
    match ask(client, TrashRequest::Entries { directory, name: None, after: None }).await? {
        TrashReply::Entries(page, _) if page.len() == 1 => Ok(page[0].key.clone()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn the_trash_belongs_to_the_grant_that_covered_it_at_the_removal() {
    let cluster = start().await;
    let writer = mount_as(&cluster, impatient(false)).await.filesystem;
    let (team, other) =
        (make_directory(&writer, ROOT, "team", 0o755).await, make_directory(&writer, ROOT, "other", 0o755).await);
    let inner = make_directory(&writer, other, "inner", 0o755).await;
    let removed = store_file(&writer, inner, "a", 0o644, b"secret").await;
    store_file(&writer, other, "b", 0o644, b"shared").await;
    cluster.grant("guest", "/team", false, ALL_USERS).await;
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    let (mut owner, mut guest) = (Client::open(&cluster, "owner").await, Client::open(&cluster, "guest").await);
    owner.mutate(Mutation::Unlink { parent: inner, name: name("a") }).await.expect("unlink");
    owner.mutate(Mutation::RemoveDirectory { parent: other, name: name("inner") }).await.expect("rmdir");
    let (file, original) = (only_key(&owner, inner).await.unwrap(), only_key(&owner, other).await.unwrap());
    let inode = guest.make(ROOT, "file", NewNode::File, 0, 0o644).await;
    let directory = guest.make(ROOT, "directory", NewNode::Directory, 0, 0o755).await;
    let copy = Mutation::CopyFromTrash { source: file.clone(), inode, offset: 0, length: 100 };

    for request in [
        TrashRequest::Entries { directory: other, name: None, after: None },
        TrashRequest::Directories { top: other, after: None },
    ] {
        assert_eq!(ask(&guest, request.clone()).await, Err(FsError::Stale), "{request:?}");
    }
    for has_arrived in [false, true] {
        if has_arrived {
            owner.mutate(rename(ROOT, "other", team, "other")).await.expect("rename");
        }
        for request in [
            TrashRequest::Entries { directory: inner, name: None, after: None },
            TrashRequest::Shown { directory: inner, name: None, after: None },
            TrashRequest::Query(Query::Attributes { inode: removed }),
            TrashRequest::Extents { entry: file.clone(), from: 0 },
            TrashRequest::Xattrs { entry: file.clone(), after: None },
            TrashRequest::Label(original.clone()),
            TrashRequest::CopySettings { original: original.clone(), copy: directory },
        ] {
            assert_eq!(ask(&guest, request.clone()).await, Err(FsError::Stale), "{request:?}");
        }
        let found = ask(&guest, TrashRequest::Directories { top: ROOT, after: None }).await;
        assert!(matches!(&found, Ok(TrashReply::Directories(page, _)) if page.is_empty()), "{found:?}");
        assert_eq!(guest.mutate(copy.clone()).await, Err(Failure::Fs(FsError::Stale)));
        let mutation = batch(vec![(None, copy.clone())]);
        let message =
            MetadataRequest::Mutate { user: None, stamp: guest.stamp, mutation, covered: vec![], taken_for: vec![] };
        assert!(guest.ask(&message).await.is_err(), "a batch cannot contain a copy");
        assert_eq!(cluster.contents(inode), b"");
    }

    // What is removed from now on stays the guest's, whatever happens inside its directory.
    owner.mutate(Mutation::Unlink { parent: other, name: name("b") }).await.expect("unlink");
    guest.mutate(rename(ROOT, "other", directory, "other")).await.expect("rename");
    guest.mutate(chmod(other, 0o700)).await.expect("chmod");
    let source = only_key(&guest, other).await.expect("its own entry");
    guest.mutate(Mutation::CopyFromTrash { source, inode, offset: 0, length: 100 }).await.expect("copy");
    assert_eq!(cluster.contents(inode), b"shared");
    assert_eq!(only_key(&owner, inner).await, Ok(file));
}

#[tokio::test(start_paused = true)]
async fn a_grant_without_root_reads_in_the_view_only_what_its_users_could() {
    let cluster = start().await;
    let mut owner = Client::open(&cluster, "owner").await;
    let open = owner.make(ROOT, "open", NewNode::Directory, 0, 0o755).await;
    let closed = owner.make(ROOT, "closed", NewNode::Directory, 0, 0o711).await;
    let mut files = Vec::new();
    for (text, uid) in [("early", 1000), ("own", 1000), ("secret", 7)] {
        let inode = owner.make(open, text, NewNode::File, uid, 0o600).await;
        let (name, value, mode) = ("trusted.a".into(), "1".into(), XattrMode::Any);
        owner.mutate(Mutation::SetXattr { inode, name, value, mode }).await.expect("setxattr");
        files.push(inode);
    }
    for text in ["early", "own", "secret"] {
        owner.mutate(Mutation::Unlink { parent: open, name: name(text) }).await.expect("unlink");
        cluster.grant("guest", "/", true, (1000, 2000)).await;
    }
    let guest = Client::open(&cluster, "guest").await;
    let send = async |request| match guest.ask(&MetadataRequest::Trash { session: guest.session(), request }).await {
        Ok(MetadataReply::Trash(reply)) => reply.map_err(Failure::Fs),
        Err(ServiceError::Forbidden { .. }) => Err(Failure::Forbidden),
        other => panic!("{other:?}"),
    };
    let shown = |directory, name| TrashRequest::Shown { directory, name, after: None };
    let Ok(TrashReply::Shown(page)) = send(shown(open, None)).await else { panic!("no listing") };
    assert_eq!(Vec::from_iter(page.entries.into_iter().map(|(name, _)| name)), ["own", "secret"].map(name));
    assert!(!page.withholds);
    assert_eq!(send(shown(closed, None)).await, Err(Failure::Forbidden));
    assert!(send(shown(closed, Some(name("a")))).await.is_ok());
    for (inode, expected) in files.iter().zip([Some(Failure::Fs(FsError::Stale)), None, Some(Failure::Forbidden)]) {
        let query = Query::Extents { inode: *inode, from: 0, to: u64::MAX };
        assert_eq!(send(TrashRequest::Query(query)).await.err(), expected, "{inode}");
    }
    let names = send(TrashRequest::Query(Query::Xattrs { inode: files[1] })).await;
    assert_eq!(names, Ok(TrashReply::Answered(QueryResult::Names(Vec::new()))));
    assert_eq!(send(TrashRequest::Query(Query::Statfs)).await, Err(Failure::Fs(FsError::Invalid)));
    assert_eq!(send(TrashRequest::Entries { directory: open, name: None, after: None }).await, Err(Failure::Forbidden));
}
