//! A stand-in for a chunk server with twelve large disks. It claims to have every block, and to finish every repair
//! before its next heartbeat.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use cairn_net::identity::Identity;
use cairn_net::transport::quic::{QuicServer, QuicServerHandle};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ChunkNodeId, DiskId, DiskUuid, Incarnation, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_gc::DiskSpace;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::chunk_control::{ChunkControlRequest, DiskReport, Heartbeat, RegisteredDisk, Registration};
use cairn_proto::protocol::programs::Program;
use cairn_proto::spread::Spread;
use cairn_proto::typed;
use tokio::time::Instant;

use crate::member::{Member, next_tick, tuning};

/// How long a real chunk server waits for a table.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
const DISKS: usize = 12;
const DISK_BYTES: u64 = 16 << 40;
const RESERVE_BYTES: u64 = 64 << 30;
/// The ID of the server's process in garbage collection.
const RUN: u64 = 1;

pub(crate) struct ChunkServer {
    pub(crate) member: Arc<Member>,
    incarnation: Incarnation,
    disks: OnceLock<Vec<DiskId>>,
    /// The number of disks that the server reports as failed.
    pub(crate) failed_disks: AtomicUsize,
}

impl ChunkServer {
    /// Starts to listen on a loopback address of its own, and registers. Returns the work that sends the heartbeats.
    pub(crate) async fn start(
        member: Arc<Member>,
        identity: &Identity,
        number: u16,
    ) -> Result<(Arc<Self>, impl Future<Output = ()> + use<>)> {
        let (incarnation, failed_disks) = (Incarnation::random(), AtomicUsize::new(0));
        let server = Arc::new(Self { member, incarnation, disks: OnceLock::new(), failed_disks });
        let own = Ipv4Addr::from_bits(Ipv4Addr::new(127, 77, 0, 1).to_bits() + u32::from(number));
        let endpoint = QuicServer::serve_with((own, 0).into(), identity, server.clone(), tuning())?;
        let (name, address) = (identity.peer().name.clone(), endpoint.local_address());
        let disks =
            (0..DISKS).map(|_| RegisteredDisk { uuid: DiskUuid::random(), capacity_bytes: DISK_BYTES }).collect();
        let registration = Registration { incarnation, failure_domain: name.clone(), name, address, disks };
        let register = || server.member.ask("register", typed!(ChunkControlRequest::Register(registration.clone())));
        // A busy leader refuses a server whose response to its probe is late.
        let (node, disks) = match register().await {
            Ok(registered) => registered,
            Err(_) => register().await?,
        };
        server.disks.get_or_init(|| disks);
        *server.member.counts.servers.lock() += 1;
        Ok((server.clone(), server.report(node, endpoint)))
    }

    fn disks(&self) -> impl Iterator<Item = DiskId> {
        self.disks.get().into_iter().flatten().copied()
    }

    async fn report(self: Arc<Self>, node: ChunkNodeId, endpoint: QuicServerHandle) {
        let (mut table, mut repaired, address) = (TableEpoch(0), Vec::new(), endpoint.local_address());
        let (mut due, search) = (Instant::now() - Duration::from_secs_f64(rand::random()), self.member.search());
        loop {
            next_tick(&mut due, search.spread().heartbeat_interval()).await;
            let (incarnation, disks, damaged) = (self.incarnation, self.disk_reports(), Vec::new());
            let heartbeat = Heartbeat { node, incarnation, table, disks, damaged, repaired: repaired.clone() };
            let sync_micros = self.disks().map(|disk| (disk, 500)).collect();
            // No leader takes this time for an outdated one.
            let heard = Timestamp { seconds: i64::MAX, nanos: 0 };
            let request = typed!(ChunkControlRequest::Heartbeat { address, sync_micros, heartbeat, heard });
            let Ok((newest, tasks, ..)) = self.member.ask("heartbeat", request).await else { continue };
            repaired = tasks.iter().map(|task| (task.block, task.disk)).collect();
            if newest > table {
                let announced = newest.max(self.member.counts.table());
                *self.member.counts.table.lock() = announced;
                let request = ChunkControlRequest::Table { known: table };
                if let Ok(Ok(epoch)) = tokio::time::timeout(FETCH_TIMEOUT, self.member.fetch_table(request)).await {
                    // A real server counts the servers in its table.
                    search.set_spread(Spread::of_chunk_servers(*self.member.counts.servers.lock()));
                    table = epoch.max(table);
                }
            }
        }
    }

    fn disk_reports(&self) -> Vec<DiskReport> {
        let failed = self.failed_disks.load(Ordering::Relaxed);
        let report = |(number, disk)| DiskReport {
            disk,
            capacity_bytes: DISK_BYTES,
            free_bytes: DISK_BYTES / 2,
            reserve_bytes: RESERVE_BYTES,
            room_bytes: DISK_BYTES / 2,
            file_system: 0,
            blocks: 0,
            damaged_blocks: 0,
            failure: (number < failed).then(|| "the benchmark has failed this disk".to_owned()),
        };
        self.disks().enumerate().map(report).collect()
    }
}

#[async_trait]
impl RequestHandler for ChunkServer {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let (kind, reply) = match incoming.message()? {
            ChunkRequest::Identify => ("identify", ChunkReply::Identified { incarnation: self.incarnation }),
            ChunkRequest::Describe => ("describe", ChunkReply::Described(Program::own(None))),
            ChunkRequest::Compression => ("compression", ChunkReply::Compression(Default::default())),
            ChunkRequest::Inventory { disk, after, limit } => {
                let blocks = self.member.counts.replicas.list(disk, after, limit as usize);
                ("inventory", ChunkReply::Inventory { end: blocks.len() < limit as usize, blocks })
            }
            ChunkRequest::Held { blocks, .. } => {
                ("held", ChunkReply::Held(blocks.into_iter().map(|(_, generation)| Some(generation)).collect()))
            }
            ChunkRequest::Collect { deletes, .. } => {
                let replicas: usize = deletes.iter().map(|delete| self.member.counts.replicas.delete(delete)).sum();
                self.member.counts.tally.lock().deleted_replicas += replicas as u64;
                let space = self.disks().map(|disk| DiskSpace { disk, ..DiskSpace::default() }).collect();
                ("collect", ChunkReply::Collected { run: RUN, done: vec![true; deletes.len()], space })
            }
            _ => return Err(ServiceError::Invalid { reason: "a stand-in stores no blocks".to_owned() }),
        };
        self.member.counts.note(kind, incoming.header.len());
        Answer::message(&reply)
    }
}
