//! What a client that is confined to a directory can read and copy in the trash, even if it knows the keys.

use crate::memory_cluster::{MemoryCluster, impatient, make_directory, mount_as, name, store_file};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, NewNode};
use cairn_proto::protocol::trash::{TrashAdminRequest, TrashKey, TrashReply, TrashRequest};

use super::client::{ALL_USERS, Client, Failure, batch, rename};

const ROOT: InodeId = InodeId::ROOT;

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
async fn the_trash_belongs_to_the_grant_in_which_its_directory_lies() {
    let cluster = MemoryCluster::start().await;
    cluster.administer(&AdminRequest::Trash(TrashAdminRequest::Set { keep_s: 3600 })).await.expect("set");
    let writer = mount_as(&cluster, impatient(false)).await.filesystem;
    let (team, other) =
        (make_directory(&writer, ROOT, "team", 0o755).await, make_directory(&writer, ROOT, "other", 0o755).await);
    let inner = make_directory(&writer, other, "inner", 0o755).await;
    store_file(&writer, inner, "a", 0o644, b"secret").await;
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
        TrashRequest::Entries { directory: inner, name: None, after: None },
        TrashRequest::Entries { directory: other, name: None, after: None },
        TrashRequest::Directories { top: other, after: None },
        TrashRequest::Extents { entry: file.clone(), from: 0 },
        TrashRequest::Xattrs { entry: file.clone(), after: None },
        TrashRequest::Label(original.clone()),
        TrashRequest::CopySettings { original, copy: directory },
    ] {
        assert_eq!(ask(&guest, request.clone()).await, Err(FsError::Stale), "{request:?}");
    }
    let found = ask(&guest, TrashRequest::Directories { top: ROOT, after: None }).await;
    assert!(matches!(&found, Ok(TrashReply::Directories(page, _)) if page.is_empty()), "{found:?}");
    assert_eq!(guest.mutate(copy.clone()).await, Err(Failure::Fs(FsError::Stale)));
    let mutation = batch(vec![(None, copy.clone())]);
    let message = MetadataRequest::Mutate { stamp: guest.stamp, mutation, covered: vec![], taken_for: vec![] };
    assert!(guest.ask(&message).await.is_err(), "a batch cannot contain a copy");
    assert_eq!(cluster.contents(inode), b"");

    owner.mutate(rename(ROOT, "other", team, "other")).await.expect("rename");
    assert_eq!(only_key(&guest, inner).await, Ok(file));
    guest.mutate(copy).await.expect("the trash has moved with its directory");
    assert_eq!(cluster.contents(inode), b"secret");
}
