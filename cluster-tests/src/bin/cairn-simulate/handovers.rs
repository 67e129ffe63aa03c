//! Replaces the `Filesystem` of a client again and again by a planned handover, in the steps that `cairn-mount` takes.
//! The client's life continues, so the history allows no loss, and the reader's open files must stay readable.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::backend::{Backend, Cluster};
use cairn_client::cluster::{ChunkClient, ChunkClientSettings, MetadataClient, MetadataClientSettings, TableSource};
use cairn_client::filesystem::Filesystem;
use cairn_client::handover::Record;
use cairn_client::snapshots::SnapshotTree;
use cairn_cluster_tests::checker::Life;
use cairn_net::transport::Transport;
use cairn_proto::limits::SHARED_LEASE;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::clock::MachineClock;
use crate::programs::Mount;
use crate::workload::{CALL_TIMEOUT, Phase, Workload};

/// The longest time that programs wait for the earlier calls, and then for the suspension.
const PAUSE_LIMIT: Duration = Duration::from_secs(2);

/// What a client needs to start its successors.
pub(crate) struct Handovers {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) settings: MetadataClientSettings,
    pub(crate) mount: Mount,
    pub(crate) life: Life,
    pub(crate) workload: Arc<Workload>,
}

/// Returns the backend of a session.
pub(crate) fn backend(transport: Arc<dyn Transport>, client: MetadataClient) -> Arc<dyn Backend> {
    let settings = ChunkClientSettings { call_timeout: CALL_TIMEOUT, ..ChunkClientSettings::default() };
    let tables: Arc<dyn TableSource> = Arc::new(client.clone());
    Arc::new(Cluster::new(client, ChunkClient::new(transport, tables, settings)))
}

impl Handovers {
    /// Returns when the session has ended.
    pub(crate) async fn run(self, mut filesystem: Arc<Filesystem>, seed: u64) {
        let mut dice = StdRng::seed_from_u64(seed ^ 0x43);
        loop {
            let mut fenced = filesystem.backend().metadata().fenced();
            let rest = Duration::from_millis(dice.random_range(0..1500));
            if timeout(rest, fenced.wait_for(|fenced| *fenced)).await.is_ok() {
                return;
            }
            if self.workload.phase() != Phase::Work {
                continue;
            }
            let Some(record) = self.suspend(&filesystem).await else {
                self.cancel(&filesystem, "handover that failed");
                continue;
            };
            // Sometimes the successor starts so late that the shared leases expire.
            let gap = if dice.random_bool(0.2) { 3000 } else { 20 };
            sleep(Duration::from_millis(dice.random_range(0..gap))).await;
            if dice.random_bool(0.2) {
                self.cancel(&filesystem, "handover that was refused");
                continue;
            }
            match self.resume(&filesystem, &record).await {
                Some(successor) => filesystem = successor,
                None => return,
            }
        }
    }

    async fn suspend(&self, filesystem: &Arc<Filesystem>) -> Option<Vec<u8>> {
        if let Some(kernel) = &self.mount.kernel {
            kernel.allow_ttls(false);
            sleep(SHARED_LEASE).await;
        }
        timeout(PAUSE_LIMIT, self.mount.gate.close()).await.ok()?;
        filesystem.suspend(&SnapshotTree::default(), PAUSE_LIMIT).await.ok()
    }

    fn cancel(&self, filesystem: &Arc<Filesystem>, path: &str) {
        filesystem.go_on();
        self.serve(filesystem, path);
    }

    /// Returns `None` if the session has ended.
    async fn resume(&self, old: &Filesystem, bytes: &[u8]) -> Option<Arc<Filesystem>> {
        let record = Record::decode(bytes).expect("a client reads its own record");
        let (events, received) = mpsc::unbounded_channel();
        let (transport, clock) = (self.transport.clone(), Arc::new(MachineClock));
        let client = MetadataClient::resume(transport, self.settings.clone(), clock, events, &record).await.ok()?;
        let (backend, snapshots) = (backend(self.transport.clone(), client), SnapshotTree::default());
        let (new, leftovers) = Filesystem::resume(backend, old.settings().clone(), received, record, &snapshots).await;
        if let Some(kernel) = &self.mount.kernel {
            new.set_kernel(kernel.clone());
        }
        self.workload.unsent.mounted(self.life, &new);
        self.serve(&new, "handover that succeeded");
        new.drop_leftovers(leftovers).await;
        Some(new)
    }

    fn serve(&self, filesystem: &Arc<Filesystem>, path: &str) {
        if let Some(kernel) = &self.mount.kernel {
            kernel.allow_ttls(true);
        }
        self.mount.gate.open(filesystem.clone());
        self.workload.reached(path);
    }
}
