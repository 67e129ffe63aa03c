//! Mounts of the cluster in memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::cluster::{ClientError, LeaseClock, MetadataClient, MetadataClientSettings};
use cairn_client::filesystem::Filesystem;
use cairn_client::handover::{Record, Remains};
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::clock::{Clock, Timestamp};
use cairn_proto::ids::SessionId;
use cairn_runtime::boxed;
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
    #[boxed]
    pub async fn reconnect(&self, former: &Remains) -> Self {
        let Network { cluster, certificate, .. } = &*self.network;
        let (network, (events, received)) = (Network::new(cluster, certificate), mpsc::unbounded_channel());
        let metadata =
            MetadataClient::reconnect(network.transport(), client_settings(), cluster.server.clock(), events, former);
        let metadata = metadata.await.expect("a session");
        let (session, leases) = (metadata.session(), metadata.leases().clone());
        let backend = Arc::new(MemoryBackend { cluster: cluster.clone(), metadata });
        let filesystem = Filesystem::start(backend, self.filesystem.settings().clone(), received);
        Self { filesystem, session, leases, network }
    }

    /// Starts a successor that continues this mount's session from a record.
    #[boxed]
    pub async fn resume(
        &self,
        record: &[u8],
        kernel: Arc<dyn KernelCaches>,
        snapshots: &SnapshotTree,
    ) -> Result<Self, ClientError> {
        let Network { cluster, certificate, .. } = &*self.network;
        let (record, network) = (Record::decode(record).expect("a record"), Network::new(cluster, certificate));
        let (events, received) = mpsc::unbounded_channel();
        let clock = cluster.server.clock();
        let metadata = MetadataClient::resume(network.transport(), client_settings(), clock, events, &record).await?;
        let (session, leases) = (metadata.session(), metadata.leases().clone());
        let backend = Arc::new(MemoryBackend { cluster: cluster.clone(), metadata });
        let settings = self.filesystem.settings().clone();
        let (filesystem, leftovers) = Filesystem::resume(backend, settings, received, record, snapshots).await;
        filesystem.set_kernel(kernel);
        filesystem.drop_leftovers(leftovers).await;
        Ok(Self { filesystem, session, leases, network })
    }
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

/// Starts a cluster with one mount.
#[boxed]
pub async fn one_mount() -> (Arc<MemoryCluster>, Arc<Filesystem>) {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount(&cluster).await.filesystem;
    (cluster, filesystem)
}

/// Starts a cluster with two mounts.
#[boxed]
pub async fn two_mounts() -> (Arc<MemoryCluster>, Arc<Filesystem>, Arc<Filesystem>) {
    let (cluster, first) = one_mount().await;
    let second = mount(&cluster).await.filesystem;
    (cluster, first, second)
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
        read_memory_bytes: 1 << 20,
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
    mount_with_clock(cluster, certificate, settings, cluster.server.clock()).await
}

/// A clock that is some milliseconds ahead of another one.
struct Skewed(Arc<dyn Clock>, i128);

impl Clock for Skewed {
    fn wall(&self) -> Timestamp {
        Timestamp::from_nanos(self.0.wall().as_nanos() + self.1 * 1_000_000)
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

/// A mount on a machine whose clock is ahead of the cluster's, or behind it.
pub async fn mount_skewed(cluster: &Arc<MemoryCluster>, settings: MountSettings, ahead_ms: i128) -> Mount {
    mount_with_clock(cluster, "test", settings, Arc::new(Skewed(cluster.server.clock(), ahead_ms))).await
}

#[boxed]
async fn mount_with_clock(
    cluster: &Arc<MemoryCluster>,
    certificate: &'static str,
    settings: MountSettings,
    clock: Arc<dyn Clock>,
) -> Mount {
    let (events, received) = mpsc::unbounded_channel();
    let network = Network::new(cluster, certificate);
    let metadata =
        MetadataClient::open(network.transport(), client_settings(), clock, events).await.expect("a session");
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
