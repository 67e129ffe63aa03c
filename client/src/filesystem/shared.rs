//! The resources that all components of a file system use. This module contains no file system logic.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use parking_lot::RwLock;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::returned_pages::ReturnedPages;
use crate::backend::Backend;
use crate::calls::detached_call::Bound;
use crate::calls::order::Order;
use crate::cluster::ClientError;
use crate::handover::JournalLink;
use crate::kernel::kernel_caches::{KernelCaches, NoKernel};
use crate::lease_manager::LeaseManager;
use crate::lock_table::{LockTable, RecentUnlocks};
use crate::loss_reports::{self, Loss, SAVE_TIMEOUT, Unsaved};
use crate::open_files::OpenFiles;
use crate::settings::MountSettings;

/// The connection to the cluster and to the kernel, the settings, and the tables of leases, files and locks.
pub(super) struct Shared {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) settings: MountSettings,
    pub(super) runtime: Handle,
    pub(super) leases: Arc<LeaseManager>,
    pub(super) files: Arc<OpenFiles>,
    pub(super) locks: Arc<LockTable>,
    pub(super) unlocks: RecentUnlocks,
    pub(super) unsaved: Unsaved,
    pub(super) journal: JournalLink,
    /// The changes that have been sent, by the inodes that they affect. Only these can take effect when they are late.
    pub(super) sent: Arc<Order<InodeId>>,
    pub(super) returned_pages: Arc<ReturnedPages>,
    /// Whether a handover or a recovery is in progress, so that the kernel cannot be notified. Recalls and idle
    /// leases wait.
    pub(super) paused: watch::Sender<bool>,
    kernel: RwLock<Arc<dyn KernelCaches>>,
}

impl Shared {
    /// Creates empty tables. Must be called on the runtime that is to run the background tasks.
    pub(super) fn new(backend: Arc<dyn Backend>, settings: MountSettings, is_paused: bool) -> Arc<Self> {
        let leases = Arc::new(LeaseManager::new(backend.leases(), settings.cache));
        let journal = JournalLink::default();
        Arc::new(Self {
            backend,
            runtime: Handle::current(),
            files: Arc::new(OpenFiles::new(leases.clone(), journal.clone(), !settings.idmap)),
            settings,
            unlocks: RecentUnlocks::default(),
            unsaved: Unsaved::new(journal.clone()),
            leases,
            locks: Arc::new(LockTable::new(journal.clone())),
            journal,
            sent: Arc::default(),
            returned_pages: Arc::default(),
            paused: watch::Sender::new(is_paused),
            kernel: RwLock::new(Arc::new(NoKernel)),
        })
    }

    /// Sets the kernel whose caches are invalidated when leases end. Until this is called, no reply to the kernel may
    /// have a TTL.
    pub(super) fn set_kernel(&self, kernel: Arc<dyn KernelCaches>) {
        *self.kernel.write() = kernel;
    }

    pub(super) fn kernel(&self) -> Arc<dyn KernelCaches> {
        self.kernel.read().clone()
    }

    /// Returns the timeout for an application's call.
    pub(super) fn bound(&self) -> Bound {
        Bound::new(self.settings.call_timeout, self.backend.transport())
    }

    /// Waits for the writebacks of a file's mappings that have timed out.
    pub(super) async fn wait_for_late_pages(&self, inode: InodeId) -> Result<(), ClientError> {
        self.returned_pages.late(inode).ended_within(self.settings.call_timeout).await
    }

    /// Waits until the changes of an inode that have timed out have an outcome.
    pub(super) async fn wait_for_late_changes(&self, inode: InodeId) -> Result<(), ClientError> {
        self.sent.late([inode]).ended_within(self.settings.call_timeout).await
    }

    /// Waits for the writebacks and the late changes that must precede an unlock of a file, however long they take. A lock
    /// can protect any file.
    pub(super) async fn await_writebacks(&self, inode: InodeId) {
        self.kernel().await_writebacks().await;
        self.returned_pages.late(inode).ended().await;
        self.sent.all_late().ended().await;
    }

    /// Returns the work that saves and reports losses. From this call on, the client keeps their data until it is saved.
    pub(super) fn report_losses(
        self: &Arc<Self>,
        reason: String,
        losses: Vec<Loss>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let (shared, report) = (self.clone(), self.unsaved.keep(&losses));
        async move {
            let Some(saving) =
                loss_reports::report(&*shared.backend, &shared.settings, &reason, losses, SAVE_TIMEOUT).await
            else {
                return shared.unsaved.saved(report);
            };
            if shared.unsaved.bytes_besides(report) >= shared.settings.dirty_limit_bytes {
                tracing::error!(
                    "too much lost data is waiting to be saved, so there is no further attempt for this part"
                );
                return shared.unsaved.saved(report);
            }
            let (mut ended, weak) = (shared.backend.metadata().session_ended(), Arc::downgrade(&shared));
            cairn_runtime::task::spawn_on(&shared.runtime, async move {
                tokio::select! {
                    () = saving => weak.upgrade().into_iter().for_each(|shared| shared.unsaved.saved(report)),
                    // The next `Filesystem` takes the data over.
                    () = async { drop(ended.wait_for(|has_ended| *has_ended).await) } => {}
                }
            });
        }
    }

    /// Returns the error for a call that fails because the session has ended.
    pub(super) fn session_is_over(&self) -> ClientError {
        ClientError::SessionEnded { session: self.backend.session() }
    }
}
