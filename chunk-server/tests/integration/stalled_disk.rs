//! A server with two disks, of which one hangs. All work on the other disk continues.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex};
use cairn_chunk::block_store::{DiskStore, StoreOptions};
use cairn_chunk::disk_set::DiskSet;
use cairn_net::transport::request;
use cairn_proto::ids::{DiskId, Generation, RequestId, TableEpoch};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::block_gc::DeleteReplicas;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange, GotRange, PutBlock, PutOutcome};
use cairn_proto::protocol::chunk_control::RepairTask;
use cairn_runtime::machine::Defaults;
use futures::FutureExt;
use futures::future::join_all;

use crate::support::cluster::{Cluster, Running, put_outcomes, put_request};
use crate::support::{LIMIT, bytes, name_of, open_in_memory, prepared, put, quiet};

const GOOD: DiskId = DiskId(0);
const BAD: DiskId = DiskId(1);
const READS: usize = 6;

struct Fixture {
    cluster: Cluster,
    server: Running,
    bad: FaultyDisk,
    /// A block that both disks have.
    data: Bytes,
}

impl Fixture {
    async fn start() -> Self {
        let (cluster, disks) = (Cluster::start().await, [FaultyDisk::default(), FaultyDisk::default()]);
        cluster.leader.0.lock().more_owners = vec![BAD];
        let options = StoreOptions { limits: Defaults { reads_per_disk: READS, ..quiet().limits }, ..quiet() };
        let (data, mut stores) = (bytes(1000, 0), Vec::<Arc<DiskStore>>::new());
        for disk in &disks {
            let store = open_in_memory(disk, &ForgetfulIndex::default(), options);
            assert_eq!(put(&store, &data).await, PutOutcome::Durable);
            disk.miss_cache(u64::MAX);
            stores.push(Arc::new(store));
        }
        let server = cluster.chunk_on("chunk1", |_| DiskSet::of_stores(stores)).await;
        Self { cluster, server, bad: disks[1].clone(), data }
    }

    fn get(&self, disks: &[DiskId]) -> ChunkRequest {
        let range = |disk: &DiskId| GetRange { block: name_of(&self.data), disk: *disk, offset: 0, length: 1000 };
        ChunkRequest::Get { ranges: disks.iter().map(range).collect() }
    }

    /// Sends a request that the server gives up soon.
    async fn ask_briefly(&self, message: &ChunkRequest, payload: Vec<Bytes>) -> Option<ChunkReply> {
        let (address, timeout) = (self.server.server.local_address(), Duration::from_millis(300));
        let sent =
            request(&self.cluster.mount, address, Service::Chunk, RequestId::random(), timeout, message, payload);
        sent.await.ok().map(|(reply, _)| reply)
    }

    /// Sends many requests at a time until the server responds to one, and returns that response.
    async fn flood(&self, message: &ChunkRequest, payload: &[Bytes]) -> ChunkReply {
        let begun = Instant::now();
        loop {
            let replies = join_all((0..4 * READS).map(|_| self.ask_briefly(message, payload.to_vec()))).await;
            if let Some(reply) = replies.into_iter().flatten().next() {
                return reply;
            }
            assert!(begun.elapsed() < LIMIT, "requests still wait for the stalled disk");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_a_stalled_disk_occupy_only_its_threads_and_are_then_refused() {
    let f = Fixture::start().await;
    let (before, stall) = (f.bad.begun_reads(), f.bad.stall());
    assert_eq!(f.flood(&f.get(&[BAD]), &[]).await, ChunkReply::Got(vec![GotRange::NoDisk]));
    assert_eq!(f.bad.begun_reads() - before, READS as u64, "a timeout frees no permit");
    let found = GotRange::Found { block_bytes: 1000, data_offset: 0, data_bytes: 1000, proof_bytes: 0 };
    let mixed = f.get(&[BAD, BAD, GOOD, DiskId(7), GOOD]);
    let expected = ChunkReply::Got(vec![GotRange::NoDisk, GotRange::NoDisk, found, GotRange::NoDisk, found]);
    assert_eq!(f.cluster.ask_as_chunk(&f.server, mixed.clone()).await.unwrap(), expected);
    assert_eq!(f.cluster.ask(&f.server, mixed, Vec::new()).await.unwrap(), (expected, Bytes::from(f.data.repeat(2))));
    drop(stall);
    let begun = Instant::now();
    while f.cluster.ask(&f.server, f.get(&[BAD]), Vec::new()).await.unwrap().1 != f.data {
        assert!(begun.elapsed() < LIMIT, "the disk is not used again");
    }
    assert!(f.cluster.leader.0.lock().damaged.is_empty(), "a stall is no damage");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_to_a_stalled_disk_are_refused_and_the_rest_of_their_request_is_stored() {
    let f = Fixture::start().await;
    let (_stall, data, table) = (f.bad.stall(), bytes(1000, 1), TableEpoch(1));
    let blocks = [BAD, GOOD].map(|disk| PutBlock { disk, ..f.server.put_block(&data) });
    let reply = f.flood(&put_request(table, blocks.to_vec()), &[data.clone(), data]).await;
    assert_eq!(put_outcomes(reply), [PutOutcome::NoDisk, PutOutcome::Durable]);
    let staged = ChunkRequest::StoreStaged { table, block: blocks[0].clone(), at_least: Generation(0), from: GOOD };
    let (reply, _) = f.cluster.ask(&f.server, staged, Vec::new()).await.unwrap();
    assert_eq!(reply, ChunkReply::StoredStaged(Some((PutOutcome::NoDisk, Generation(0)))));
}

#[tokio::test]
async fn abandoned_puts_keep_their_space_in_the_queue_and_leave_space_for_the_other_size() {
    fill_queue(4 << 20, 64, 100).await;
    fill_queue(256 << 10, 256, 1 << 20).await;
}

async fn fill_queue(length: usize, fitting: usize, other_length: usize) {
    let disk = FaultyDisk::default();
    let store = open_in_memory(&disk, &ForgetfulIndex::default(), quiet());
    let [filler, last, surplus] = [1, 2, 3].map(|seed| prepared(&bytes(length, seed)));
    let (other, stall) = (prepared(&bytes(other_length, 4)), disk.stall());
    for block in std::iter::repeat_n(&filler, fitting - 1).chain([&last, &surplus, &other]) {
        assert!(store.put(vec![block.clone()]).now_or_never().is_none());
    }
    drop(stall);
    assert_eq!(store.put(vec![filler]).await, [PutOutcome::Durable]);
    assert_eq!([last, surplus, other].map(|block| store.has(&block.block())), [true, false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_repairs_and_deletions_continue_beside_a_stalled_disk() {
    let f = Fixture::start().await;
    let (source, blocks) = (f.cluster.chunk("chunk2").await, Vec::from_iter((1..=8).map(|seed| bytes(1000, seed))));
    assert_eq!(f.cluster.put(&source, 2, &blocks).await, [PutOutcome::Durable; 8]);
    let stall = f.bad.stall();
    f.cluster.wait_for("a heartbeat omits the disk", |leader| leader.reported == [GOOD]).await;
    for disk in [BAD, GOOD] {
        let task = |data: &Bytes| RepairTask { block: name_of(data), disk, sources: vec![source.disk] };
        f.cluster.leader.0.lock().tasks.extend(blocks.iter().map(task));
    }
    f.cluster.wait_for("the other disk is repaired", |leader| leader.tasks.iter().all(|task| task.disk == BAD)).await;

    let collect = async |run: u64, newest: u64, deletes: Vec<DeleteReplicas>| {
        let message = ChunkRequest::Collect { run, newest: Generation(newest), floor: Generation(1), deletes };
        match f.cluster.command(&f.server, message).await.unwrap() {
            ChunkReply::Collected { run, done, space } => (run, done, space.len()),
            other => panic!("{other:?}"),
        }
    };
    let (run, ..) = collect(0, 1, Vec::new()).await;
    collect(run, 1, Vec::new()).await;
    let delete = DeleteReplicas { disk: GOOD, condemned: Generation(2), blocks: vec![name_of(&f.data)] };
    assert_eq!(collect(run, 2, vec![delete]).await, (run, vec![true], 1));
    assert!(!f.server.disks.store(GOOD).unwrap().has(&name_of(&f.data)));

    drop(stall);
    f.cluster.wait_for("the disk is back", |leader| leader.reported == [GOOD, BAD] && leader.tasks.is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_heartbeats_wait_for_a_stalled_disk_if_the_server_has_no_other() {
    let (cluster, disk, blocks) = (Cluster::start().await, FaultyDisk::default(), [bytes(1000, 1)]);
    let store = Arc::new(open_in_memory(&disk, &ForgetfulIndex::default(), quiet()));
    let server = cluster.chunk_on("chunk1", |_| DiskSet::of_stores(vec![store.clone()])).await;
    cluster.wait_for("a heartbeat", |leader| leader.reported == [server.disk]).await;
    let stall = disk.stall();
    assert!(store.put(vec![prepared(&blocks[0])]).now_or_never().is_none());
    tokio::time::sleep(Duration::from_millis(2800)).await;
    assert_eq!(cluster.leader.0.lock().reported, [server.disk], "no heartbeat lacks the disk");
    let resume = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        drop(stall);
    };
    let (outcomes, ()) = tokio::join!(cluster.put(&server, 1, &blocks), resume);
    assert_eq!(outcomes, [PutOutcome::Durable]);
}
