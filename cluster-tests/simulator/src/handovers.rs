//! Repeatedly replaces the `Filesystem` of a client by a planned handover, in the steps that `cairn-mount` takes.
//! The client's life continues, so the history allows no loss, and the reader's open files must stay readable.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::cluster::MetadataClient;
use cairn_client::filesystem::Filesystem;
use cairn_client::handover::Record;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::limits::SHARED_LEASE;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::clock::MachineClock;
use crate::programs::Mount;
use crate::successor::Client;
use crate::workload::Phase;

/// The longest time that programs wait for the earlier calls, and then for the suspension.
const PAUSE_LIMIT: Duration = Duration::from_secs(2);

/// The planned handovers of one client.
pub(crate) struct Handovers<'a> {
    pub(crate) client: &'a Client,
    pub(crate) mount: &'a Mount,
}

impl Handovers<'_> {
    /// Returns the last `Filesystem` when it has lost its session, or `None` if that has happened during a handover.
    pub(crate) async fn run(self, mut filesystem: Arc<Filesystem>, dice: &mut StdRng) -> Option<Arc<Filesystem>> {
        loop {
            let mut ended = filesystem.backend().metadata().session_ended();
            let rest = Duration::from_millis(dice.random_range(0..1500));
            if timeout(rest, ended.wait_for(|has_ended| *has_ended)).await.is_ok() {
                return Some(filesystem);
            }
            if self.client.workload.phase() != Phase::Work {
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
            filesystem = self.resume(&filesystem, &record).await?;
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
        let (transport, clock) = (self.client.transport.clone(), Arc::new(MachineClock));
        let client =
            MetadataClient::resume(transport, self.client.metadata.clone(), clock, events, &record).await.ok()?;
        let (backend, snapshots) = (self.client.backend(client), SnapshotTree::default());
        let (new, leftovers) = Filesystem::resume(backend, old.settings().clone(), received, record, &snapshots).await;
        if let Some(kernel) = &self.mount.kernel {
            new.set_kernel(kernel.clone());
        }
        let journal = self.client.journal().expect("a client that hands over keeps a journal");
        new.inherit_losses(&journal);
        new.keep_journal(&journal, &snapshots);
        self.client.workload.unsent.mounted(self.client.life, &new);
        self.serve(&new, "handover that succeeded");
        let serving = new.clone();
        cairn_runtime::task::spawn(async move { serving.drop_leftovers(leftovers).await });
        Some(new)
    }

    fn serve(&self, filesystem: &Arc<Filesystem>, path: &str) {
        if let Some(kernel) = &self.mount.kernel {
            kernel.allow_ttls(true);
        }
        self.mount.gate.open(filesystem.clone());
        self.client.workload.reached(path);
    }
}
