//! Starts stand-ins, and keeps them running until the fleet is dropped.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};
use cairn_net::identity::Identity;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::chunk_server::ChunkServer;
use crate::client::Client;
use crate::counts::Counts;
use crate::local_cluster::LocalCluster;
use crate::member::Member;
use crate::writer::Writer;

/// The number of stand-ins that start at the same time.
const STARTING: usize = 32;
/// From this number of chunk servers on, the leader places new disks together.
const LARGE_SERVERS: usize = 100;
/// The interval of the timer that shows whether the stand-ins get enough processor time.
const TEST_TIMER: Duration = Duration::from_millis(20);

/// All stand-ins of a cluster.
pub struct Fleet {
    /// The cluster.
    pub cluster: LocalCluster,
    /// What the stand-ins have sent and received.
    pub counts: Arc<Counts>,
    /// An administrator, whose requests also find the leader for the other stand-ins.
    admin: Member,
    servers: Mutex<Vec<Arc<ChunkServer>>>,
    members: Mutex<Vec<Arc<Member>>>,
    tasks: Mutex<JoinSet<()>>,
}

impl Fleet {
    /// Creates a fleet without stand-ins. Must be called inside a tokio runtime.
    pub fn new(cluster: LocalCluster) -> Result<Self> {
        let (counts, mut tasks) = (Arc::new(Counts::default()), JoinSet::new());
        let admin = Member::new(&cluster, &cluster.issue(Role::Admin, "stand-in-admin")?, Arc::default())?;
        let timed = counts.clone();
        tasks.spawn(async move {
            loop {
                let due = Instant::now() + TEST_TIMER;
                tokio::time::sleep_until(due).await;
                timed.tally.lock().lateness.push(due.elapsed());
            }
        });
        Ok(Self {
            cluster,
            counts,
            admin,
            servers: Mutex::default(),
            members: Mutex::default(),
            tasks: Mutex::new(tasks),
        })
    }

    /// Starts the chunk servers with these numbers.
    pub async fn add_servers(&self, numbers: Range<usize>) -> Result<()> {
        let start = async |number: usize| {
            let (identity, member) = self.member(Role::Chunk, &format!("server-{number}"))?;
            let (server, work) = ChunkServer::start(member.clone(), &identity, number.try_into()?).await?;
            self.servers.lock().push(server);
            self.run(member, work);
            Ok(())
        };
        let is_large = numbers.end >= LARGE_SERVERS;
        self.start_all(numbers, start).await?;
        // A large cluster starts its moves only some time after the last registration.
        let table = self.counts.table();
        while is_large && self.counts.table() == table {
            tokio::time::sleep(TEST_TIMER).await;
        }
        Ok(())
    }

    /// Starts the unused clients with these numbers.
    pub async fn add_idle_clients(&self, numbers: Range<usize>) -> Result<()> {
        let start = async |number| self.add_client(&format!("idle-{number}"), true).await.map(drop);
        self.start_all(numbers, start).await.map(drop)
    }

    /// Starts the writers with these numbers. Each gets a directory, which is created through the real `mount`.
    pub async fn add_writers(&self, numbers: Range<usize>, mount: &Path) -> Result<Vec<Writer>> {
        for name in numbers.clone().map(|number| format!("writer-{number}")) {
            tokio::fs::create_dir_all(mount.join("writers").join(&name)).await?;
        }
        tokio::fs::File::open(mount).await?.sync_all().await?;
        let start = async |number| {
            let name = format!("writer-{number}");
            let (certificate, folder, users) = (name.clone(), Some(format!("/writers/{name}").into()), (0, u32::MAX));
            let grant = typed!(AdminRequest::Grant { certificate, folder, read_only: false, users });
            self.admin.ask("grant", grant).await?;
            Ok(Writer::new(self.add_client(&name, false).await?))
        };
        self.start_all(numbers, start).await
    }

    /// Makes a chunk server report one more of its disks as failed.
    pub fn fail_a_disk(&self) -> Result<()> {
        self.servers.lock().first().context("the fleet has no server")?.failed_disks.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until no partition is moving, and the table has not changed for longer than the leader needs to notice a
    /// move.
    pub async fn settle(&self) -> Result<()> {
        loop {
            let table = self.counts.table();
            let servers = self.servers.lock().len() as u32;
            tokio::time::sleep(Duration::from_secs(4) + Duration::from_millis(6) * servers).await;
            let moving = self.cluster.metric(&self.cluster.leader().await?, "cairn_moving_partitions").await?;
            if moving == 0.0 && self.counts.table() == table {
                return Ok(());
            }
        }
    }

    /// Counts the stand-ins that have had no response from the current leader.
    pub async fn without_leader(&self) -> Result<usize> {
        self.admin.ask("grants", typed!(AdminRequest::Grants)).await?;
        let leader = self.admin.search().found();
        Ok(self.members.lock().iter().filter(|member| member.search().found() != leader).count())
    }

    async fn add_client(&self, name: &str, is_unused: bool) -> Result<Arc<Client>> {
        let (_, member) = self.member(Role::Mount, name)?;
        let (client, work) = Client::start(member.clone(), name, is_unused).await?;
        self.run(member, work);
        Ok(client)
    }

    async fn start_all<T>(&self, numbers: Range<usize>, start: impl AsyncFn(usize) -> Result<T>) -> Result<Vec<T>> {
        self.admin.ask("grants", typed!(AdminRequest::Grants)).await?;
        stream::iter(numbers).map(|number| start(number)).buffered(STARTING).try_collect().await
    }

    fn member(&self, role: Role, name: &str) -> Result<(Identity, Arc<Member>)> {
        let identity = self.cluster.issue(role, name)?;
        let member = Member::new(&self.cluster, &identity, self.counts.clone())?;
        member.follow(&self.admin);
        Ok((identity, Arc::new(member)))
    }

    fn run(&self, member: Arc<Member>, work: impl Future<Output = ()> + Send + 'static) {
        self.members.lock().push(member.clone());
        let mut tasks = self.tasks.lock();
        tasks.spawn(work);
        tasks.spawn(member.follow_access_list());
    }
}
