//! Garbage collection over the network: a server deletes what the leader names, and no more; copies that were
//! moved to other disks go when their owners have them.

use std::time::Duration;

use crate::support::cluster::{Cluster, Running, put_request};
use crate::support::{bytes, name_of, wait_until};
use cairn_net::transport::TransportError;
use cairn_proto::ids::{DiskId, Generation, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::DeleteReplicas;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutOutcome};
use futures::future::join_all;

/// What the leader says; answers the server's number and what was done.
async fn collect(
    cluster: &Cluster,
    to: &Running,
    run: u64,
    newest: u64,
    deletes: Vec<DeleteReplicas>,
) -> (u64, Vec<bool>) {
    let message = ChunkRequest::Collect { run, newest: Generation(newest), floor: Generation(1), deletes };
    match cluster.command(to, message).await.unwrap() {
        ChunkReply::Collected { run, done, space } => {
            assert_eq!(space[0].disk, to.disk);
            (run, done)
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_deleted_for_the_leader_that_knows_this_start_of_the_server() {
    let (cluster, server) = Cluster::with_server().await;
    let (old, new) = (bytes(300_000, 1), bytes(300_000, 2));
    cluster.put(&server, 0, std::slice::from_ref(&old)).await;
    let deletes = |condemned, data| {
        vec![DeleteReplicas { disk: server.disk, condemned: Generation(condemned), blocks: vec![name_of(data)] }]
    };
    let (run, done) = collect(&cluster, &server, 0, 4, deletes(9, &old)).await;
    assert_eq!(done, [false], "ordered for another start");
    assert_eq!(collect(&cluster, &server, run, 4, deletes(4, &old)).await.1, [true]);
    let held = |at_least, data| ChunkRequest::Held {
        table: TableEpoch(0),
        disk: server.disk,
        blocks: vec![(name_of(data), Generation(at_least))],
    };
    let answer = cluster.command(&server, held(0, &old)).await.unwrap();
    assert_eq!(answer, ChunkReply::Held(vec![Some(Generation(4))]), "as new as the first that the disk heard of");

    collect(&cluster, &server, run, 7, Vec::new()).await;
    let block = server.put_block(&new);
    let put = ChunkRequest::Put { table: TableEpoch(0), blocks: vec![block], at_least: vec![Generation(0)] };
    let stored = cluster.ask(&server, put, vec![new.clone()]).await.unwrap().0;
    assert_eq!(stored, ChunkReply::Put(vec![(PutOutcome::Durable, Generation(7))]));
    let mut both = deletes(7, &old);
    both.extend(deletes(7, &new));
    assert_eq!(collect(&cluster, &server, run, 7, both).await.1, [true, true]);
    let ChunkReply::Inventory { blocks, end } =
        cluster.command(&server, ChunkRequest::Inventory { disk: server.disk, after: None, limit: 10 }).await.unwrap()
    else {
        panic!("another answer")
    };
    assert_eq!((blocks.len(), blocks[0].block, blocks[0].generation, end), (1, name_of(&new), Generation(7), true));
    wait_until("the space is given back", || server.disks.slots()[0].store().unwrap().usage().returned_bytes > 250_000);
    server.server.stop().await;
}

/// Replicas of a future generation would be spared by every delete.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_introduces_generations() {
    let (cluster, server) = Cluster::with_server().await;
    let (old, new, table) = (bytes(100, 1), bytes(100, 2), TableEpoch(0));
    cluster.put(&server, 0, std::slice::from_ref(&old)).await;
    let (run, _) = collect(&cluster, &server, 0, 4, Vec::new()).await;
    collect(&cluster, &server, run, 4, Vec::new()).await;
    let held = |at_least| ChunkRequest::Held { table, disk: server.disk, blocks: vec![(name_of(&old), at_least)] };
    let put = |data, at_least| {
        let message = ChunkRequest::Put { table, blocks: vec![server.put_block(data)], at_least: vec![at_least] };
        cluster.ask(&server, message, vec![data.clone()])
    };
    let is_unconfirmed = |error: Option<TransportError>| {
        matches!(error, Some(TransportError::Refused { error: ServiceError::Unavailable { reason }, .. })
            if reason.contains("has not confirmed generation"))
    };
    let claims = [Generation(5), Generation(u64::MAX)].map(async |at_least| {
        let (put, of_mount, of_server) = tokio::join!(
            put(&old, at_least),
            cluster.ask(&server, held(at_least), Vec::new()),
            cluster.ask_as_chunk(&server, held(at_least)),
        );
        [put.err(), of_mount.err(), of_server.err()].map(is_unconfirmed)
    });
    assert_eq!(join_all(claims).await, [[true; 3]; 2]);
    let durable = |generation| ChunkReply::Put(vec![(PutOutcome::Durable, Generation(generation))]);
    assert_eq!(put(&new, Generation(0)).await.unwrap().0, durable(4), "new blocks are stamped as before");
    assert_eq!(put(&old, Generation(4)).await.unwrap().0, durable(4), "the old replica was not raised");

    // A mount may hear of a generation before the server does. A restore skips 2^32 of them.
    let restored = 4 + (1 << 32);
    let (early, _) =
        tokio::join!(put(&old, Generation(restored)), collect(&cluster, &server, run, restored, Vec::new()));
    let stored = match early {
        Ok(stored) => stored,
        // On a slow machine the leader's request can take longer than the server waits. A mount tries again.
        Err(_) => put(&old, Generation(restored)).await.unwrap(),
    };
    assert_eq!(stored.0, durable(restored));
    let raised = cluster.command(&server, held(Generation(restored + 1))).await.unwrap();
    assert_eq!(raised, ChunkReply::Held(vec![Some(Generation(restored + 1))]), "the leader needs no confirmation");
    server.server.stop().await;
}

/// A mount must not be able to delete anything.
#[tokio::test(flavor = "multi_thread")]
async fn only_metadata_servers_collect() {
    let (cluster, server) = Cluster::with_server().await;
    let collect = ChunkRequest::Collect { run: 0, newest: Generation(9), floor: Generation(9), deletes: Vec::new() };
    let inventory = ChunkRequest::Inventory { disk: server.disk, after: None, limit: 10 };
    for message in [collect, inventory] {
        let answer = cluster.ask(&server, message, Vec::new()).await;
        let is_forbidden =
            matches!(&answer, Err(TransportError::Refused { error: ServiceError::Forbidden { .. }, .. }));
        assert!(is_forbidden, "{answer:?}");
    }
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_of_a_moved_partition_go_when_its_owner_has_them() {
    let cluster = Cluster::start().await;
    let (old, new) = (cluster.chunk("chunk1").await, cluster.chunk("chunk2").await);
    let (moved, missed) = (bytes(5000, 1), bytes(5000, 2));
    cluster.put(&old, 0, &[moved.clone(), missed.clone()]).await;
    cluster.put(&new, 0, std::slice::from_ref(&moved)).await;
    // An invented table epoch stores nothing, and does not keep the server from deleting moved copies below.
    let (table, invented) = (TableEpoch(u64::MAX), bytes(5000, 3));
    let put = put_request(table, vec![old.put_block(&invented)]);
    let refused = cluster.ask(&old, put, vec![invented.clone()]).await;
    assert!(
        matches!(refused, Err(TransportError::Refused { error: ServiceError::StaleTable { .. }, .. })),
        "{refused:?}"
    );
    let held = ChunkRequest::Held { table, disk: old.disk, blocks: vec![(name_of(&moved), Generation(0))] };
    assert_eq!(cluster.ask(&old, held, Vec::new()).await.unwrap().0, ChunkReply::Held(vec![None]));
    let has = |data| old.disks.slots()[0].store().unwrap().has(&name_of(data));
    {
        let mut state = cluster.leader.0.lock();
        state.owner = Some(new.disk);
        state.epoch += 1;
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(has(&moved), "a cluster that collects nothing deletes nothing");
    let (run, _) = collect(&cluster, &old, 0, 1, Vec::new()).await;
    collect(&cluster, &old, run, 2, Vec::new()).await;
    wait_until("the copy is gone", || !has(&moved));
    assert!(has(&missed), "nobody else has it");
    assert!(!has(&invented));
    cluster.leader.0.lock().owner = Some(DiskId(999));
    cluster.leader.0.lock().epoch += 1;
    cluster.put(&new, 0, std::slice::from_ref(&missed)).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(has(&missed), "its owner does not answer");
    old.server.stop().await;
    new.server.stop().await;
}
