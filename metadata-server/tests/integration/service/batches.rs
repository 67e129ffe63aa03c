//! A client commits its operation log before it responds to the recall of an exclusive lease. Two clients would
//! therefore wait for each other if their batches waited for each other's exclusive leases.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{
    LoggedOperation, MetadataReply, MetadataRequest, Mutation, MutationResult, OpenMode,
};

use super::support::{Cluster, Mount, chmod, name, quick};

/// Returns a cluster, the mount that sends batches, and the mount that holds a lease.
async fn start() -> (Cluster, Arc<Mount>, Arc<Mount>) {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (sender, holder) = (cluster.renewed_mount("sender").await, cluster.renewed_mount("holder").await);
    (cluster, sender, holder)
}

fn batch(mutations: impl IntoIterator<Item = Mutation>) -> Mutation {
    let logged = |mutation| LoggedOperation { time: Timestamp::default(), inode: None, user: None, mutation };
    Mutation::Batch { operations: mutations.into_iter().map(logged).collect() }
}

fn release(inode: InodeId, mode: OpenMode) -> Mutation {
    Mutation::Release { opens: vec![(inode, mode)] }
}

async fn open_exclusively(mount: &Mount, inode: InodeId) {
    let opened = mount.mutate(Mutation::Open { inode, mode: OpenMode::Write, exclusive_lease: true }).await;
    assert!(matches!(opened, Ok(MutationResult::Opened { exclusive: true, .. })), "{opened:?}");
}

/// Sends a batch, and checks that it succeeds without a recall from `holder`.
async fn send_without_recall(sender: &Mount, message: MetadataRequest, holder: &Mount) {
    let (reply, recalls) = tokio::join!(sender.client.metadata(message), holder.recalls());
    assert_eq!(recalls, []);
    let Ok(MetadataReply::Mutated { result: Ok(MutationResult::Batch { refused, .. }), .. }) = reply else {
        panic!("{reply:?}")
    };
    assert_eq!(refused, []);
}

/// The first response is lost, for example because the leader fails.
#[tokio::test(start_paused = true)]
async fn a_repeated_batch_does_not_wait_for_the_next_holder_of_its_file() {
    let (_cluster, sender, holder) = start().await;
    let _running = (sender.beat(), sender.obey(false), holder.beat());
    let inode = sender.create("file", Some(OpenMode::Write)).await;
    let message = sender.change(batch([chmod(inode, 0o600), release(inode, OpenMode::Write)]));
    send_without_recall(&sender, message.clone(), &holder).await;
    open_exclusively(&holder, inode).await;
    send_without_recall(&sender, message, &holder).await;
}

/// A client that does not know whether it is registered as a reader sends a release in any case.
#[tokio::test(start_paused = true)]
async fn a_release_without_a_registration_does_not_wait_for_the_holder_of_an_unlinked_file() {
    let (_cluster, sender, holder) = start().await;
    let _running = (sender.beat(), holder.beat());
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    holder.mutate(Mutation::Unlink { parent: InodeId::ROOT, name: name("file") }).await.unwrap();
    send_without_recall(&sender, sender.change(batch([release(inode, OpenMode::Read)])), &holder).await;
    assert_eq!(holder.size(inode).await, 0, "the file still exists");
}

/// No correct client sends such a batch. The holder's cache must stay valid even so.
#[tokio::test(start_paused = true)]
async fn a_batch_that_changes_a_file_of_another_holder_waits_for_the_lease() {
    let (_cluster, sender, holder) = start().await;
    let _running = (sender.beat(), holder.beat());
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    let mut sending = std::pin::pin!(sender.mutate(batch([chmod(inode, 0o600)])));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut sending).await.is_err(), "it did not wait");
    let _obeying = holder.obey(false);
    assert!(matches!(sending.await, Ok(MutationResult::Batch { refused, .. }) if refused.is_empty()));
}
