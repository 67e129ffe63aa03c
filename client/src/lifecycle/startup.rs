//! Starts and stops the client. Startup sets up the identity, the session, the `Filesystem` and the kernel mount, in
//! that order. Shutdown uses the reverse order.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_net::exit_status;
use cairn_net::identity::{Identity, IdentityError};
use cairn_net::membership::{KnownServers, RENEWED, follow_access_list, keep_renewed};
use cairn_net::transport::Transport;
use cairn_net::transport::local::LocalTransport;
use cairn_net::transport::quic::{QuicError, QuicTransport};
use cairn_proto::clock::SystemClock;
use cairn_proto::ids::{ClusterId, InodeId};
use cairn_proto::protocol::access::KnownGrant;
use cairn_proto::protocol::errors::MIGRATING;
use cairn_runtime::backoff::Backoff;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::telemetry::metric_names::{
    MOUNT_CACHE_HITS, MOUNT_CACHE_MISSES, MOUNT_DIRTY_BYTES, MOUNT_LEASES, MOUNT_OPEN_FILES, MOUNT_WRITE_GRANT_BYTES,
};
use cairn_runtime::{boxed, service_notify};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::chosen_root::{self, RootError};
use super::serving::Serving;
use crate::backend::{Backend, Cluster};
use crate::blocks::block_cache::BlockCache;
use crate::blocks::upload_slots::most_slots;
use crate::cluster::{
    ChunkClient, ChunkClientSettings, ClientError, MetadataClient, MetadataClientSettings, TableSource, succession,
};
use crate::disk_cache::Scope;
use crate::filesystem::Filesystem;
use crate::filesystem::session_recovery::KernelLeftovers;
use crate::handover::{HandoverError, Journal, Record, Remains};
use crate::kernel::kernel_caches::KernelCaches;
use crate::open_files::read_ahead::longest_window;
use crate::settings::MountSettings;
use crate::snapshots::SnapshotTree;
use crate::xattrs::origin::Origin;

/// The interval at which the client checks whether its session has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout for closing a session that turned out to be unusable.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The client tries to open a session for at least this long, even if the call timeout is shorter. A start needs new
/// connections and several requests, so it takes longer than a call.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The delays between attempts to open a new session.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// The shortest pause after the cluster has refused a new session.
const REFUSAL_PAUSE: Duration = Duration::from_millis(250);

/// The reason why the client cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The certificate files could not be loaded.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The network transport could not be set up.
    #[error(transparent)]
    Network(#[from] QuicError),
    /// The directory that was chosen as the root could not be resolved.
    #[error(transparent)]
    Folder(#[from] RootError),
    /// The session was lost immediately after it was opened.
    #[error(transparent)]
    Lost(#[from] ClientError),
    /// The state of the previous client cannot be taken over.
    #[error(transparent)]
    Handover(#[from] HandoverError),
    /// No session could be opened with the cluster.
    #[error("no session with the cluster at {servers}: {error}")]
    Session {
        /// The addresses of the metadata servers.
        servers: String,
        /// The error of the attempt.
        error: ClientError,
    },
}

impl StartError {
    fn of_cluster(&self) -> Option<&ClientError> {
        match self {
            Self::Session { error, .. } | Self::Lost(error) | Self::Folder(RootError::Cluster(error)) => Some(error),
            _ => None,
        }
    }

    /// Returns whether the cluster has not responded in time.
    pub fn is_timeout(&self) -> bool {
        matches!(self.of_cluster(), Some(ClientError::TimedOut { .. }))
    }

    fn is_migration(&self) -> bool {
        matches!(self.of_cluster(), Some(ClientError::TimedOut { tried, .. }) if tried == MIGRATING)
    }

    /// Returns whether this is a configuration error, which makes every start fail until an administrator corrects it.
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Identity(error) => exit_status::is_configuration_error(error),
            Self::Handover(error) => error.is_final(),
            _ => false,
        }
    }
}

/// Opens the client's sessions, one after another.
pub struct Connector {
    transport: Arc<dyn Transport>,
    metadata: MetadataClientSettings,
    settings: MountSettings,
    folder: PathBuf,
    cluster: ClusterId,
    /// The name in the client's certificate.
    certificate: String,
    /// The inode of the mount's root directory, once it has been resolved.
    root: Mutex<Option<InodeId>>,
}

impl Connector {
    /// Creates a connector for mounting the cluster directory `folder` on `mount_point`. Must be called on the runtime
    /// that will serve the mount.
    pub fn new(
        config: &NodeConfig,
        folder: &Path,
        mount_point: &Path,
        settings: MountSettings,
    ) -> Result<Self, StartError> {
        Self::with_state(config, folder, mount_point, settings, None)
    }

    /// Works like `new`. If `state` is given, the renewed certificate and the addresses of the metadata servers are
    /// saved in that directory, so the configuration's directory may be read-only.
    pub fn with_state(
        config: &NodeConfig,
        folder: &Path,
        mount_point: &Path,
        settings: MountSettings,
        state: Option<&Path>,
    ) -> Result<Self, StartError> {
        let renewed = state.map(|state| state.join(RENEWED));
        let identity = match &renewed {
            Some(renewed) => Identity::load_renewed(&config.identity, renewed)?,
            None => Identity::load(&config.identity)?,
        };
        identity.watch(Arc::new(SystemClock));
        let transport: Arc<dyn Transport> = Arc::new(QuicTransport::new(&identity)?);
        // Other processes may use the same files. A renewal keeps the key and replaces the file atomically, so it does
        // not matter which of them renews the certificate.
        let (file, clock) = (renewed.unwrap_or_else(|| config.identity.certificate.clone()), Arc::new(SystemClock));
        let servers = KnownServers::kept_beside(&file, config.metadata.clone());
        let known = servers.clone();
        keep_renewed(&identity, transport.clone(), move || known.list(), file, clock);
        let known = servers.clone();
        follow_access_list(&identity, transport.clone(), move || known.list(), servers.search.clone(), None);
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let client = format!("{host}:{} ({})", mount_point.display(), config.name);
        let mut metadata = MetadataClientSettings::new(servers, client);
        metadata.call_timeout = settings.call_timeout;
        cairn_runtime::machine::log();
        tracing::info!(
            most_uploads = most_slots(settings.uploads_at_once, settings.dirty_limit_bytes),
            read_ahead_kib = longest_window(BlockCache::budget_of(settings.read_memory_bytes) as u64) >> 10,
            "limits chosen for the memory options"
        );
        let (cluster, certificate) = (identity.peer().cluster, identity.peer().name.clone());
        Ok(Self {
            transport,
            metadata,
            settings,
            folder: folder.to_owned(),
            cluster,
            certificate,
            root: Mutex::default(),
        })
    }

    /// Mounts the directory with this inode number instead of looking up a path.
    #[must_use]
    pub fn with_root(self, root: InodeId) -> Self {
        Self { root: Mutex::new(Some(root)), ..self }
    }

    /// Returns the settings with which the client was started.
    pub fn settings(&self) -> &MountSettings {
        &self.settings
    }

    /// Returns the inode of the mount's root directory, if it is known already.
    pub fn root(&self) -> Option<InodeId> {
        *self.root.lock()
    }

    /// Opens a session and starts a `Filesystem` that uses the session. Even a hard mount does not wait for an unreachable
    /// cluster here, because a boot or a wrong address must not hang. It does wait for a migration.
    pub async fn connect(&self) -> Result<Arc<Filesystem>, StartError> {
        let deadline = tokio::time::Instant::now() + START_TIMEOUT;
        loop {
            match self.connect_after(None).await {
                Err(error) if error.is_timeout() && tokio::time::Instant::now() < deadline => {
                    tracing::warn!(%error, "no session yet; retrying");
                }
                Err(error) if error.is_migration() && self.settings.is_hard => {
                    tracing::warn!("no session yet, because {MIGRATING}; waiting");
                    service_notify::starting(&format!("Waiting: {MIGRATING}"), 2 * self.settings.call_timeout);
                }
                result => return result,
            }
        }
    }

    /// Works like [`Self::connect`], but resumes the session of a predecessor if that is possible.
    #[boxed]
    async fn connect_after(&self, former: Option<&Remains>) -> Result<Arc<Filesystem>, StartError> {
        let (events, received) = mpsc::unbounded_channel();
        let (transport, settings, clock) = (self.transport.clone(), self.metadata.clone(), Arc::new(SystemClock));
        let opened = match former {
            Some(former) => MetadataClient::reconnect(transport, settings, clock, events, former).await,
            None => MetadataClient::open(transport, settings, clock, events).await,
        };
        let metadata = opened.map_err(|error| self.no_session(error))?;
        tracing::info!(session = %metadata.session(), "session opened");
        let root = match self.root() {
            Some(root) => root,
            None => match chosen_root::find(&metadata, &self.folder).await {
                Ok(root) => root,
                Err(error) => {
                    // An error is ignored here, because the cluster ends an unclosed session when the session times
                    // out.
                    let _ = metadata.close(CLOSE_TIMEOUT).await;
                    return Err(error.into());
                }
            },
        };
        metadata.choose_root(*self.root.lock().get_or_insert(root));
        let settings = self.settings_of_session(metadata.grant().await?, root);
        let filesystem = Filesystem::start(self.backend(metadata, false), settings, received);
        cairn_runtime::task::spawn(publish_metrics(Arc::downgrade(&filesystem)));
        Ok(filesystem)
    }

    fn settings_of_session(&self, grant: KnownGrant, root: InodeId) -> MountSettings {
        let scope = Scope::of(self.cluster, &self.certificate, grant, root);
        let disk_cache = self.settings.disk_cache.as_ref().map(|cache| cache.in_scope(scope));
        let confined = grant.is_subdirectory.then(|| self.certificate.clone());
        let origin = Some(Origin { cluster: self.cluster, root, confined });
        MountSettings { disk_cache, origin, ..self.settings.clone().under(grant) }
    }

    fn no_session(&self, error: ClientError) -> StartError {
        let servers = self.metadata.servers.list().iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        StartError::Session { servers, error }
    }

    fn backend(&self, metadata: MetadataClient, is_handed_over: bool) -> Arc<dyn Backend> {
        let (transport, settings) = (self.transport.clone(), &self.settings);
        let chunk_settings = ChunkClientSettings {
            call_timeout: settings.call_timeout,
            reads_local_files: settings.reads_local_files,
            compresses: settings.compresses,
            most_uploads: most_slots(settings.uploads_at_once, settings.dirty_limit_bytes),
            ..ChunkClientSettings::default()
        };
        let tables: Arc<dyn TableSource> = Arc::new(metadata.clone());
        let transport: Arc<dyn Transport> = match settings.reads_local_files {
            true => Arc::new(LocalTransport::new(transport)),
            false => transport,
        };
        let chunks = ChunkClient::new(transport, tables, chunk_settings);
        let has_predecessor = is_handed_over || metadata.is_resumed();
        Arc::new(Cluster::new(metadata, chunks).reporting(settings.rates, has_predecessor))
    }

    /// Starts the journal of a new mount. Must be called before requests are served. Later sessions continue the
    /// journal.
    pub fn keep_journal(&self, journal: &Arc<Journal>, filesystem: &Filesystem, snapshots: &SnapshotTree) {
        journal.set_cluster(self.cluster);
        filesystem.keep_journal(journal, snapshots);
    }

    /// Checks that this process can continue the session of the running client that keeps the journal. This changes
    /// nothing, and opens the connection to the leader before applications have to wait.
    pub async fn check(&self, journal: &Journal) -> Result<(), StartError> {
        journal.check_cluster(self.cluster)?;
        let checked = succession::check_session(self.transport.clone(), self.metadata.clone(), journal.session()?);
        checked.await.map_err(|error| self.no_session(error))
    }

    /// Continues the session of a client that was suspended. That client must not continue, even if this call fails.
    /// The caller must call [`Filesystem::drop_leftovers`] as soon as it serves requests.
    #[boxed]
    pub async fn resume(
        &self,
        record: Record,
        journal: &Arc<Journal>,
        kernel: Arc<dyn KernelCaches>,
        snapshots: &SnapshotTree,
    ) -> Result<(Arc<Filesystem>, KernelLeftovers), StartError> {
        journal.check_cluster(self.cluster)?;
        if journal.session()? != record.session.key {
            let reason = "it belongs to another session than the journal".to_owned();
            return Err(HandoverError::Unusable { what: "handover record", reason }.into());
        }
        *self.root.lock() = Some(record.session.key.root);
        let (events, received) = mpsc::unbounded_channel();
        let (transport, clock) = (self.transport.clone(), Arc::new(SystemClock));
        let resumed = MetadataClient::resume(transport, self.metadata.clone(), clock, events, &record).await;
        let backend = self.backend(resumed.map_err(|error| self.no_session(error))?, true);
        let settings = self.settings_of_session(record.grant, record.session.key.root);
        let (filesystem, leftovers) = Filesystem::resume(backend, settings, received, record, snapshots).await;
        filesystem.set_kernel(kernel);
        filesystem.inherit_losses(journal);
        filesystem.keep_journal(journal, snapshots);
        cairn_runtime::task::spawn(publish_metrics(Arc::downgrade(&filesystem)));
        Ok((filesystem, leftovers))
    }

    /// Takes over the open files and the buffered changes of a client that has died. See [`Filesystem::recover`].
    #[boxed]
    pub async fn recover(
        &self,
        journal: &Arc<Journal>,
        kernel: Arc<dyn KernelCaches>,
        snapshots: &SnapshotTree,
    ) -> Result<(Arc<Filesystem>, KernelLeftovers), StartError> {
        journal.check_cluster(self.cluster)?;
        journal.settle_writes();
        let remains = journal.remains()?;
        *self.root.lock() = Some(remains.session.root);
        let filesystem = self.connect_after(Some(&remains)).await?;
        filesystem.set_kernel(kernel);
        let leftovers = filesystem.recover(&remains, snapshots).await?;
        filesystem.keep_journal(journal, snapshots);
        Ok((filesystem, leftovers))
    }

    /// Resumes or replaces the session whenever the cluster has ended it, and retries until that succeeds. A
    /// machine that was suspended or disconnected therefore recovers automatically.
    #[boxed]
    pub async fn keep_serving(self, serving: Arc<Serving>) {
        loop {
            let lost = serving.core();
            if !lost.has_lost_its_session() {
                drop(lost);
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            let (mut backoff, mut was_refused) = (BACKOFF, false);
            let (successor, leftovers) = loop {
                let delay = backoff.next_delay();
                match self.succeed(&lost).await {
                    Ok(successor) => break successor,
                    Err(ref error) if let Some(ClientError::Refused { reason }) = error.of_cluster() => {
                        if !std::mem::replace(&mut was_refused, true) {
                            tracing::error!(%error, "no new session yet; all calls fail while the cluster refuses it");
                        }
                        serving.refuse(reason);
                        // The next call gets its own attempt, so that it succeeds as soon as access is restored.
                        tokio::time::sleep(REFUSAL_PAUSE).await;
                        let _ = tokio::time::timeout(delay, serving.until_wanted()).await;
                        continue;
                    }
                    Err(error) => tracing::error!(
                        %error, again_in = ?delay,
                        "no new session yet; all calls wait until the client has opened one"
                    ),
                }
                tokio::time::sleep(delay).await;
            };
            serving.replace(successor.clone());
            drop(lost);
            cairn_runtime::task::spawn(async move { successor.drop_leftovers(leftovers).await });
        }
    }

    async fn succeed(&self, lost: &Filesystem) -> Result<(Arc<Filesystem>, KernelLeftovers), StartError> {
        let successor = self.connect_after(Some(&lost.remains())).await?;
        successor.set_kernel(lost.kernel());
        let leftovers = successor.inherit(lost).await?;
        Ok((successor, leftovers))
    }
}

/// Publishes the internal counters of a `Filesystem` to the metrics recorder once per second, until the `Filesystem` is
/// dropped.
async fn publish_metrics(filesystem: Weak<Filesystem>) {
    let mut counted = (0, 0);
    while let Some(filesystem) = filesystem.upgrade() {
        let (hits, misses) = filesystem.hits_and_misses();
        metrics::gauge!(MOUNT_DIRTY_BYTES).set(filesystem.dirty_bytes() as f64);
        metrics::gauge!(MOUNT_WRITE_GRANT_BYTES).set(filesystem.granted_bytes() as f64);
        metrics::gauge!(MOUNT_OPEN_FILES).set(filesystem.handles.open_handles() as f64);
        metrics::gauge!(MOUNT_LEASES).set(filesystem.leases_held() as f64);
        // The counters are incremented instead of set, because they also include the counts from earlier sessions.
        metrics::counter!(MOUNT_CACHE_HITS).increment(hits - counted.0);
        metrics::counter!(MOUNT_CACHE_MISSES).increment(misses - counted.1);
        counted = (hits, misses);
        drop(filesystem);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
