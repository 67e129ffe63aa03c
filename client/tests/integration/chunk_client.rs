//! The chunk client against servers that are dead, slow, full, wrong or moved: a put is durable on a
//! quorum or fails, a read gives right bytes or fails, and one bad server costs little.

mod forwarding;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::cluster::{
    ChunkClient, ChunkClientSettings, ClientError, Placed, PutTerms, SpaceAllowance, TableSource,
};
use cairn_net::transport::fake::{self, FakeTransport, Outcome};
use cairn_net::transport::{Answer, Call, TransportError};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::block_tree::{BlockTree, covering_groups, proof};
use cairn_proto::ids::{ChunkNodeId, DiskId, Generation, PoolId, RequestId, TableEpoch};
use cairn_proto::partition_table::{DiskLocation, PartitionRow, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange, GotRange, PutBlock, PutOutcome};
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Mood {
    #[default]
    Well,
    Dead,
    Silent,
    Full,
    Liar,
    Empty,
    NotOwner,
    /// Its access list refuses the client.
    Forbidding,
    /// It never responds to a request to stage a block.
    StagesNothing,
    /// Other owners need 1.2 s to get a staged block from it.
    ForwardsSlowly,
    /// It drops the blocks that are staged on it, and confirms staged blocks without storing them.
    Forgetful,
    /// It cannot reach the server with this port.
    CutOffFrom(u16),
}

/// What the servers give to new blocks.
const NEWEST: Generation = Generation(5);

/// Chunk servers 1..=4, each with the disk of its number, and the metadata group.
struct Servers {
    moods: Mutex<HashMap<u16, Mood>>,
    blocks: Mutex<HashMap<(u16, BlockId), Bytes>>,
    generations: Mutex<HashMap<(u16, BlockId), Generation>>,
    staged: Mutex<HashMap<(u16, BlockId), Bytes>>,
    /// The bandwidth of the client's link in bytes per second, if it is limited. A sender locks it while it transmits.
    link: tokio::sync::Mutex<Option<f64>>,
    /// How long a server needs to store a staged block.
    storing_time: Mutex<Duration>,
    /// The bytes of blocks that have arrived from the client.
    received: Mutex<usize>,
    damaged: Mutex<Vec<(BlockId, DiskId)>>,
    table: Mutex<Arc<PartitionTable>>,
    next_table: Mutex<Option<PartitionTable>>,
    transport: Arc<FakeTransport>,
}

fn table(epoch: u64, owners: [u32; 3]) -> PartitionTable {
    let location = |disk: u32| DiskLocation {
        node: ChunkNodeId(disk),
        name: format!("chunk{disk}"),
        address: SocketAddr::from(([127, 0, 0, 1], disk as u16)),
    };
    PartitionTable {
        epoch: TableEpoch(epoch),
        pool: PoolId::DEFAULT,
        folder_pools: Default::default(),
        replicas: 3,
        rows: vec![PartitionRow { current: owners.map(DiskId).to_vec(), next: Vec::new() }],
        disks: (1..=4).map(|disk| (DiskId(disk), location(disk))).collect::<BTreeMap<_, _>>(),
    }
}

impl Servers {
    fn new() -> Arc<Self> {
        Arc::new_cyclic(|servers: &Weak<Self>| Self {
            moods: Mutex::default(),
            blocks: Mutex::default(),
            generations: Mutex::default(),
            staged: Mutex::default(),
            link: tokio::sync::Mutex::default(),
            storing_time: Mutex::default(),
            received: Mutex::default(),
            damaged: Mutex::default(),
            table: Mutex::new(Arc::new(table(1, [1, 2, 3]))),
            next_table: Mutex::default(),
            transport: FakeTransport::new({
                let servers = servers.clone();
                move |to, call| servers.upgrade().expect("the client holds them").call(to, call)
            }),
        })
    }

    fn with_client() -> (Arc<Self>, ChunkClient) {
        let servers = Self::new();
        (servers.clone(), servers.client())
    }

    fn mood(&self, port: u16, mood: Mood) {
        self.moods.lock().insert(port, mood);
    }

    fn moods(&self, ports: &[u16], mood: Mood) {
        ports.iter().for_each(|port| self.mood(*port, mood));
    }

    fn client(self: &Arc<Self>) -> ChunkClient {
        let settings = ChunkClientSettings {
            call_timeout: Duration::from_secs(4),
            put_timeout: Duration::from_secs(1),
            get_timeout: Duration::from_secs(1),
            straggler_grace: Duration::from_millis(100),
            hedge_after: Duration::from_millis(40),
            reads_local_files: false,
            compresses: false,
            most_uploads: 8,
        };
        ChunkClient::new(self.transport.clone(), self.clone(), settings)
    }

    fn put(
        &self,
        port: u16,
        mood: Mood,
        blocks: &[PutBlock],
        at_least: &[Generation],
        payload: &Bytes,
    ) -> Vec<(PutOutcome, Generation)> {
        let mut at = 0;
        let outcome = |(put, at_least): (&PutBlock, &Generation)| {
            let bytes = payload.slice(at..at + put.stored_bytes as usize);
            at += put.stored_bytes as usize;
            assert_eq!(put.disk, DiskId(u32::from(port)));
            match mood {
                Mood::Full if !put.reserve => (PutOutcome::NoSpace, Generation(0)),
                Mood::NotOwner => (PutOutcome::NotOwner, Generation(0)),
                _ => {
                    assert_eq!(BlockHash::of(&bytes), put.block.hash);
                    self.blocks.lock().insert((port, put.block), bytes);
                    let mut generations = self.generations.lock();
                    let generation = generations.entry((port, put.block)).or_insert(NEWEST);
                    *generation = (*generation).max(*at_least);
                    (PutOutcome::Durable, *generation)
                }
            }
        };
        blocks.iter().zip(at_least).map(outcome).collect()
    }

    fn get(&self, port: u16, mood: Mood, range: &GetRange) -> (GotRange, Vec<u8>) {
        let block = self.blocks.lock().get(&(port, range.block)).cloned().filter(|_| mood != Mood::Empty);
        let Some(block) = block else { return (GotRange::Missing, Vec::new()) };
        let block_bytes = block.len() as u32;
        let groups = covering_groups(block_bytes, range.offset, range.length).unwrap();
        let mut data = block[groups.start as usize..groups.end as usize].to_vec();
        let proof = proof(&BlockTree::of(&block).groups, block_bytes, &groups);
        if mood == Mood::Liar {
            data[0] ^= 1;
        }
        let found = GotRange::Found {
            block_bytes,
            data_offset: groups.start,
            data_bytes: data.len() as u32,
            proof_bytes: proof.len() as u32,
        };
        data.extend(proof);
        (found, data)
    }

    /// Gives every owner `count` blocks of `bytes` bytes.
    fn fill(&self, count: u8, bytes: usize) -> Vec<(BlockId, Bytes)> {
        let blocks = Vec::from_iter((0..count).map(|seed| block(bytes, seed)));
        for (id, bytes) in &blocks {
            self.blocks.lock().extend((1..=3).map(|port| ((port, *id), bytes.clone())));
        }
        blocks
    }

    fn answer(&self, port: u16, mood: Mood, message: ChunkRequest, payload: Bytes) -> (ChunkReply, Bytes) {
        match message {
            ChunkRequest::Put { blocks, at_least, .. } => {
                (ChunkReply::Put(self.put(port, mood, &blocks, &at_least, &payload)), Bytes::new())
            }
            ChunkRequest::Stage { block, .. } => {
                if mood != Mood::Forgetful {
                    self.staged.lock().insert((port, block.block), payload);
                }
                (ChunkReply::Staged(Ok(())), Bytes::new())
            }
            ChunkRequest::StoreStaged { .. } if mood == Mood::Forgetful => {
                (ChunkReply::StoredStaged(Some((PutOutcome::Durable, NEWEST))), Bytes::new())
            }
            ChunkRequest::StoreStaged { block, at_least, from, .. } => {
                let bytes = self.staged.lock().get(&(from.0 as u16, block.block)).cloned();
                let bytes = bytes.filter(|_| mood != Mood::CutOffFrom(from.0 as u16));
                let stored = bytes.map(|bytes| self.put(port, mood, &[block], &[at_least], &bytes)[0]);
                (ChunkReply::StoredStaged(stored), Bytes::new())
            }
            ChunkRequest::Held { blocks, .. } => {
                let held = |(block, at_least): &(BlockId, Generation)| {
                    let mut generations = self.generations.lock();
                    let generation = generations.get_mut(&(port, *block))?;
                    *generation = (*generation).max(*at_least);
                    Some(*generation)
                };
                (ChunkReply::Held(blocks.iter().map(held).collect()), Bytes::new())
            }
            ChunkRequest::Get { ranges } => {
                let (got, parts): (Vec<_>, Vec<_>) = ranges.iter().map(|range| self.get(port, mood, range)).unzip();
                (ChunkReply::Got(got), parts.concat().into())
            }
            other => panic!("{other:?}"),
        }
    }

    /// Waits while a payload crosses the client's link. Concurrent payloads share the link evenly.
    async fn transmit(&self, to: SocketAddr, payload: &[u8]) {
        // At 50 MB/s a slice takes 5 ms, so the timer's resolution of 1 ms does not distort the rate.
        for slice in payload.chunks(250_000) {
            let link = self.link.lock().await;
            let Some(rate) = *link else { return };
            let time = Duration::from_micros((slice.len() as f64 * 1e6 / rate) as u64);
            tokio::time::sleep(time).await;
            self.transport.moving.note(to, time);
        }
    }

    async fn call(self: Arc<Self>, to: SocketAddr, call: Call) -> Outcome {
        let port = to.port();
        tokio::time::sleep(Duration::from_millis(2)).await;
        let (message, payload): (ChunkRequest, Bytes) = (fake::message(&call), call.payload.concat().into());
        self.transmit(to, &payload).await;
        if let ChunkRequest::StoreStaged { from, .. } = &message {
            let (first, storing) = (from.0 as u16, *self.storing_time.lock());
            let is_slow = first != port && self.moods.lock().get(&first) == Some(&Mood::ForwardsSlowly);
            tokio::time::sleep(if is_slow { Duration::from_millis(1200) } else { storing }).await;
        }
        let mood = self.moods.lock().get(&port).copied().unwrap_or_default();
        match mood {
            Mood::Dead => return Err(fake::unreachable(to)),
            Mood::Silent => {
                tokio::time::sleep(call.timeout).await;
                return Err(fake::no_answer(to));
            }
            Mood::StagesNothing if matches!(message, ChunkRequest::Stage { .. }) => std::future::pending().await,
            Mood::Forbidding => {
                let error = ServiceError::Forbidden { reason: "no grant".into() };
                return Err(TransportError::Refused { address: to, error });
            }
            _ => {}
        }
        *self.received.lock() += payload.len();
        let (reply, payload) = self.answer(port, mood, message, payload);
        Ok(Answer::with_payload(&reply, vec![payload]).unwrap())
    }
}

#[async_trait]
impl TableSource for Servers {
    fn table(&self) -> Arc<PartitionTable> {
        self.table.lock().clone()
    }

    async fn refresh(&self, _: TableEpoch) -> Result<Arc<PartitionTable>, ClientError> {
        if let Some(next) = self.next_table.lock().take() {
            *self.table.lock() = Arc::new(next);
        }
        Ok(self.table())
    }

    async fn report_damage(&self, damaged: Vec<(BlockId, DiskId)>) -> Result<(), ClientError> {
        self.damaged.lock().extend(damaged);
        Ok(())
    }
}

fn block(bytes: usize, seed: u8) -> (BlockId, Bytes) {
    let bytes: Bytes = (0..bytes).map(|n| (n as u8).wrapping_mul(7) ^ seed ^ (n >> 10) as u8).collect();
    (BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&bytes) }, bytes)
}

/// Puts a block on the usual terms.
#[boxed]
async fn store(client: &ChunkClient, block: BlockId, bytes: Bytes) -> Result<Placed, ClientError> {
    client.put(RequestId::random(), block, bytes, PutTerms::default(), SpaceAllowance::Free).await
}

/// Puts a block, and returns the disks that lack it.
async fn missed(client: &ChunkClient, block: BlockId, bytes: Bytes) -> Result<Vec<DiskId>, ClientError> {
    store(client, block, bytes).await.map(|placed| placed.missed)
}

#[tokio::test(start_paused = true)]
async fn a_refusal_by_most_owners_ends_a_call_at_once_and_a_refusal_by_one_does_not() {
    let servers = Servers::new();
    let (client, (id, bytes)) = (servers.client(), block(1000, 1));
    let put = || store(&client, id, bytes.clone());
    let read = || client.read(RequestId::random(), id, 1000, 0, 1000);
    servers.mood(1, Mood::Forbidding);
    assert_eq!(put().await.map(|placed| placed.missed), Ok(vec![DiskId(1)]));
    assert_eq!(read().await.unwrap().bytes, bytes);

    servers.moods(&[2, 3], Mood::Dead);
    for error in [put().await.unwrap_err(), read().await.unwrap_err()] {
        assert!(matches!(error, ClientError::TimedOut { .. }), "{error}");
    }

    servers.mood(2, Mood::Forbidding);
    let begun = Instant::now();
    for error in [put().await.unwrap_err(), read().await.unwrap_err()] {
        assert!(matches!(&error, ClientError::Refused { reason } if reason.contains("no grant")), "{error}");
    }
    assert!(begun.elapsed() < Duration::from_millis(500), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_costs_one_grace_and_is_named() {
    let (servers, client) = Servers::with_client();
    servers.mood(2, Mood::Silent);
    let (id, bytes) = block(100_000, 1);
    let begun = Instant::now();
    assert_eq!(missed(&client, id, bytes).await, Ok(vec![DiskId(2)]));
    assert!(begun.elapsed() < Duration::from_millis(700), "{:?}", begun.elapsed());
    let begun = Instant::now();
    for seed in 2..7 {
        let (id, bytes) = block(1000, seed);
        assert_eq!(missed(&client, id, bytes).await, Ok(vec![DiskId(2)]));
    }
    assert!(begun.elapsed() < Duration::from_millis(90), "known to be silent: {:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_put_waits_until_there_is_one_or_the_time_is_over() {
    let (servers, client) = Servers::with_client();
    servers.moods(&[1, 2], Mood::Dead);
    let (id, bytes) = block(5000, 1);
    let put = cairn_runtime::task::spawn({
        let (client, bytes) = (client.clone(), bytes.clone());
        async move { store(&client, id, bytes).await }
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!put.is_finished(), "one of three is no quorum");
    servers.mood(2, Mood::Well);
    assert_eq!(put.await.unwrap().map(|placed| placed.missed), Ok(vec![DiskId(1)]));
    servers.mood(2, Mood::Dead);
    let (id, bytes) = block(5000, 2);
    let begun = Instant::now();
    let failed = store(&client, id, bytes).await;
    assert!(matches!(failed, Err(ClientError::TimedOut { .. })), "{failed:?}");
    assert!(begun.elapsed() < Duration::from_secs(6), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn two_full_disks_of_three_are_no_space() {
    let (servers, client) = Servers::with_client();
    servers.mood(1, Mood::Full);
    let (id, bytes) = block(5000, 1);
    assert_eq!(missed(&client, id, bytes).await, Ok(vec![DiskId(1)]));
    servers.mood(3, Mood::Full);
    let (id, bytes) = block(5000, 2);
    let full = store(&client, id, bytes).await;
    assert!(matches!(full, Err(ClientError::NoSpace { .. })), "{full:?}");
    let (id, bytes) = block(5000, 2);
    let acknowledged = client.put(RequestId::random(), id, bytes, PutTerms::default(), SpaceAllowance::Reserve).await;
    assert_eq!(acknowledged.map(|placed| placed.missed), Ok(vec![]), "the reserve is for what a program was told");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_and_a_dead_server_are_no_space_soon() {
    let servers = Servers::new();
    servers.mood(1, Mood::Full);
    servers.mood(2, Mood::Dead);
    let (id, bytes) = block(5000, 1);
    let begun = Instant::now();
    let full = store(&servers.client(), id, bytes).await;
    assert!(matches!(full, Err(ClientError::NoSpace { .. })), "{full:?}");
    let took = begun.elapsed();
    assert!((1900..3500).contains(&took.as_millis()), "a server that is back soon costs no error: {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_moved_partition_is_found_in_the_next_table() {
    let servers = Servers::new();
    servers.moods(&[1, 2], Mood::NotOwner);
    *servers.next_table.lock() = Some(table(2, [3, 4, 1]));
    let (id, bytes) = block(5000, 1);
    assert_eq!(missed(&servers.client(), id, bytes).await, Ok(vec![DiskId(1)]));
    assert!(servers.blocks.lock().contains_key(&(4, id)));
}

#[tokio::test(start_paused = true)]
async fn after_a_refused_commit_a_newer_table_is_used() {
    let servers = Servers::new();
    *servers.next_table.lock() = Some(table(2, [3, 4, 1]));
    let (client, (id, bytes)) = (servers.client(), block(5000, 1));
    let placed = store(&client, id, bytes.clone()).await.unwrap();
    assert_eq!(placed.table, TableEpoch(1));
    let terms = PutTerms { newer_than: Some(placed.table), ..PutTerms::default() };
    let placed = client.put(RequestId::random(), id, bytes, terms, SpaceAllowance::Free).await.unwrap();
    assert_eq!(placed.table, TableEpoch(2));
    assert!(servers.blocks.lock().contains_key(&(4, id)));
}

#[tokio::test(start_paused = true)]
async fn equal_data_is_not_sent_again() {
    let servers = Servers::new();
    let (id, bytes) = block(100_000, 1);
    let put = async |client: ChunkClient| store(&client, id, bytes.clone()).await.unwrap();
    put(servers.client()).await;
    assert_eq!(*servers.received.lock(), 300_000);
    servers.generations.lock().insert((2, id), Generation(3));
    let placed = put(servers.client()).await;
    assert_eq!((placed.missed, placed.generation), (vec![], Generation(3)), "as old as the oldest that counts");
    assert_eq!(*servers.received.lock(), 300_000);
    servers.blocks.lock().remove(&(3, id));
    servers.generations.lock().remove(&(3, id));
    assert_eq!(put(servers.client()).await.missed, []);
    assert!(servers.blocks.lock().contains_key(&(3, id)), "whoever lacks it gets it");
}

#[tokio::test(start_paused = true)]
async fn after_a_refused_commit_replicas_are_newer() {
    let servers = Servers::new();
    let (client, (id, bytes)) = (servers.client(), block(5000, 1));
    let first = store(&client, id, bytes.clone()).await.unwrap();
    assert_eq!(first.generation, NEWEST);
    servers.generations.lock().remove(&(1, id));
    let terms = PutTerms { at_least: Generation(9), ..PutTerms::default() };
    let again = client.put(RequestId::random(), id, bytes, terms, SpaceAllowance::Free).await.unwrap();
    assert_eq!((again.missed, again.generation), (vec![], Generation(9)));
    assert_eq!(*servers.received.lock(), 20_000, "bytes go only where they are gone");
}

#[tokio::test(start_paused = true)]
async fn during_a_move_both_rows_need_a_quorum() {
    let servers = Servers::new();
    let mut moving = table(1, [1, 2, 3]);
    moving.rows[0].next = vec![DiskId(4)];
    *servers.table.lock() = Arc::new(moving);
    servers.mood(4, Mood::Dead);
    let (id, bytes) = block(5000, 1);
    let failed = store(&servers.client(), id, bytes.clone()).await;
    assert!(matches!(failed, Err(ClientError::TimedOut { .. })), "{failed:?}");
    servers.mood(4, Mood::Well);
    assert_eq!(missed(&servers.client(), id, bytes).await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn small_blocks_share_requests() {
    let (servers, client) = Servers::with_client();
    let puts: Vec<_> = (0..300_usize)
        .map(|n| {
            let client = client.clone();
            cairn_runtime::task::spawn(async move {
                let (id, bytes) = block(100 + n, n as u8);
                store(&client, id, bytes).await
            })
        })
        .collect();
    for put in puts {
        assert_eq!(put.await.unwrap().map(|placed| placed.missed), Ok(Vec::new()));
    }
    let requests = servers.transport.sent().len();
    assert!(requests < 300, "{requests} requests for 300 blocks on three servers");
}

#[tokio::test(start_paused = true)]
async fn wrong_and_missing_replicas_are_read_around_and_reported() {
    let (servers, client) = Servers::with_client();
    let (id, bytes) = block(200_000, 9);
    store(&client, id, bytes.clone()).await.unwrap();
    servers.mood(1, Mood::Liar);
    servers.mood(2, Mood::Empty);
    for (offset, length) in [(0, 200_000), (20_000, 1), (199_999, 1), (16_384, 16_384)] {
        for _ in 0..6 {
            let range = client.read(RequestId::random(), id, 200_000, offset, length).await.unwrap();
            assert!(range.offset <= offset);
            let from = range.offset as usize;
            assert_eq!(range.bytes, bytes[from..from + range.bytes.len()]);
            assert!(range.offset as usize + range.bytes.len() >= (offset + length) as usize);
        }
    }
    let mut damaged = servers.damaged.lock().clone();
    damaged.sort_by_key(|(_, disk)| *disk);
    assert_eq!(damaged, [(id, DiskId(1)), (id, DiskId(2))], "each once");
    servers.mood(3, Mood::Liar);
    let failed = client.read(RequestId::random(), id, 200_000, 0, 10).await;
    assert!(matches!(failed, Err(ClientError::NoReplica { .. })), "{failed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_block_of_another_length_than_its_extent_says_is_refused() {
    let (_servers, client) = Servers::with_client();
    let (id, bytes) = block(50_000, 9);
    store(&client, id, bytes).await.unwrap();
    let failed = client.read(RequestId::random(), id, 60_000, 0, 60_000).await;
    assert!(failed.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_slow_read_is_hedged_and_a_dead_server_is_remembered() {
    let (servers, client) = Servers::with_client();
    let (id, bytes) = block(50_000, 3);
    store(&client, id, bytes).await.unwrap();
    servers.mood(1, Mood::Silent);
    let begun = Instant::now();
    for _ in 0..20 {
        client.read(RequestId::random(), id, 50_000, 100, 100).await.unwrap();
    }
    assert!(begun.elapsed() < Duration::from_millis(500), "20 reads took {:?}", begun.elapsed());
    servers.moods(&[1, 2], Mood::Dead);
    let asked = servers.transport.sent().len();
    for _ in 0..20 {
        client.read(RequestId::random(), id, 50_000, 100, 100).await.unwrap();
    }
    let asked = servers.transport.sent().len() - asked;
    assert!(asked <= 24, "{asked} requests for 20 reads: the dead are asked again and again");
}

/// Reads the first `length` bytes of all blocks at once, and returns how long that took.
#[boxed]
async fn read_together(client: &ChunkClient, blocks: &[(BlockId, Bytes)], length: usize) -> Duration {
    let begun = Instant::now();
    let mut reads = tokio::task::JoinSet::new();
    for (id, bytes) in blocks.iter().cloned() {
        let client = client.clone();
        reads.spawn(async move {
            let range = client.read(RequestId::random(), id, bytes.len() as u32, 0, length as u32).await.unwrap();
            assert!(range.bytes[..length] == bytes[..length]);
        });
    }
    reads.join_all().await;
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn small_reads_that_are_issued_together_share_requests_without_waiting() {
    let cases: [(u8, usize, &[usize]); 5] = [
        (3, 100, &[1, 1, 1]),
        (19, 100, &[1, 1, 1, 16]),
        (20, 100, &[1, 1, 1, 16, 1]),
        (5, 128 << 10, &[1, 1, 1, 2]),
        (5, (128 << 10) + 1, &[1; 5]),
    ];
    for (count, length, expected) in cases {
        let (servers, client) = Servers::with_client();
        let mut one_owner = table(1, [1, 2, 3]);
        one_owner.rows[0].current.truncate(1);
        *servers.table.lock() = Arc::new(one_owner);
        let took = read_together(&client, &servers.fill(count, 150_000), length).await;
        assert_eq!(took, Duration::from_millis(2), "one round trip");
        let ranges = |sent: &fake::Sent| match fake::message(&sent.call) {
            ChunkRequest::Get { ranges } => ranges.len(),
            other => panic!("{other:?}"),
        };
        assert_eq!(Vec::from_iter(servers.transport.sent().iter().map(ranges)), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_range_does_not_affect_the_others_of_its_request() {
    let (servers, client) = Servers::with_client();
    let blocks = servers.fill(30, 40_000);
    let (missing, corrupt) = (blocks[15].0, blocks[20].0);
    for port in [1, 2] {
        servers.blocks.lock().remove(&(port, missing));
        servers.blocks.lock().insert((port, corrupt), vec![0; 40_000].into());
    }
    // The third server is asked last after it has failed once.
    servers.mood(3, Mood::Dead);
    read_together(&client, &blocks[..3], 100).await;
    servers.mood(3, Mood::Well);
    read_together(&client, &blocks, 100).await;
    let mut expected = [missing, corrupt].map(|id| [(id, DiskId(1)), (id, DiskId(2))]).concat();
    expected.sort();
    servers.damaged.lock().sort();
    assert_eq!(*servers.damaged.lock(), expected);
}

#[tokio::test(start_paused = true)]
async fn every_read_of_a_shared_request_fails_over_and_is_hedged() {
    for (mood, limit_ms) in [(Mood::Dead, 10), (Mood::Silent, 50)] {
        let (servers, client) = Servers::with_client();
        servers.mood(1, mood);
        let took = read_together(&client, &servers.fill(60, 5000), 5000).await;
        assert!(took < Duration::from_millis(limit_ms), "{mood:?}: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_still_bad_after_a_minute_is_reported_again() {
    let (servers, client) = Servers::with_client();
    let (id, _) = servers.fill(1, 5000)[0];
    servers.moods(&[1, 2, 3], Mood::Liar);
    for (pause_s, reports) in [(0, 3), (59, 3), (1, 6)] {
        tokio::time::sleep(Duration::from_secs(pause_s)).await;
        client.read(RequestId::random(), id, 5000, 0, 5000).await.unwrap_err();
        assert_eq!(servers.damaged.lock().len(), reports);
    }
}
