//! Assembles and runs a chunk server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::Identity;
use cairn_net::membership::KnownServers;
use cairn_net::short_circuit;
use cairn_net::transport::Transport;
use cairn_net::transport::local::{self, LocalServer};
use cairn_net::transport::quic::{QuicError, QuicServer, QuicServerHandle};
use cairn_proto::ids::Incarnation;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::collector::{Generations, MovedCopies};
use crate::disk_set::{DiskSet, DiskSlot};
use crate::re_replication::{Replicator, Traffic};
use crate::report::leader::NoServers;
use crate::report::{Introduction, MetadataLeader, Reporter, TableKeeper};
use crate::service::ChunkService;

/// How long requests in progress may take to finish when the server stops.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// The settings with which a server starts.
pub struct ServerSettings {
    /// The address to listen on. Clients and other servers must be able to reach this address.
    pub listen: SocketAddr,
    /// The metadata servers.
    pub metadata: KnownServers,
    /// The server's failure domain.
    pub failure_domain: String,
    /// The incarnation of the data directory.
    pub incarnation: Incarnation,
}

/// A server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The QUIC endpoint cannot be created.
    #[error(transparent)]
    Quic(#[from] QuicError),
    /// No metadata servers are configured.
    #[error(transparent)]
    Leader(#[from] NoServers),
    /// Other machines could not reach the server at its listen address.
    #[error("`listen` is {0}, where no other server can reach this one: set it to the address of this machine")]
    Unreachable(SocketAddr),
}

/// A running chunk server, which serves requests and sends heartbeats until it is stopped.
pub struct ChunkServer {
    quic: QuicServerHandle,
    reporter: JoinHandle<()>,
    moved_copies: JoinHandle<()>,
    registered: watch::Receiver<bool>,
    disks: Arc<DiskSet>,
    /// The local sockets for clients on this machine. If this is `None`, those clients use the network as well.
    local_mounts: Option<(LocalServer, LocalServer)>,
}

impl ChunkServer {
    /// Starts serving requests and sending heartbeats. It must be called inside a tokio runtime.
    pub fn start(
        identity: &Identity,
        transport: Arc<dyn Transport>,
        disks: Arc<DiskSet>,
        settings: ServerSettings,
    ) -> Result<Self, ServerError> {
        let is_local = settings.metadata.list().iter().all(|server| server.ip().is_loopback());
        if settings.listen.ip().is_unspecified() || (settings.listen.ip().is_loopback() && !is_local) {
            return Err(ServerError::Unreachable(settings.listen));
        }
        let leader = Arc::new(MetadataLeader::new(transport.clone(), settings.metadata.clone())?);
        let tables = Arc::new(TableKeeper::new(leader.clone()));
        let traffic = Arc::new(Traffic::default());
        let generations = Arc::new(Generations::default());
        let replicator =
            Replicator::new(transport.clone(), disks.clone(), tables.clone(), traffic.clone(), generations.clone());
        let moved_copies =
            MovedCopies::new(transport, disks.clone(), tables.clone(), traffic.clone(), generations.clone());
        let service =
            ChunkService::new(disks.clone(), tables.clone(), traffic, generations).guarded_by(identity.gate().clone());
        let service = Arc::new(service.introduced_as(settings.incarnation).fetching_with(replicator.clone()));
        let quic = QuicServer::serve(settings.listen, identity, service.clone())?;
        let address = quic.local_address();
        let reading = short_circuit::serve(address, service.local_connections(), disks.clone());
        let local_mounts = reading.and_then(|reading| {
            let writing = local::serve(address, service.local_connections(), service)?;
            Ok((reading, writing))
        });
        let local_mounts = local_mounts.inspect_err(|error| {
            tracing::warn!(
                %address, %error,
                "cannot set up local access; clients on this machine will read and write over the network"
            );
        });
        let introduction = Introduction {
            incarnation: settings.incarnation,
            name: identity.peer().name.clone(),
            address,
            failure_domain: settings.failure_domain,
        };
        let reporter = Reporter::new(introduction, leader, disks.clone(), tables, replicator);
        let registered = reporter.registered();
        Ok(Self {
            quic,
            reporter: cairn_runtime::task::spawn(reporter.run()),
            moved_copies: cairn_runtime::task::spawn(moved_copies.run()),
            registered,
            disks,
            local_mounts: local_mounts.ok(),
        })
    }

    /// Returns the address on which the server listens, with the port that was actually bound.
    pub fn local_address(&self) -> SocketAddr {
        self.quic.local_address()
    }

    /// Returns a flag that is true while the metadata leader knows the server and responds to its heartbeats.
    pub fn registered(&self) -> watch::Receiver<bool> {
        self.registered.clone()
    }

    /// Returns a function that checks whether the server has a usable disk and is registered. The function's error says
    /// which condition is not met.
    pub fn readiness(&self) -> impl Fn() -> Result<(), String> + Send + Sync + use<> {
        let (registered, disks) = (self.registered.clone(), self.disks.clone());
        move || {
            if !disks.slots().iter().filter_map(DiskSlot::store).any(|store| store.failure().is_none()) {
                return Err("no disk is usable: every disk has failed or is still being opened".to_owned());
            }
            if !*registered.borrow() {
                return Err("this server is not registered: no metadata leader responds, or the leader refuses this \
                     server"
                    .to_owned());
            }
            Ok(())
        }
    }

    /// Stops accepting requests, and lets the requests in progress finish.
    pub async fn stop(self) {
        drop(self.local_mounts);
        self.reporter.abort();
        self.moved_copies.abort();
        self.quic.shutdown(STOP_GRACE).await;
    }
}
