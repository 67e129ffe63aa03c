//! Roles and grants at a chunk server, over QUIC and at its local sockets.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_net::identity::{AccessList, Gate};
use cairn_net::short_circuit::LocalBlocks;
use cairn_net::transport::fake::{self, FakeTransport, Outcome};
use cairn_net::transport::local::LocalTransport;
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::{Call, Transport, TransportError, request};
use cairn_proto::codec;
use cairn_proto::ids::{Generation, InodeId, PoolId, RequestId, TableEpoch};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange, LocalConnection};
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::protocol::{Role, Service, ServiceError};
use futures::future::join_all;
use parking_lot::Mutex;

use crate::support::cluster::{Cluster, Running, put_request, send};
use crate::support::{LIMIT, bytes, name_of};

const FOLDER: Grant = Grant { folder: InodeId(77), ..Grant::ALL };
const USERS: Grant = Grant { users: (1, u32::MAX), ..Grant::ALL };
const READ_ONLY: Grant = Grant { read_only: true, ..Grant::ALL };

fn install(gate: &Gate, entries: Vec<AccessEntry>) {
    gate.install(Arc::new(AccessList::new(1, RecordPolicy::Required, entries)));
}

/// The mount with the name `all` has no entry.
fn grants() -> Vec<AccessEntry> {
    let grants = [("folder", Some(FOLDER)), ("users", Some(USERS)), ("read-only", Some(READ_ONLY)), ("removed", None)];
    grants.map(|(name, grant)| AccessEntry::Grant(name.into(), grant)).into()
}

fn revocation(role: Role, name: &str) -> AccessEntry {
    AccessEntry::Revocation(Revocation { role, name: name.into(), valid_from_s: i64::MAX })
}

/// Returns one request of each kind.
fn requests(server: &Running, data: &Bytes) -> Vec<(&'static str, ChunkRequest)> {
    let (table, disk, block, at_least) = (TableEpoch(0), server.disk, name_of(data), Generation(0));
    let put = server.put_block(data);
    let all = vec![
        ("put", put_request(table, vec![put.clone()])),
        ("get", ChunkRequest::Get { ranges: vec![GetRange { block, disk, offset: 0, length: 1 }] }),
        ("identify", ChunkRequest::Identify),
        ("held", ChunkRequest::Held { table, disk, blocks: vec![(block, at_least)] }),
        ("collect", ChunkRequest::Collect { run: 0, newest: at_least, floor: at_least, deletes: Vec::new() }),
        ("inventory", ChunkRequest::Inventory { disk, after: None, limit: 1 }),
        ("fetch", ChunkRequest::Fetch { table, block: put.clone(), at_least, from: disk }),
        ("describe", ChunkRequest::Describe),
        ("convert", ChunkRequest::Convert { table, block, disk, at_least, from: PoolId::DEFAULT }),
        ("attach", ChunkRequest::AttachLocal(LocalConnection { challenge: 0, origin: 0, for_files: false })),
        ("compose", ChunkRequest::Compose { table, pool: PoolId::DEFAULT, pieces: Vec::new(), at_least }),
        ("put-in-memory", ChunkRequest::Stage { table, block: put.clone(), takers: vec![disk] }),
        ("store-staged", ChunkRequest::StoreStaged { table, block: put.clone(), at_least, from: disk }),
        ("get-staged", ChunkRequest::GetStaged { block, taker: disk }),
        ("get-shard", ChunkRequest::GetShard(GetRange { block, disk, offset: 0, length: 1 })),
        ("put-shard", ChunkRequest::PutShard { table, shard: put, at_least }),
        ("encode", ChunkRequest::Encode { table, block, at_least, from: PoolId::DEFAULT }),
        ("check-parity", ChunkRequest::CheckParity { table, shard: block, disk, repair: false }),
        ("compression", ChunkRequest::Compression),
        ("verify-shard", ChunkRequest::VerifyShard { shard: block, disk }),
        ("encode-if-smaller", ChunkRequest::EncodeIfSmaller { table, block, at_least, from: PoolId::DEFAULT }),
        ("lend-space", ChunkRequest::LendSpace { block, disk }),
        ("disk-places", ChunkRequest::DiskPlaces),
    ];
    // The first byte is the number of the variant. All zeros decode as any variant's fields.
    let numbers: Vec<u8> = all.iter().map(|(_, request)| codec::encode(request).unwrap()[0]).collect();
    assert_eq!(numbers, (0..all.len() as u8).collect::<Vec<_>>());
    let next = |length| codec::decode::<ChunkRequest>(&[vec![all.len() as u8], vec![0; length]].concat()).ok();
    assert_eq!((0..256).find_map(next), None, "add the new kind of request to this test");
    all
}

fn is_forbidden<T>(answer: &Result<T, TransportError>) -> bool {
    matches!(answer, Err(TransportError::Refused { error: ServiceError::Forbidden { .. }, .. }))
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_and_grant_may_send_only_its_own_requests() {
    const WRITER: &str = "get get-shard put put-in-memory store-staged held attach";
    let (cluster, server) = Cluster::with_server().await;
    install(&server.gate, [grants(), vec![AccessEntry::ChunkServer("registered".into())]].concat());
    let peers = [
        (Role::Mount, "all", WRITER),
        (Role::Mount, "folder", WRITER),
        (Role::Mount, "users", WRITER),
        (Role::Mount, "read-only", "get get-shard attach"),
        (Role::Mount, "removed", ""),
        (Role::Chunk, "registered", "get get-shard get-staged put-shard held"),
        (Role::Chunk, "unregistered", ""),
        (
            Role::Metadata,
            "meta2",
            "identify describe held collect inventory convert fetch compose encode check-parity compression \
             verify-shard encode-if-smaller lend-space disk-places",
        ),
        (Role::Admin, "admin", ""),
    ];
    let checks = peers.into_iter().zip(1..).map(async |((role, name, expected), seed)| {
        let ((peer, _), data) = (cluster.peer(role, name), bytes(100, seed));
        let answers = requests(&server, &data).into_iter().map(async |(kind, message)| {
            let payload = if kind.starts_with("put") { vec![data.clone()] } else { Vec::new() };
            let answer = send(&peer, &server, message, payload).await;
            assert!(matches!(answer, Ok(_) | Err(TransportError::Refused { .. })), "{name}, {kind}: {answer:?}");
            (!is_forbidden(&answer)).then_some(kind)
        });
        let permitted: BTreeSet<&str> = join_all(answers).await.into_iter().flatten().collect();
        assert_eq!(permitted, expected.split_whitespace().collect(), "{name}");
        let is_stored = server.disks.store(server.disk).unwrap().has(&name_of(&data));
        assert_eq!(is_stored, expected == WRITER, "{name}");
    });
    join_all(checks).await;
    server.server.stop().await;
}

/// What a client has sent over the network.
#[derive(Default)]
struct Recorded {
    /// The server's responses to attachments.
    attached: Mutex<Vec<bool>>,
    other_requests: Mutex<usize>,
}

impl Recorded {
    async fn call(self: Arc<Self>, network: Arc<dyn Transport>, address: SocketAddr, call: Call) -> Outcome {
        let is_attachment = matches!(fake::message(&call), ChunkRequest::AttachLocal(_));
        *self.other_requests.lock() += usize::from(!is_attachment);
        let answer = network.call(address, call).await?;
        if let Ok(ChunkReply::Attached(is_attached)) = codec::decode(&answer.header) {
            self.attached.lock().push(is_attached);
        }
        Ok(answer)
    }
}

/// The local clients of a mount.
struct LocalMount<'a> {
    server: &'a Running,
    data: &'a Bytes,
    recorded: Arc<Recorded>,
    requests: LocalTransport,
    files: Arc<LocalBlocks>,
}

impl<'a> LocalMount<'a> {
    /// Connects to both sockets, and returns whether the server serves the one for requests and the one for files. A client
    /// gives up on a slow server, so this starts again until the server has responded in time.
    async fn connect(network: &Arc<QuicTransport>, server: &'a Running, data: &'a Bytes) -> (Self, [bool; 2]) {
        let began = Instant::now();
        loop {
            let recorded = Arc::<Recorded>::default();
            let record = recorded.clone();
            let network =
                FakeTransport::wrapping(network.clone(), move |inner, to, call| record.clone().call(inner, to, call));
            let (requests, files) = (LocalTransport::new(network.clone()), LocalBlocks::start(network));
            let mount = Self { server, data, recorded, requests, files };
            let used = [mount.puts_locally().await, mount.gets_a_file().await];
            if *mount.recorded.attached.lock() == used {
                return (mount, used);
            }
            assert!(began.elapsed() < LIMIT, "attached: {:?}, used: {used:?}", mount.recorded.attached.lock());
        }
    }

    async fn puts_locally(&self) -> bool {
        let put = put_request(TableEpoch(0), vec![self.server.put_block(self.data)]);
        let (address, id, payload) = (self.server.server.local_address(), RequestId::random(), vec![self.data.clone()]);
        let before = *self.recorded.other_requests.lock();
        let answer = request::<_, ChunkReply>(&self.requests, address, Service::Chunk, id, LIMIT, &put, payload).await;
        answer.is_ok() && *self.recorded.other_requests.lock() == before
    }

    async fn gets_a_file(&self) -> bool {
        let (replicas, block) = ([(self.server.disk, self.server.server.local_address())], name_of(self.data));
        self.files.forget(&block);
        self.files.connect(&replicas).await;
        self.files.find(block, self.data.len() as u32, &replicas).is_some()
    }

    /// The server closes connections in a task of its own, shortly after the list has changed.
    async fn until_it_uses(&self, expected: [bool; 2], what: &str) {
        let began = Instant::now();
        while [self.puts_locally().await, self.gets_a_file().await] != expected {
            assert!(began.elapsed() < LIMIT, "{what}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn local_sockets_follow_grants_and_revocations() {
    let cluster = Cluster::start().await;
    let (server, data) = (cluster.chunk("chunk1").await, bytes(64 << 10, 1));
    install(&server.gate, grants());
    for (name, expected) in [("folder", [true, false]), ("users", [true, false]), ("read-only", [false, false])] {
        let network = Arc::new(cluster.peer(Role::Mount, name).0);
        assert_eq!(LocalMount::connect(&network, &server, &data).await.1, expected, "{name}");
    }

    let (network, own_gate) = cluster.peer(Role::Mount, "all");
    let network = Arc::new(network);
    for (what, gate, change, expected) in [
        ("a narrower grant", &server.gate, AccessEntry::Grant("all".into(), Some(FOLDER)), [true, false]),
        ("a revoked mount", &server.gate, revocation(Role::Mount, "all"), [false, false]),
        ("a revoked server", &own_gate, revocation(Role::Chunk, "chunk1"), [false, false]),
    ] {
        let (mount, used) = LocalMount::connect(&network, &server, &data).await;
        assert_eq!(used, [true, true], "before {what}");
        install(gate, vec![change]);
        mount.until_it_uses(expected, what).await;
        install(gate, Vec::new());
    }
    server.server.stop().await;
}
