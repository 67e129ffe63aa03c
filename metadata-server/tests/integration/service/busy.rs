//! A request that must wait for another client's exclusive lease is answered with `Busy`, in paused time.

use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    MetadataReply, MetadataRequest, Mutation, MutationResult, OpenMode, Query, SessionEvent,
};
use tokio::time::Instant;

use super::support::{Cluster, quick, stamped, write};

#[tokio::test(start_paused = true)]
async fn a_query_keeps_its_place_and_is_woken_by_the_release() {
    let (_cluster, [holder, reader]) = Cluster::with_mounts(1, quick(), ["holder", "reader"]).await;
    let _alive = (holder.beat(), reader.beat());
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    let query = MetadataRequest::Query { session: reader.session, query: Query::Attributes { inode }, lease: true };
    let (request, start) = (RequestId::random(), Instant::now());
    for _ in 0..2 {
        assert_eq!(reader.client.attempt(request, &query).await, Ok(MetadataReply::Busy));
        assert!((200..220).contains(&start.elapsed().as_millis()), "only a young recall is waited for");
    }
    let ticket = holder.recalls().await[0].1;
    holder.mutate(Mutation::GiveUpExclusive { inodes: vec![inode] }).await.unwrap();
    holder.recall_done(ticket, false).await;
    assert_eq!(reader.events().await, [SessionEvent::Wake(request)]);
    assert!(!holder.acquires(inode).await);
    let answer = reader.client.attempt(request, &query).await;
    assert!(matches!(answer, Ok(MetadataReply::Answered { grant: Some(_), .. })), "{answer:?}");
    assert!(start.elapsed() < Duration::from_millis(300), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_wake_is_sent_again_until_the_request_loses_its_place() {
    let (_cluster, [holder, reader]) = Cluster::with_mounts(1, quick(), ["holder", "reader"]).await;
    let _alive = (holder.beat(), reader.beat());
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    let query = MetadataRequest::Query { session: reader.session, query: Query::Attributes { inode }, lease: true };
    let request = RequestId::random();
    assert_eq!(reader.client.attempt(request, &query).await, Ok(MetadataReply::Busy));
    let _obeys = holder.obey(false);
    for _ in 0..4 {
        assert_eq!(reader.events().await, [SessionEvent::Wake(request)]);
    }
    assert_eq!(reader.events().await, []);
    assert!(holder.acquires(inode).await);
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_mutation_is_never_applied_and_its_fence_goes_away() {
    let (_cluster, [holder, writer]) = Cluster::with_mounts(1, quick(), ["holder", "writer"]).await;
    let _alive = (holder.beat(), writer.beat());
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    let stamp = writer.stamp();
    let request = |mutation| stamped(stamp, mutation, &[inode]);
    let (late, nothing) = (request(write(inode, b"late")), request(Mutation::Batch { operations: Vec::new() }));
    assert_eq!(writer.client.attempt(RequestId::random(), &late).await, Ok(MetadataReply::Busy));
    let reply = writer.client.metadata(nothing).await;
    assert!(matches!(reply, Ok(MetadataReply::Mutated { result: Ok(MutationResult::Batch { .. }), .. })), "{reply:?}");
    let _obeys = holder.obey(false);
    // The slot cannot tell a withdrawal from a refusal for lack of space. No client waits for this response.
    let reply = writer.client.metadata(late).await;
    assert!(matches!(reply, Ok(MetadataReply::Mutated { result: Err(FsError::NoSpace), .. })), "{reply:?}");
    assert_eq!(holder.size(inode).await, 0);
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert!(holder.acquires(inode).await);
}
