//! The inventory, the status and moves, in paused time. The chunk servers only send heartbeats and list generated
//! blocks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use cairn_meta::namespace::command::{Action, Outcome};
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskId, DiskUuid, Generation, Incarnation, PartitionId, PoolId, TableEpoch};
use cairn_proto::limits::CHUNK_HEARTBEAT_INTERVAL;
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::block_gc::HeldBlock;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::chunk_control::{ChunkControlReply, ChunkControlRequest, RegisteredDisk, Registration};
use cairn_proto::protocol::weights::Weighed;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::tunables::Tunables;
use cairn_proto::typed;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::chunk_control::{block, commit, heartbeat, patient, report_of, sent_from, table};
use super::support::{Background, Cluster, until};

const SECOND: Duration = Duration::from_secs(1);

/// The inventory requests that all servers have received.
#[derive(Default)]
struct Listings {
    pages: Vec<(DiskId, u8)>,
    in_flight: usize,
    most_in_flight: usize,
}

pub(super) struct Server {
    incarnation: Incarnation,
    /// The number of pages in the inventory of each disk. A page has one block.
    pages: u8,
    listings: Arc<Mutex<Listings>>,
    /// While this is set, the server neither responds nor sends heartbeats.
    pub(super) is_down: AtomicBool,
    /// The blocks that the server was asked to copy. It copies none of them.
    tasks: Mutex<BTreeSet<BlockId>>,
}

impl Server {
    async fn list(&self, disk: DiskId, after: Option<BlockId>) -> ChunkReply {
        let page = after.map_or(1, |after| after.hash.0[0] + 1);
        {
            let mut listings = self.listings.lock();
            listings.pages.push((disk, page));
            listings.in_flight += 1;
            listings.most_in_flight = listings.most_in_flight.max(listings.in_flight);
        }
        sleep(SECOND / 10).await;
        self.listings.lock().in_flight -= 1;
        let hash = BlockHash(std::array::from_fn(|at| if at == 0 { page } else { 0 }));
        let block = BlockId { pool: PoolId::DEFAULT, hash };
        let held = HeldBlock { block, generation: Generation(1), stored_bytes: 1, is_damaged: false };
        ChunkReply::Inventory { blocks: vec![held], end: page >= self.pages }
    }
}

#[async_trait]
impl RequestHandler for Server {
    async fn handle(&self, _: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        if self.is_down.load(SeqCst) {
            return std::future::pending().await;
        }
        Answer::message(&match incoming.message::<ChunkRequest>()? {
            ChunkRequest::Identify => ChunkReply::Identified { incarnation: self.incarnation },
            ChunkRequest::Inventory { disk, after, .. } if self.pages > 0 => self.list(disk, after).await,
            _ => return Err(ServiceError::Unavailable { reason: "the test's server does not do this".into() }),
        })
    }
}

/// Starts the servers `c0`, `c1` and so on, and waits for the first table.
pub(super) async fn start(cluster: &Cluster, servers: u16, disks: usize, pages: u8) -> Vec<(Arc<Server>, Background)> {
    let (listings, mut started) = (Arc::<Mutex<Listings>>::default(), Vec::new());
    for number in 0..servers {
        let (name, incarnation) = (format!("c{number}"), Incarnation::random());
        let address = SocketAddr::from(([127, 0, 0, 2], 7000 + number));
        let server = Arc::new(Server {
            incarnation,
            pages,
            listings: listings.clone(),
            is_down: false.into(),
            tasks: Mutex::default(),
        });
        cluster.serve(address, server.clone());
        let disks = (0..disks).map(|_| RegisteredDisk { uuid: DiskUuid::random(), capacity_bytes: 1 << 30 }).collect();
        let client = cluster.client(Role::Chunk, &name);
        let registration = Registration { incarnation, address, failure_domain: name.clone(), name, disks };
        let reply = client.control(ChunkControlRequest::Register(registration)).await;
        let Ok(ChunkControlReply::Registered { node, disks }) = reply else { panic!("{reply:?}") };
        let state = server.clone();
        let heartbeats = Background::spawn(async move {
            loop {
                if !state.is_down.load(SeqCst) {
                    let heartbeat =
                        heartbeat(node, incarnation, disks.iter().map(|disk| report_of(*disk, 0)).collect());
                    let reply = client.control(sent_from(address, heartbeat)).await;
                    if let Ok(ChunkControlReply::Heard { tasks, .. }) = reply {
                        state.tasks.lock().extend(tasks.iter().map(|task| task.block));
                    }
                }
                sleep(CHUNK_HEARTBEAT_INTERVAL).await;
            }
        });
        started.push((server, heartbeats));
    }
    table(&cluster.mount("first").await).await;
    started
}

#[tokio::test(start_paused = true)]
async fn the_first_table_follows_the_first_heartbeats_at_once() {
    let cluster = Cluster::start_paused(1, patient()).await;
    // The first session of a new leader has to wait.
    let mount = cluster.mount("m1").await;
    let begun = Instant::now();
    let _servers = start(&cluster, 3, 1, 0).await;
    assert!(begun.elapsed() < CHUNK_HEARTBEAT_INTERVAL / 2, "{:?}", begun.elapsed());
    assert_eq!(table(&mount).await.disks.len(), 3);
}

/// `cairnctl dev up` waits for the status to show a table.
#[tokio::test(start_paused = true)]
async fn the_status_shows_no_table_until_every_partition_has_owners() {
    let cluster = Cluster::start_paused(1, patient()).await;
    let (name, address) = ("c0".to_owned(), SocketAddr::from(([127, 0, 0, 2], 7000)));
    let disks = vec![RegisteredDisk { uuid: DiskUuid::random(), capacity_bytes: 1 << 30 }];
    let registration = Registration { incarnation: Incarnation(1), address, failure_domain: name.clone(), name, disks };
    let registered = cluster.propose(Action::RegisterChunkServer(registration)).await;
    let Outcome::Registered { disks, .. } = registered else { panic!("{registered:?}") };
    let (admin, row) = (cluster.client(Role::Admin, "admin"), PartitionRow { current: disks, next: Vec::new() });
    for (base, partitions, shown) in [(0, 0..63, 0), (1, 63..64, 2)] {
        let rows = partitions.map(|partition| (PartitionId(partition), row.clone())).collect();
        let installed = cluster.propose(Action::InstallRows { base: TableEpoch(base), rows }).await;
        assert_eq!(installed, Outcome::TableInstalled { epoch: TableEpoch(base + 1), installed: true });
        assert_eq!(admin.report(typed!(AdminRequest::Status)).await.table, TableEpoch(shown));
    }
}

#[tokio::test(start_paused = true)]
async fn the_inventory_lists_several_disks_at_once_at_a_limited_pace() {
    let cluster = Cluster::start_paused(1, patient()).await;
    let servers = start(&cluster, 3, 3, 10).await;
    let listings = &servers[0].0.listings;
    let before = listings.lock().pages.len();
    sleep(SECOND * 3).await;
    assert!(listings.lock().pages.len() - before <= 4 * 15, "at most four pages in 200 ms");
    sleep(SECOND * 20).await;
    assert_eq!(listings.lock().pages.len(), 9 * 10, "each page is listed once in a round");
    assert_eq!(listings.lock().most_in_flight, 4);
}

/// No term is long enough for a whole round, or even for a whole disk.
#[tokio::test(start_paused = true)]
async fn the_inventory_reaches_the_last_disk_while_leaders_change() {
    let cluster = Cluster::start_paused(3, patient()).await;
    let servers = start(&cluster, 3, 2, 20).await;
    let admin = cluster.client(Role::Admin, "admin");
    let listed = || servers[0].0.listings.lock().pages.iter().collect::<BTreeSet<_>>().len();
    let mut terms = 0;
    while listed() < 6 * 20 {
        terms += 1;
        assert!(terms < 25, "only {} different pages were listed", listed());
        sleep(SECOND * 4).await;
        let node = cluster.members[(cluster.leader().await + 1) % 3].node;
        admin.admin(AdminRequest::LeadMetadata { node }).await.unwrap();
    }
    assert!(terms > 3, "the round took only {terms} terms");
}

#[tokio::test(start_paused = true)]
async fn every_part_of_the_status_arrives_within_a_second_with_a_server_down() {
    let cluster = Cluster::start_paused(1, patient()).await;
    let servers = start(&cluster, 3, 1, 0).await;
    let admin = &cluster.client(Role::Admin, "admin");
    servers[0].0.is_down.store(true, SeqCst);
    // The leader first waits for the server's heartbeat, and later knows that the server is down.
    for is_known in [false, true] {
        let begun = Instant::now();
        let details = admin.details().await;
        assert!(begun.elapsed() < SECOND, "{:?}", begun.elapsed());
        assert!(details.missing.is_empty() && details.members.is_some() && details.availability.is_some());
        assert_eq!(details.redundancy.unwrap().is_complete, is_known);
        sleep(SECOND * 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_part_of_the_status_that_is_late_is_named_and_withholds_no_other() {
    let cluster = Cluster::start_paused(1, patient()).await;
    let servers = start(&cluster, 3, 1, 0).await;
    servers[0].0.is_down.store(true, SeqCst);
    let admin = cluster.client(Role::Admin, "admin");
    let (_, details) = admin.report(typed!(AdminRequest::Report { part_timeout_ms: 0 })).await;
    assert!(details.redundancy.is_none() && details.losses.is_some());
    assert!(details.missing.iter().any(|part| part.name == "redundancy"), "{:?}", details.missing);
}

#[tokio::test(start_paused = true)]
async fn a_long_count_finishes_in_the_background_and_allows_no_removal() {
    Tunables { counted_per_request: 8, ..Tunables::PRODUCTION }.install();
    let cluster = Cluster::start_paused(1, patient()).await;
    let servers = start(&cluster, 4, 1, 0).await;
    let (mount, admin) = (cluster.mount("m1").await, cluster.client(Role::Admin, "admin"));
    admin.admin(AdminRequest::SetWeight { of: vec![Weighed::Server("c3".into())], percent: 0 }).await.unwrap();
    sleep(SECOND * 2).await;
    let inode = mount.create("file", None).await;
    for number in 0..40 {
        mount.mutate(commit(inode, number.into(), block(number), vec![], 1)).await.unwrap();
    }
    let count = async || match admin.admin(AdminRequest::Redundancy).await {
        Ok(AdminReply::Redundancy(count)) => (count.under_replicated(), count.is_complete),
        other => panic!("{other:?}"),
    };
    let remove = || admin.admin(AdminRequest::RemoveChunkServer { name: "c3".into() });
    assert_eq!(count().await, (0, true));
    servers[0].0.is_down.store(true, SeqCst);
    let refused = remove().await.unwrap_err().to_string();
    assert!(refused.contains("blocks have too few replicas"), "the count before the failure was used: {refused}");
    until("the count of all blocks", || async { (count().await == (40, false)).then_some(()) }).await;
    assert!(remove().await.unwrap_err().to_string().contains("40 blocks have too few replicas"));
    servers[0].0.is_down.store(false, SeqCst);
    sleep(SECOND).await;
    assert_eq!(count().await, (0, true));
    assert_eq!(remove().await, Ok(AdminReply::Done));
}

#[tokio::test(start_paused = true)]
async fn only_the_blocks_of_a_lost_server_overtake_a_rebalance() {
    Tunables { queued_for_moves: 8, ..Tunables::PRODUCTION }.install();
    let cluster = Cluster::start_paused(1, patient()).await;
    let servers = start(&cluster, 7, 1, 0).await;
    sleep(SECOND * 2).await;
    let (mount, admin) = (cluster.mount("m1").await, cluster.client(Role::Admin, "admin"));
    let inode = mount.create("file", None).await;
    for number in 0..100 {
        mount.mutate(commit(inode, number.into(), block(number), vec![], 1)).await.unwrap();
    }
    let before = table(&mount).await;
    let blocks_of = |name: &str| -> BTreeSet<BlockId> {
        let (disk, _) = before.disks.iter().find(|(_, at)| at.name == name).unwrap();
        (0..100).map(block).filter(|block| before.owns(*disk, block)).collect()
    };
    let requested = || servers.iter().flat_map(|(server, _)| server.tasks.lock().clone()).collect::<BTreeSet<_>>();
    for name in ["c6", "c5"] {
        admin.admin(AdminRequest::SetWeight { of: vec![Weighed::Server(name.into())], percent: 0 }).await.unwrap();
        sleep(SECOND * 2).await;
    }
    assert!(blocks_of("c6").is_subset(&requested()));
    assert!(!blocks_of("c5").is_subset(&requested()), "the second drain waits for the first");
    assert!(!blocks_of("c0").is_subset(&requested()));
    servers[0].0.is_down.store(true, SeqCst);
    sleep(SECOND * 4).await;
    admin.admin(AdminRequest::StartRepair { servers: Vec::new() }).await.unwrap();
    sleep(SECOND * 2).await;
    assert!(blocks_of("c0").is_subset(&requested()));
}
