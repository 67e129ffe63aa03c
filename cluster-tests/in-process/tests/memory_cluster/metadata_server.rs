//! The metadata server of the cluster in memory: the real service, group and namespace, over a log and a state that
//! outlive a restart. In real time, each run has its own threads, which end with it. In paused time, it shares the
//! test's runtime: a restart ends its service and its requests, and detaches its group from the log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_meta::namespace;
use cairn_meta::namespace::command::Action;
use cairn_meta::raft::{GroupOptions, GroupTimings};
use cairn_meta::service::in_memory::{Disks, Server, incoming, member};
use cairn_meta::service::{DataDirectory, ServiceOptions, ServiceTimings};
use cairn_meta::storage::{MemoryEngine, ReadView, StorageEngine};
use cairn_net::transport::fake::FakeTransport;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::clock::Clock;
use cairn_proto::codec;
use cairn_proto::ids::{ClusterId, RequestId};
use cairn_proto::protocol::programs::DataRoom;
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

use super::time;

const CLUSTER: ClusterId = ClusterId(0xca1e_0002);
/// The address at which mounts reach the server. No socket listens there.
pub(super) const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1)), 1);
/// The time limit for a server to start serving, and for its threads to end.
const BOUND: Duration = Duration::from_secs(60);

pub(super) struct MetadataServer {
    /// The directory for the Raft group's small files.
    data: TempDir,
    disks: Disks,
    state: Arc<MemoryEngine>,
    clock: Arc<dyn Clock>,
    timings: ServiceTimings,
    room: Arc<Mutex<Option<DataRoom>>>,
    running: Mutex<Option<Running>>,
}

/// One run of the server, from a start to the next restart.
struct Running {
    /// This is `None` in paused time.
    runtime: Option<Runtime>,
    handle: Handle,
    /// Requests end when this is dropped.
    alive: watch::Sender<()>,
    server: Server,
}

impl MetadataServer {
    /// Starts a server with an empty state, and waits until it is the leader.
    #[boxed]
    pub(super) async fn start(lease_timeout: Duration, session_timeout: Duration) -> Self {
        let state = Arc::new(MemoryEngine::new());
        let server = Self {
            data: tempfile::tempdir().expect("temporary folder"),
            disks: Disks::with_state(state.clone()),
            state,
            clock: time::clock(),
            timings: ServiceTimings { lease_timeout, session_timeout, ..ServiceTimings::default() },
            room: Arc::default(),
            running: Mutex::new(None),
        };
        server.run().await;
        server
    }

    /// Stops the server, and starts it again with its existing log and state.
    #[boxed]
    pub(super) async fn restart(&self) {
        let Running { runtime, alive, server, .. } = self.running.lock().take().expect("it runs");
        server.service.shutdown().await;
        self.disks.log.detach();
        drop((alive, server));
        match runtime {
            Some(runtime) => {
                tokio::task::spawn_blocking(move || runtime.shutdown_timeout(BOUND)).await.expect("its threads end");
            }
            // Paused time advances only when every task is idle, so the old group applies nothing after this.
            None => tokio::time::sleep(Duration::from_millis(1)).await,
        }
        self.disks.log.restart();
        self.run().await;
    }

    async fn run(&self) {
        // The server runs with the limits of the test that starts it.
        let limits = tunables();
        let runtime = (!time::is_paused()).then(|| {
            Builder::new_multi_thread()
                .worker_threads(1)
                .on_thread_start(move || limits.clone().install())
                .enable_all()
                .build()
                .expect("a runtime")
        });
        let handle = runtime.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone());
        let service = ServiceOptions {
            cluster: CLUSTER,
            partitions: 16,
            replicas: 1,
            trash_keep_s: Some(0),
            timings: self.timings.clone(),
        };
        let starting = handle.spawn(self.disks.clone().start(self.group_options(), service));
        let server = starting.await.expect("the task ends").expect("the server starts");
        let leads = async {
            while !server.service.is_leading() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(BOUND, leads).await.expect("it leads soon");
        *self.running.lock() = Some(Running { runtime, handle, alive: watch::Sender::new(()), server });
    }

    fn group_options(&self) -> GroupOptions {
        // The timeouts are short because the group has no other members. The log is never compacted into a snapshot.
        let [heartbeat, election_min, election_max] = [20, 60, 100].map(Duration::from_millis);
        let (snapshot_entries, snapshot_bytes, usual) = (u64::MAX, u64::MAX, GroupTimings::default());
        GroupOptions {
            data: self.data.path().to_owned(),
            cluster: CLUSTER,
            member: member(1, ADDRESS),
            initial_members: vec![member(1, ADDRESS)],
            servers: vec![ADDRESS],
            transport: FakeTransport::unreachable(),
            clock: self.clock(),
            logic: Arc::new(namespace::apply),
            timings: GroupTimings { heartbeat, election_min, election_max, snapshot_entries, snapshot_bytes, ..usual },
        }
    }

    /// Returns the clock of the server and its mounts.
    pub(super) fn clock(&self) -> Arc<dyn Clock> {
        self.clock.clone()
    }

    /// Handles a mount's request, even if the caller stops waiting. Returns `None` if the server is not running or
    /// stops during the request.
    #[boxed]
    pub(super) async fn handle(&self, certificate: &str, incoming: Incoming) -> Option<Result<Answer, ServiceError>> {
        let role = if incoming.service == Service::Admin { Role::Admin } else { Role::Mount };
        let peer = Arc::new(PeerIdentity { cluster: CLUSTER, role, name: certificate.into() });
        let handling = {
            let running = self.running.lock();
            let running = running.as_ref()?;
            let (service, mut alive) = (running.server.service.clone(), running.alive.subscribe());
            running.handle.spawn(async move {
                tokio::select! {
                    answer = service.handle(peer, incoming) => Some(answer),
                    _ = alive.changed() => None,
                }
            })
        };
        match handling.await {
            Ok(answer) => answer,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => None,
        }
    }

    /// Sends a request under the name of a certificate, and returns the response.
    pub(super) async fn ask<R: DeserializeOwned>(
        &self,
        certificate: &str,
        service: Service,
        message: &impl Serialize,
    ) -> Result<R, ServiceError> {
        let answer = self.handle(certificate, incoming(service, BOUND, message)).await.expect("the server runs")?;
        Ok(codec::decode(&answer.header).expect("a response"))
    }

    /// Sets the space that the server finds on its disk until it restarts.
    pub(super) fn set_room(&self, room: DataRoom) {
        *self.room.lock() = Some(room);
        let room = self.room.clone();
        let directory = DataDirectory::measured_by(move || *room.lock());
        self.running.lock().as_ref().expect("it runs").server.service.report_free_space(directory);
    }

    pub(super) async fn propose(&self, action: Action) {
        let group = self.running.lock().as_ref().expect("it runs").server.group.clone();
        group.propose(RequestId::random(), action).await.expect("the command is applied");
    }

    pub(super) fn last_log_index(&self) -> u64 {
        self.running.lock().as_ref().expect("it runs").server.group.status().last_log_index
    }

    pub(super) fn written_keys(&self) -> u64 {
        self.state.written_keys()
    }

    /// Returns a view of the applied state.
    pub(super) fn view(&self) -> Box<dyn ReadView + Send + Sync> {
        self.state.view()
    }
}

impl Drop for MetadataServer {
    fn drop(&mut self) {
        let Some(Running { runtime, handle, server, .. }) = self.running.get_mut().take() else { return };
        match runtime {
            Some(runtime) => runtime.shutdown_background(),
            // The timers of the server would otherwise slow down the test's next cluster.
            None => drop(handle.spawn(async move {
                server.service.shutdown().await;
                server.group.shutdown().await;
            })),
        }
    }
}
