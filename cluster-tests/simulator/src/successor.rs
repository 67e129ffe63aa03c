//! Starts the `Filesystem` of a client, and its successors after the loss of a session or after a crash, in the steps
//! that `cairn-mount` takes.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::backend::{Backend, Cluster};
use cairn_client::cluster::{
    ChunkClient, ChunkClientSettings, ClientError, ClientEvent, MetadataClient, MetadataClientSettings, NoCache,
    TableSource,
};
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::session_recovery::KernelLeftovers;
use cairn_client::handover::{Journal, Remains};
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::SnapshotTree;
use cairn_cluster_tests::checker::Life;
use cairn_net::transport::Transport;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::{LeaseRecall, Mutation};
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::sync::mpsc;

use crate::clock::MachineClock;
use crate::planted::Planted;
use crate::sim_kernel::SimKernel;
use crate::workload::{CALL_TIMEOUT, Workload};

/// The delay before the next attempt to get a session.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// What all instances of `Filesystem` in one client process have in common.
pub(crate) struct Client {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) metadata: MetadataClientSettings,
    pub(crate) settings: MountSettings,
    pub(crate) kernel: Option<Arc<SimKernel>>,
    pub(crate) life: Life,
    pub(crate) workload: Arc<Workload>,
    pub(crate) planted: Option<Planted>,
}

impl Client {
    /// Returns the backend of a session.
    pub(crate) fn backend(&self, client: MetadataClient) -> Arc<dyn Backend> {
        // Equal blocks thus arrive in both forms.
        let compresses = !client.session().0.is_multiple_of(3);
        let settings = ChunkClientSettings { call_timeout: CALL_TIMEOUT, compresses, ..ChunkClientSettings::default() };
        let tables: Arc<dyn TableSource> = Arc::new(client.clone());
        Arc::new(Cluster::new(client, ChunkClient::new(self.transport.clone(), tables, settings)))
    }

    async fn connect(&self, former: Option<&Remains>) -> Result<Arc<Filesystem>, ClientError> {
        let (events, mut received) = mpsc::unbounded_channel();
        let (transport, settings, clock) = (self.transport.clone(), self.metadata.clone(), Arc::new(MachineClock));
        let backend = self.backend(match former {
            Some(former) => MetadataClient::reconnect(transport, settings, clock, events, former).await?,
            None => MetadataClient::open(transport, settings, clock, events).await?,
        });
        if self.planted == Some(Planted::RecallAnsweredEarly) {
            received = answer_early(backend.clone(), received);
        }
        let filesystem = Filesystem::start(backend, self.settings.clone(), received);
        if let Some(kernel) = &self.kernel {
            filesystem.set_kernel(kernel.clone());
        }
        Ok(filesystem)
    }

    /// Opens the journal that the supervisor holds, if there is one.
    pub(crate) fn journal(&self) -> Option<Arc<Journal>> {
        self.workload.journals.lock().get(&self.life).map(journal)
    }

    /// Returns the first `Filesystem` of the process, or `None` if it follows a crash and the session is over.
    pub(crate) async fn start(&self) -> Option<Arc<Filesystem>> {
        let (workload, tree) = (&self.workload, SnapshotTree::default());
        let Some(journal) = self.journal() else {
            let filesystem = until_done(|| self.connect(None)).await;
            workload.session_opened(self.life, filesystem.backend().session());
            workload.unsent.mounted(self.life, &filesystem);
            if workload.is_supervised.load(Ordering::Relaxed) {
                let file = memfd_create("journal", MemfdFlags::CLOEXEC).expect("a file in memory").into();
                filesystem.keep_journal(&journal(&file), &tree);
                workload.journals.lock().insert(self.life, file);
            }
            return Some(filesystem);
        };
        let (filesystem, leftovers) = until_done(|| async {
            let remains = journal.remains().expect("a client reads the journal of its predecessor");
            let filesystem = self.connect(Some(&remains)).await?;
            let leftovers = filesystem.recover(&remains, &tree).await?;
            Ok((filesystem, leftovers))
        })
        .await;
        filesystem.keep_journal(&journal, &tree);
        self.continue_with(filesystem, leftovers, "recovery from a journal")
    }

    /// Returns the successor of a `Filesystem` that has lost its session, or `None` if the session is over.
    pub(crate) async fn succeed(&self, lost: &Filesystem) -> Option<Arc<Filesystem>> {
        let (filesystem, leftovers) = until_done(|| async {
            let filesystem = self.connect(Some(&lost.remains())).await?;
            let leftovers = filesystem.inherit(lost).await?;
            Ok((filesystem, leftovers))
        })
        .await;
        filesystem.release_what_was_closed(lost);
        self.continue_with(filesystem, leftovers, "resumed session")
    }

    /// In the history, a life ends with its session, so its programs do not continue with a new session.
    fn continue_with(
        &self,
        filesystem: Arc<Filesystem>,
        leftovers: KernelLeftovers,
        path: &str,
    ) -> Option<Arc<Filesystem>> {
        self.workload.life_of(filesystem.backend().session())?;
        self.workload.unsent.mounted(self.life, &filesystem);
        self.workload.reached(path);
        let serving = filesystem.clone();
        cairn_runtime::task::spawn(async move { serving.drop_leftovers(leftovers).await });
        Some(filesystem)
    }
}

fn journal(file: &File) -> Arc<Journal> {
    Journal::new(file.try_clone().expect("a descriptor")).expect("a journal in memory")
}

async fn until_done<T, F: Future<Output = Result<T, ClientError>>>(attempt: impl Fn() -> F) -> T {
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => tracing::info!(%error, "no session yet"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The planted bug: acknowledges each recall, and releases an exclusive lease, as soon as the recall arrives.
fn answer_early(
    backend: Arc<dyn Backend>,
    mut received: mpsc::UnboundedReceiver<ClientEvent>,
) -> mpsc::UnboundedReceiver<ClientEvent> {
    let (events, forwarded) = mpsc::unbounded_channel();
    cairn_runtime::task::spawn(async move {
        while let Some(event) = received.recv().await {
            if let ClientEvent::Recall(LeaseRecall { inode, ticket, .. }) | ClientEvent::ReleaseCheck(inode, ticket) =
                &event
            {
                if matches!(event, ClientEvent::Recall(LeaseRecall { exclusive: true, .. })) {
                    let give_up = Mutation::GiveUpExclusive { inodes: vec![*inode] };
                    drop(backend.submit(RequestId::random(), give_up, Arc::new(NoCache)).await);
                }
                // Errors are ignored, because the regular acknowledgment follows.
                drop(backend.recall_done(*ticket, false).await);
            }
            if events.send(event).is_err() {
                return;
            }
        }
    });
    forwarded
}
