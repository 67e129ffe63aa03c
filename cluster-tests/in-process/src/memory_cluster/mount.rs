//! Mounts of the cluster in memory, and calls on them as a program makes them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_client::cluster::{ClientError, LeaseClock, MetadataClient, MetadataClientSettings};
use cairn_client::detached_call::{keep, run_detached};
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::handover::{Record, Remains};
use cairn_client::kernel_caches::KernelCaches;
use cairn_client::open_files::OpenOptions;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::ids::{InodeId, RequestId, SessionId};
use cairn_proto::name::Name;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::MemoryCluster;
use super::backend::MemoryBackend;
use super::metadata_server::ADDRESS;
use super::network::Network;
use super::time::limit;

/// A mount, and its session.
pub struct Mount {
    /// What the kernel would call.
    pub filesystem: Arc<Filesystem>,
    /// Its session.
    pub session: SessionId,
    /// Until when its leases are valid.
    pub leases: Arc<LeaseClock>,
    network: Arc<Network>,
}

impl Mount {
    /// Loses all further messages of this client, but not those that another client sends about its session.
    pub fn kill(&self) {
        self.network.is_dead.store(true, Ordering::SeqCst);
    }

    /// Starts a successor that resumes this mount's session if the cluster allows that. It has inherited nothing yet.
    pub async fn reconnect(&self, former: &Remains) -> Self {
        let Network { cluster, certificate, .. } = &*self.network;
        let (network, (events, received)) = (network(cluster, certificate), mpsc::unbounded_channel());
        let metadata =
            MetadataClient::reconnect(network.clone(), client_settings(), cluster.server.clock(), events, former);
        let metadata = metadata.await.expect("a session");
        let (session, leases) = (metadata.session(), metadata.leases().clone());
        let backend = Arc::new(MemoryBackend { cluster: cluster.clone(), metadata });
        let filesystem = Filesystem::start(backend, self.filesystem.settings().clone(), received);
        Self { filesystem, session, leases, network }
    }

    /// Starts a successor that continues this mount's session from a record.
    pub async fn resume(
        &self,
        record: &[u8],
        kernel: Arc<dyn KernelCaches>,
        snapshots: &SnapshotTree,
    ) -> Result<Self, ClientError> {
        let Network { cluster, certificate, .. } = &*self.network;
        let (record, network) = (Record::decode(record).expect("a record"), network(cluster, certificate));
        let (events, received) = mpsc::unbounded_channel();
        let clock = cluster.server.clock();
        let metadata = MetadataClient::resume(network.clone(), client_settings(), clock, events, &record).await?;
        let (session, leases) = (metadata.session(), metadata.leases().clone());
        let backend = Arc::new(MemoryBackend { cluster: cluster.clone(), metadata });
        let settings = self.filesystem.settings().clone();
        let (filesystem, leftovers) = Filesystem::resume(backend, settings, received, record, snapshots).await;
        filesystem.set_kernel(kernel);
        filesystem.drop_leftovers(leftovers).await;
        Ok(Self { filesystem, session, leases, network })
    }
}

fn network(cluster: &Arc<MemoryCluster>, certificate: &'static str) -> Arc<Network> {
    Arc::new(Network { cluster: cluster.clone(), certificate, is_dead: AtomicBool::new(false) })
}

fn client_settings() -> MetadataClientSettings {
    // A session ends when another client of its name opens one.
    let client = format!("mount {:x}", rand::random::<u64>());
    MetadataClientSettings {
        call_timeout: limit(Duration::from_secs(5)),
        attempt_timeout: Duration::from_secs(5),
        ..MetadataClientSettings::new(vec![ADDRESS], client)
    }
}

/// Returns a mount of the cluster whose leases are already valid.
pub async fn mount(cluster: &Arc<MemoryCluster>) -> Mount {
    mount_with(cluster, true).await
}

/// Like [`mount`]. With `delays_names`, the mount may perform namespace operations locally.
pub async fn mount_with(cluster: &Arc<MemoryCluster>, delays_names: bool) -> Mount {
    mount_as(cluster, impatient(delays_names)).await
}

/// Settings of a mount that waits for nothing long.
pub fn impatient(delays_names: bool) -> MountSettings {
    MountSettings {
        delays_names,
        dirty_limit_bytes: 12 << 20,
        commit_batch_bytes: 1 << 20,
        flush_interval: Duration::from_millis(150),
        read_release_delay: Duration::from_millis(60),
        write_release_delay: Duration::from_millis(30),
        block_cache_bytes: 1 << 20,
        call_timeout: limit(Duration::from_secs(5)),
        ..MountSettings::default()
    }
}

/// A mount with these settings.
pub async fn mount_as(cluster: &Arc<MemoryCluster>, settings: MountSettings) -> Mount {
    mount_under(cluster, "test", settings).await
}

/// The same under the name of a certificate, with its grant.
pub async fn mount_under(cluster: &Arc<MemoryCluster>, certificate: &'static str, settings: MountSettings) -> Mount {
    let (events, received) = mpsc::unbounded_channel();
    let network = network(cluster, certificate);
    let metadata = MetadataClient::open(network.clone(), client_settings(), cluster.server.clock(), events)
        .await
        .expect("a session");
    let (session, leases) = (metadata.session(), metadata.leases().clone());
    let settings = settings.under(metadata.grant().await.expect("its grant"));
    let backend = Arc::new(MemoryBackend { cluster: cluster.clone(), metadata });
    let filesystem = Filesystem::start(backend, settings, received);
    until("leases count", || leases.read().shared_valid()).await;
    Mount { filesystem, session, leases, network }
}

/// Waits for something that must come.
pub async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let (begun, limit) = (Instant::now(), limit(Duration::from_secs(10)));
    while !condition() {
        assert!(begun.elapsed() < limit, "not within {limit:?}: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Root calls.
pub fn caller() -> Caller {
    Caller { request: RequestId::random(), uid: 0, gid: 0, umask: 0, keeps_suid_sgid: true }
}

/// For reading.
pub fn read_only() -> OpenOptions {
    OpenOptions::default()
}

/// For reading and writing.
pub fn read_write() -> OpenOptions {
    OpenOptions { write: true, ..OpenOptions::default() }
}

/// For appending.
pub fn append() -> OpenOptions {
    OpenOptions { write: true, append: true, ..OpenOptions::default() }
}

/// A name.
pub fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("a name")
}

/// Makes or opens a file in the root directory.
pub async fn create(filesystem: &Arc<Filesystem>, text: &str) -> (InodeId, u64) {
    let (attributes, handle) =
        filesystem.create(caller(), InodeId::ROOT, name(text), 0o644, read_write()).await.expect("create");
    (attributes.inode, handle)
}

/// Writes through a handle.
pub async fn write(filesystem: &Arc<Filesystem>, handle: u64, offset: u64, data: &[u8]) {
    let handle = filesystem.handle(handle).unwrap();
    filesystem.write(caller(), &handle, offset, Bytes::copy_from_slice(data)).await.unwrap();
}

/// All bytes of a small file.
pub async fn read(filesystem: &Arc<Filesystem>, handle: u64) -> Vec<u8> {
    filesystem.read(RequestId::random(), &filesystem.handle(handle).unwrap(), 0, 1 << 20).await.unwrap()
}

/// fsync of a program that waits no longer than this. It is not done by then.
pub async fn sync_too_slow(filesystem: &Arc<Filesystem>, handle: u64, bound: Duration) {
    let syncing = filesystem.clone();
    let result = run_detached(bound, "fsync", async move { sync(&syncing, handle).await }, keep).await;
    assert!(matches!(result, Err(ClientError::TimedOut { .. })), "{result:?}");
}

/// fsync.
pub async fn sync(filesystem: &Arc<Filesystem>, handle: u64) -> Result<(), ClientError> {
    filesystem.sync(RequestId::random(), &filesystem.handle(handle).unwrap()).await
}
