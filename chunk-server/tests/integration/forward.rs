//! Staged blocks over real QUIC. Each owner verifies the block and confirms its own replica, whatever the first owner
//! does.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use cairn_net::identity::Identity;
use cairn_net::transport::quic::{QuicServer, QuicServerHandle};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, TransportError};
use cairn_proto::ids::{DiskId, Generation, TableEpoch};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutBlock, PutOutcome};
use cairn_proto::protocol::chunk_control::RepairTask;
use cairn_proto::protocol::{Role, ServiceError};
use futures::future::join_all;
use parking_lot::Mutex;

use crate::support::cluster::{Cluster, Running};
use crate::support::{bytes, name_of};

fn epoch(cluster: &Cluster) -> TableEpoch {
    TableEpoch(cluster.leader.0.lock().epoch)
}

/// Stages `sent` under the ID of `data`.
async fn stage(cluster: &Cluster, first: &Running, data: &Bytes, sent: &Bytes, takers: &[DiskId]) -> ChunkReply {
    let request = ChunkRequest::Stage { table: epoch(cluster), block: first.put_block(data), takers: takers.into() };
    cluster.ask(first, request, vec![sent.clone()]).await.unwrap().0
}

async fn store(
    cluster: &Cluster,
    owner: &Running,
    block: PutBlock,
    from: DiskId,
) -> Result<Option<PutOutcome>, TransportError> {
    let request = ChunkRequest::StoreStaged { table: epoch(cluster), block, at_least: Generation(0), from };
    match cluster.ask(owner, request, Vec::new()).await?.0 {
        ChunkReply::StoredStaged(stored) => Ok(stored.map(|(outcome, _)| outcome)),
        other => panic!("{other:?}"),
    }
}

fn has(server: &Running, data: &Bytes) -> bool {
    server.disks.store(server.disk).unwrap().has(&name_of(data))
}

/// A first owner that responds to every request with the same bytes, or never if it has none.
struct Faulty {
    data: Option<Bytes>,
    asked_at: Mutex<Vec<Instant>>,
}

#[async_trait]
impl RequestHandler for Faulty {
    async fn handle(&self, _: Arc<PeerIdentity>, _: Incoming) -> Result<Answer, ServiceError> {
        self.asked_at.lock().push(Instant::now());
        match &self.data {
            Some(data) => Answer::with_payload(&ChunkReply::GotStaged(true), vec![data.clone()]),
            None => std::future::pending().await,
        }
    }
}

/// Adds a faulty server to the partition table.
fn add_faulty(cluster: &Cluster, data: Option<Bytes>) -> (Arc<Faulty>, DiskId, QuicServerHandle) {
    let files = cluster.authority.issue_into(&cluster.path("pki"), Role::Chunk, "faulty").unwrap();
    let (identity, faulty) = (Identity::load(&files).unwrap(), Arc::new(Faulty { data, asked_at: Mutex::default() }));
    let end = QuicServer::serve("127.0.0.1:0".parse().unwrap(), &identity, faulty.clone()).unwrap();
    let mut leader = cluster.leader.0.lock();
    let disk = DiskId(10 * leader.servers.len() as u32);
    leader.servers.push((1, "faulty".into(), end.local_address()));
    leader.epoch += 1;
    (faulty, disk, end)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_gets_a_block_from_the_first_owners_memory_or_else_from_its_disk() {
    let (cluster, first) = Cluster::with_server().await;
    let (second, third) = (cluster.chunk("chunk2").await, cluster.chunk("chunk3").await);
    let data = bytes(MAX_BLOCK_BYTES, 1);
    let store_on = async |owner: &Running| store(&cluster, owner, owner.put_block(&data), first.disk).await.unwrap();
    assert_eq!(store_on(&second).await, None, "nothing is staged yet");
    assert_eq!(stage(&cluster, &first, &data, &data, &[first.disk, second.disk]).await, ChunkReply::Staged(Ok(())));
    assert_eq!(store_on(&second).await, Some(PutOutcome::Durable));
    assert_eq!([&first, &second].map(|server| has(server, &data)), [false, true], "staging stores nothing");
    assert_eq!(store_on(&first).await, Some(PutOutcome::Durable));
    assert_eq!(store_on(&third).await, Some(PutOutcome::Durable), "the memory was freed");
    for server in [first, second, third] {
        assert_eq!(cluster.get(&server, name_of(&data), 0, u32::MAX).await.1, data);
        server.server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_wrong_lengths_and_disks_that_own_nothing_are_refused() {
    let (cluster, server) = Cluster::with_server().await;
    let (data, disk) = (bytes(1000, 1), server.disk);
    let mismatch = stage(&cluster, &server, &data, &bytes(1000, 2), &[disk]).await;
    assert_eq!(mismatch, ChunkReply::Staged(Err(PutOutcome::HashMismatch)));
    assert_eq!(store(&cluster, &server, server.put_block(&data), disk).await.unwrap(), None);
    for stored_bytes in [0, MAX_BLOCK_BYTES as u32 + 1] {
        let refused = store(&cluster, &server, PutBlock { stored_bytes, ..server.put_block(&data) }, disk).await;
        assert!(matches!(refused, Err(TransportError::Refused { error: ServiceError::Invalid { .. }, .. })));
    }
    assert_eq!(stage(&cluster, &server, &data, &data, &[disk]).await, ChunkReply::Staged(Ok(())));
    let shorter = PutBlock { stored_bytes: 1, ..server.put_block(&data) };
    assert_eq!(store(&cluster, &server, shorter, disk).await.unwrap(), None);

    let (other, other_disk, _end) = add_faulty(&cluster, Some(data.clone()));
    let set_owner = |owner| {
        let mut leader = cluster.leader.0.lock();
        leader.owner = Some(owner);
        leader.epoch += 1;
    };
    set_owner(disk);
    for from in [other_disk, DiskId(999)] {
        assert_eq!(store(&cluster, &server, server.put_block(&data), from).await.unwrap(), None);
    }
    assert!(other.asked_at.lock().is_empty(), "only owners are asked");
    set_owner(other_disk);
    assert_eq!(stage(&cluster, &server, &data, &data, &[disk]).await, ChunkReply::Staged(Err(PutOutcome::NotOwner)));
    let moved = store(&cluster, &server, server.put_block(&data), other_disk).await;
    assert_eq!(moved.unwrap(), Some(PutOutcome::NotOwner));
    assert!(!has(&server, &data));
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_from_the_first_owner_are_not_stored() {
    let (cluster, server) = Cluster::with_server().await;
    let (sent, wanted) = (bytes(200_000, 1), bytes(200_000, 2));
    let (_, from, _end) = add_faulty(&cluster, Some(sent.clone()));
    assert_eq!(store(&cluster, &server, server.put_block(&wanted), from).await.unwrap(), None);
    assert_eq!(store(&cluster, &server, server.put_block(&sent), from).await.unwrap(), Some(PutOutcome::Durable));
    assert!(!has(&server, &wanted));
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_first_owner_is_given_up_and_occupies_memory_for_at_most_32_blocks() {
    let (cluster, server) = Cluster::with_server().await;
    let (faulty, from, _end) = add_faulty(&cluster, None);
    let block = server.put_block(&bytes(MAX_BLOCK_BYTES, 1));
    let begun = Instant::now();
    let stores = (0..33).map(async |_| {
        assert_eq!(store(&cluster, &server, block.clone(), from).await.unwrap(), None);
        Instant::now()
    });
    let first_end = join_all(stores).await.into_iter().min().unwrap();
    let asked_at = faulty.asked_at.lock().clone();
    assert!(asked_at[31] < first_end, "32 blocks are fetched at once");
    assert!(asked_at[32] >= begun + Duration::from_secs(1), "the next block waits until one is given up");
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_repairs_four_blocks_at_once_and_the_fifth_waits() {
    let (cluster, server) = Cluster::with_server().await;
    let (faulty, from, _end) = add_faulty(&cluster, None);
    let task = |seed| RepairTask { block: name_of(&bytes(10, seed)), disk: server.disk, sources: vec![from] };
    cluster.leader.0.lock().tasks.extend((0..5).map(task));
    cluster.wait_for("four fetches", |_| faulty.asked_at.lock().len() >= 4).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let asked_at = faulty.asked_at.lock().clone();
    let is_later = |at: &Instant| *at > asked_at[0] + Duration::from_secs(1);
    assert!(asked_at.get(4).is_none_or(is_later), "the fifth waits until a fetch is given up");
    server.server.stop().await;
}
