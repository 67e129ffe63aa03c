//! The server over real QUIC, with a metadata leader of the test's own: it registers, keeps and gives
//! blocks, refuses what it does not own, reports damage and repairs it from another server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, Running, put_outcomes, put_request};
use crate::support::{LIMIT, bytes, name_of, quiet};
use bytes::Bytes;
use cairn_chunk::block_store::Progress;
use cairn_chunk::disk_set::DiskSet;
use cairn_chunk::identity::DataDirectory;
use cairn_chunk::reopening;
use cairn_net::transport::TransportError;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::verify;
use cairn_proto::ids::{DiskId, Generation, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange, GotRange, PutBlock, PutOutcome};
use cairn_proto::protocol::chunk_control::RepairTask;

/// Rot in the payload of a record, in the file itself.
fn rot(cluster: &Cluster, server: &str, data: &Bytes) {
    let segment = cluster.path(server).join("disk1/segments/0000000000000001.segment");
    let mut content = std::fs::read(&segment).unwrap();
    let at = content.windows(64).position(|window| window == &data[..64]).expect("the block is in the segment");
    content[at + 30] ^= 4;
    std::fs::write(&segment, content).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_are_put_read_looked_up_and_listed() {
    let (cluster, server) = Cluster::with_server().await;
    let blocks: Vec<Bytes> = [1, 5000, 16 << 10, 300_000, 4 << 20].map(|length| bytes(length, length as u64)).into();
    assert_eq!(cluster.put(&server, 1, &blocks).await, [PutOutcome::Durable; 5]);
    for data in &blocks {
        let size = data.len() as u32;
        for (offset, length) in [(0, u32::MAX), (size / 2, 1), (size - 1, 1)] {
            let (got, payload) = cluster.get(&server, name_of(data), offset, length).await;
            let GotRange::Found { block_bytes, data_offset, data_bytes, proof_bytes } = got else { panic!("{got:?}") };
            let (groups, proof) = payload.split_at(data_bytes as usize);
            assert_eq!((block_bytes, proof.len()), (size, proof_bytes as usize));
            verify(&name_of(data).hash, size, data_offset, groups, proof).unwrap();
            assert_eq!(groups, &data[data_offset as usize..(data_offset + data_bytes) as usize]);
            assert!(data_offset <= offset && data_bytes <= size);
        }
    }
    let unknown = name_of(b"unknown");
    assert_eq!(cluster.get(&server, unknown, 0, 1).await.0, GotRange::Missing);

    let asked = [name_of(&blocks[0]), unknown].map(|block| (block, Generation(0))).into();
    let held = ChunkRequest::Held { table: TableEpoch(1), disk: server.disk, blocks: asked };
    assert_eq!(
        cluster.ask(&server, held, Vec::new()).await.unwrap().0,
        ChunkReply::Held(vec![Some(Generation(1)), None])
    );
    let mut expected: Vec<BlockId> = blocks.iter().map(|data| name_of(data)).collect();
    expected.sort();
    let list = ChunkRequest::Inventory { disk: server.disk, after: None, limit: 100 };
    let told = cluster.ask(&server, list.clone(), Vec::new()).await;
    let is_refused = matches!(&told, Err(TransportError::Refused { error: ServiceError::Forbidden { .. }, .. }));
    assert!(is_refused, "a mount is told no names: {told:?}");
    let Ok(ChunkReply::Inventory { blocks, end: true }) = cluster.command(&server, list).await else { panic!() };
    assert_eq!(Vec::from_iter(blocks.iter().map(|held| held.block)), expected);
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_requests_are_refused() {
    let (cluster, server) = Cluster::with_server().await;
    let data = bytes(5000, 1);
    let misnamed = PutBlock { block: name_of(b"something else"), ..server.put_block(&data) };
    let block = |stored_bytes| PutBlock { logical_bytes: stored_bytes, stored_bytes, ..misnamed.clone() };
    let put = |blocks| put_request(TableEpoch(0), blocks);
    let (reply, _) = cluster.ask(&server, put(vec![block(5000)]), vec![data.clone()]).await.unwrap();
    assert_eq!(put_outcomes(reply), [PutOutcome::HashMismatch]);
    let elsewhere = PutBlock { disk: DiskId(77), ..block(5000) };
    let (reply, _) = cluster.ask(&server, put(vec![elsewhere]), vec![data.clone()]).await.unwrap();
    assert_eq!(put_outcomes(reply), [PutOutcome::NoDisk]);
    for stored in [0, 4999, 5001, u32::MAX] {
        let answer = cluster.ask(&server, put(vec![block(stored)]), vec![data.clone()]).await;
        let refused = matches!(&answer, Err(TransportError::Refused { error: ServiceError::Invalid { .. }, .. }));
        assert!(refused, "{stored}: {answer:?}");
    }
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_the_newest_table_gives_to_others_is_refused() {
    let (cluster, server) = Cluster::with_server().await;
    let (first, second) = (bytes(100, 1), bytes(100, 2));
    assert_eq!(cluster.put(&server, 1, std::slice::from_ref(&first)).await, [PutOutcome::Durable]);
    // A newer table than the server knows: it fetches that one first.
    let epoch = {
        let mut state = cluster.leader.0.lock();
        state.refuses_reports = true;
        state.owner = Some(DiskId(999));
        state.epoch += 10;
        state.epoch
    };
    assert_eq!(cluster.put(&server, epoch, std::slice::from_ref(&second)).await, [PutOutcome::NotOwner]);
    let requests = cluster.leader.0.lock().table_requests;
    assert_eq!(cluster.put(&server, epoch - 1, std::slice::from_ref(&second)).await, [PutOutcome::NotOwner]);
    assert_eq!(cluster.leader.0.lock().table_requests, requests, "it has the table now");
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_reported_and_repaired_from_another_server() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.chunk("chunk1").await, cluster.chunk("chunk2").await);
    let (rotten, missed) = (bytes(50_000, 1), bytes(5000, 2));
    cluster.put(&one, 0, std::slice::from_ref(&rotten)).await;
    cluster.put(&two, 0, &[rotten.clone(), missed.clone()]).await;
    cluster.leader.0.lock().refuses_reports = true;
    rot(&cluster, "chunk1", &rotten);
    let ranges = vec![GetRange { block: name_of(&rotten), disk: one.disk, offset: 0, length: u32::MAX }];
    let reply = cluster.ask_as_chunk(&one, ChunkRequest::Get { ranges }).await.unwrap();
    assert_eq!(reply, ChunkReply::Got(vec![GotRange::Damaged]), "another server never receives corrupt data");
    assert_eq!(cluster.get(&one, name_of(&rotten), 0, u32::MAX).await.0, GotRange::Damaged, "the damage is known");
    // Heartbeats are lost for a while; what they reported is not.
    // The first of these may have been on its way before the damage was found.
    let refused = cluster.leader.0.lock().refused_reports;
    cluster.wait_for("two reports are refused", |state| state.refused_reports >= refused + 2).await;
    assert!(cluster.leader.0.lock().damaged.is_empty());
    cluster.leader.0.lock().refuses_reports = false;
    let damaged = (name_of(&rotten), one.disk);
    cluster.wait_for("damage is reported", |state| state.damaged.contains(&damaged)).await;
    assert_eq!(one.disks.slots()[0].report().damaged_blocks, 1);

    let task = |data: &Bytes| RepairTask { block: name_of(data), disk: one.disk, sources: vec![one.disk, two.disk] };
    cluster.leader.0.lock().tasks = vec![task(&rotten), task(&missed)];
    let done = [(name_of(&rotten), one.disk), (name_of(&missed), one.disk)];
    cluster.wait_for("both are repaired", |state| done.iter().all(|done| state.repaired.contains(done))).await;
    for data in [&rotten, &missed] {
        let (got, payload) = cluster.get(&one, name_of(data), 0, u32::MAX).await;
        assert!(matches!(got, GotRange::Found { .. }), "{got:?}");
        assert_eq!(payload, data);
    }
    assert_eq!(one.disks.slots()[0].report().damaged_blocks, 0);
    one.server.stop().await;
    two.server.stop().await;
}

/// The leader turns a client's report into a repair task.
#[tokio::test(flavor = "multi_thread")]
async fn a_report_leads_to_a_check_and_only_a_true_report_to_a_repair() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.chunk("chunk1").await, cluster.chunk("chunk2").await);
    let (rotten, intact) = (bytes(50_000, 1), bytes(50_000, 2));
    cluster.put(&one, 0, &[rotten.clone(), intact.clone()]).await;
    rot(&cluster, "chunk1", &rotten);
    let (got, payload) = cluster.get(&one, name_of(&rotten), 0, u32::MAX).await;
    assert!(matches!(got, GotRange::Found { .. }), "the server does not hash for a client: {got:?}");
    assert!(verify(&name_of(&rotten).hash, 50_000, 0, &payload, &[]).is_err());

    // No other server has either block yet.
    let store = one.disks.store(one.disk).unwrap();
    let before = store.usage();
    let task = |data: &Bytes| RepairTask { block: name_of(data), disk: one.disk, sources: vec![two.disk] };
    let (bad, good) = ((name_of(&rotten), one.disk), (name_of(&intact), one.disk));
    cluster.leader.0.lock().tasks = vec![task(&rotten), task(&intact)];
    cluster.wait_for("both are checked", |state| state.damaged.contains(&bad) && state.repaired.contains(&good)).await;
    assert!(!cluster.leader.0.lock().damaged.contains(&good));
    assert_eq!((store.report().damaged_blocks, store.usage()), (1, before), "nothing was written or deleted");
    assert_eq!(cluster.get(&one, name_of(&rotten), 0, 1).await.0, GotRange::Damaged);

    cluster.put(&two, 0, std::slice::from_ref(&rotten)).await;
    cluster.wait_for("the repair", |state| state.repaired.contains(&bad)).await;
    for data in [&rotten, &intact] {
        assert_eq!(cluster.get(&one, name_of(data), 0, u32::MAX).await.1, data);
    }
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ranges_of_one_request_have_their_own_outcomes_up_to_the_size_of_a_response() {
    let (cluster, server) = Cluster::with_server().await;
    let (small, large) = (bytes(5000, 1), bytes(4 << 20, 2));
    cluster.put(&server, 0, &[small.clone(), large.clone()]).await;
    let range = |data: &[u8], disk| GetRange { block: name_of(data), disk, offset: 0, length: data.len() as u32 };
    let get = |ranges| cluster.ask(&server, ChunkRequest::Get { ranges }, Vec::new());
    let found = |bytes| GotRange::Found { block_bytes: bytes, data_offset: 0, data_bytes: bytes, proof_bytes: 0 };
    let (disk, whole) = (server.disk, range(&large, server.disk));
    let ranges = vec![range(&small, DiskId(77)), whole.clone(), range(b"unknown", disk), range(&small, disk)];
    let (reply, payload) = get(ranges).await.unwrap();
    assert_eq!(reply, ChunkReply::Got(vec![GotRange::NoDisk, found(4 << 20), GotRange::Missing, found(5000)]));
    assert!(payload == [&large[..], &small[..]].concat());
    assert_eq!(get(vec![whole.clone(); 4]).await.unwrap().1.len(), 16 << 20);
    let refused = get(vec![whole; 5]).await.map(|(reply, _)| reply);
    assert!(matches!(refused, Err(TransportError::Refused { error: ServiceError::Invalid { .. }, .. })), "{refused:?}");
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_opened_late_is_there_for_nobody_until_then() {
    let cluster = Cluster::start().await;
    let data = bytes(5000, 1);
    let server = cluster.chunk("chunk1").await;
    cluster.put(&server, 0, std::slice::from_ref(&data)).await;
    cluster.wait_for("a report", |state| state.reported == [server.disk]).await;
    let Running { server, disks, _data: data_directory, .. } = server;
    server.stop().await;
    until_free(disks, data_directory).await;

    let mut found = Vec::new();
    let closed = |disks| {
        let (set, states) = DiskSet::unopened(disks, quiet());
        found = states;
        set
    };
    let server = cluster.chunk_on("chunk1", closed).await;
    assert!(server.disks.slots()[0].is_opening() && server.disks.slots()[0].report().capacity_bytes > 0);
    cluster.wait_for("a report without the disk", |state| state.reported.is_empty()).await;
    assert_eq!(cluster.get(&server, name_of(&data), 0, 1).await.0, GotRange::NoDisk);
    let disks = server.disks.clone();
    tokio::task::spawn_blocking(move || disks.open_all(found, quiet(), &Progress::default())).await.unwrap();
    assert!(matches!(cluster.get(&server, name_of(&data), 0, 1).await.0, GotRange::Found { .. }));
    cluster.wait_for("a report with the disk", |state| state.reported == [server.disk]).await;
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_fails_for_a_moment_is_opened_again() {
    let cluster = Cluster::start().await;
    let (data, more) = (bytes(5000, 1), bytes(5000, 2));
    let server = cluster.chunk("chunk1").await;
    cluster.put(&server, 0, std::slice::from_ref(&data)).await;
    cluster.wait_for("a first report", |state| state.reported == [server.disk]).await;
    let (index, away) = (cluster.path("chunk1").join("disk1/index"), cluster.path("chunk1").join("away"));
    std::fs::rename(&index, &away).unwrap();
    let slot = &server.disks.slots()[0];
    slot.store().unwrap().held(&[(name_of(&data), Generation(7))]);
    assert!(slot.report().failure.is_some() && slot.can_return());
    assert_eq!(cluster.put(&server, 0, std::slice::from_ref(&more)).await, [PutOutcome::NoDisk]);
    std::fs::rename(&away, &index).unwrap();
    // It notices the failure, and continues only when the leader has had a report.
    let mut reopening = Box::pin(reopening::run(server.disks.clone(), quiet()));
    assert!(futures::poll!(&mut reopening).is_pending());
    cluster.wait_for("a report without the disk: no failure", |state| state.reported.is_empty()).await;
    let reopening = cairn_runtime::task::spawn(reopening);
    cluster.wait_for("a report with the disk", |state| state.reported == [server.disk]).await;
    assert_eq!(slot.report().failure, None);
    assert_eq!(cluster.put(&server, 0, std::slice::from_ref(&more)).await, [PutOutcome::Durable]);
    for data in [&data, &more] {
        assert!(matches!(cluster.get(&server, name_of(data), 0, 1).await.0, GotRange::Found { .. }));
    }
    reopening.abort();
    server.server.stop().await;
}

/// The lock and the index are free when the last user of the disks is gone.
async fn until_free(mut disks: Arc<DiskSet>, data: DataDirectory) {
    let began = Instant::now();
    drop(data);
    while let Err(shared) = Arc::try_unwrap(disks).map(drop) {
        disks = shared;
        assert!(began.elapsed() < LIMIT, "somebody keeps the disks");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_server_keeps_its_numbers_and_blocks() {
    let cluster = Cluster::start().await;
    let _other = cluster.chunk("chunk0").await;
    let server = cluster.chunk("chunk1").await;
    let data = bytes(5000, 1);
    cluster.put(&server, 0, std::slice::from_ref(&data)).await;
    let disk = server.disk;
    server.server.stop().await;
    until_free(server.disks, server._data).await;
    let server = cluster.chunk("chunk1").await;
    assert_eq!(server.disk, disk);
    assert!(matches!(cluster.get(&server, name_of(&data), 0, 1).await.0, GotRange::Found { .. }));
    server.server.stop().await;
}

/// A copy of the server has registered while the leader could not hear the first one: that one must not go on as
/// if nothing had happened. The leader decides who stays.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_looked_for_elsewhere_registers_again() {
    let (cluster, server) = Cluster::with_server().await;
    let address = server.server.local_address();
    let elsewhere = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    {
        let mut state = cluster.leader.0.lock();
        state.servers[0].2 = elsewhere.local_addr().unwrap();
        state.epoch += 1;
    }
    cluster.wait_for("it registers again", |state| state.servers[0].2 == address).await;
    server.server.stop().await;
}
