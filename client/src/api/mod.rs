//! The interface for programs that use a cluster without mounting it: the S3 gateway, the CSI driver and the transfers.
//!
//! A [`Client`] has the same caches, leases and guarantees as a mounted file system. Unlike a kernel, it does not check
//! permission bits or access control lists. The servers still enforce the certificate's grant.
//!
//! The methods return boxed futures, so the code behind them is compiled only in this crate.

mod file;
mod inodes;
mod path;
mod requests;
mod snapshot_file;

use std::any::Any;
use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::load::{LoadSource, Process};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::AbortHandle;

pub use self::file::OpenFile;
pub use self::path::{Resolved, View, parts_of};
pub use self::snapshot_file::OpenSnapshotFile;
use crate::calls::context::on_behalf_of;
use crate::calls::detached_call::{keep, run_detached};
use crate::cluster::{ClientError, Measured};
use crate::filesystem::shutdown::Unstored;
use crate::filesystem::{Caller, Filesystem};
use crate::lifecycle::serving::Serving;
use crate::lifecycle::startup::{Connector, StartError};

/// A call in progress. It fails after the client's call timeout. It still runs to completion after a timeout, and also
/// if it is dropped, so it may take effect. A [pinned](Client::pinned) client differs in both respects.
pub type Call<T> = BoxFuture<'static, Result<T, ClientError>>;

/// The file system as one user sees it. Clones share the session. Call [`Self::close`], or buffered changes may be lost.
#[derive(Clone)]
pub struct Client {
    serving: Arc<Serving>,
    /// The task that opens a new session whenever the current one has ended.
    renewal: Option<AbortHandle>,
    user: (u32, u32),
    purpose: Option<&'static str>,
    is_pinned: bool,
}

impl Client {
    /// Opens a session, and acts in it as the user root.
    pub fn connect(connector: &Connector) -> BoxFuture<'_, Result<Self, StartError>> {
        Box::pin(async { Ok(Self::of(connector.connect().await?)) })
    }

    /// Acts as the user root in a session that is already open.
    pub fn of(core: Arc<Filesystem>) -> Self {
        Self { serving: Arc::new(Serving::new(core)), renewal: None, user: (0, 0), purpose: None, is_pinned: false }
    }

    /// Opens a new session whenever the current one has ended, until [`Self::close`]. Calls wait in the meantime.
    #[must_use]
    pub fn keep_session(self, connector: Connector) -> Self {
        Self {
            renewal: Some(cairn_runtime::task::spawn(connector.keep_serving(self.serving.clone())).abort_handle()),
            ..self
        }
    }

    /// Stores all changes and closes the session.
    pub fn close(&self) -> BoxFuture<'_, Result<(), Unstored>> {
        self.renewal.iter().for_each(AbortHandle::abort);
        Box::pin(async { self.serving.core().shut_down().await })
    }

    /// Returns a client that acts as another user and group.
    #[must_use]
    pub fn as_user(&self, uid: u32, gid: u32) -> Self {
        Self { user: (uid, gid), ..self.clone() }
    }

    /// Returns a client whose timeouts name this purpose instead of the operation.
    #[must_use]
    pub fn for_purpose(&self, purpose: &'static str) -> Self {
        Self { purpose: Some(purpose), ..self.clone() }
    }

    /// Returns a client for long work that must not continue in a new session. Its calls run in the caller's task, and
    /// a change waits for as long as the cluster has no quorum. Run each step with [`Self::within_timeout`].
    #[must_use]
    pub fn pinned(&self) -> Self {
        Self { user: self.user, is_pinned: true, ..Self::of(self.serving.core()) }
    }

    /// Waits until there is a usable session, and returns a client that is pinned to it.
    pub async fn pinned_when_ready(&self) -> Result<Self, ClientError> {
        Ok(Self { user: self.user, is_pinned: true, ..Self::of(self.serving.ready().await?) })
    }

    /// Returns whether calls can be served now.
    pub fn has_session(&self) -> bool {
        !self.serving.core().may_have_lost_its_session()
    }

    /// Returns the certificate's grant.
    pub fn grant(&self) -> Grant {
        self.serving.core().settings().grant.grant
    }

    /// Returns whether the certificate's grant includes the user root.
    pub fn may_act_as_root(&self) -> bool {
        self.grant().has_root()
    }

    /// Returns whether the certificate's grant confines the client to a subdirectory.
    pub fn is_in_subdirectory(&self) -> bool {
        self.serving.core().settings().grant.is_subdirectory
    }

    /// Returns whether directories may differ in their storage class, and thus in their free space.
    pub fn has_storage_classes(&self) -> bool {
        self.serving.core().backend().has_folder_pools()
    }

    /// Takes the client's internal locks, and thus blocks if the client hangs. It does not need the cluster.
    pub fn probe_locks(&self) {
        let core = self.serving.core();
        let _ = (core.dirty_bytes(), core.leases_held());
    }

    /// Runs work to completion, but waits for it only until the call timeout. A late result is dropped.
    pub fn within_timeout<T: Send + 'static>(&self, what: &'static str, work: Call<T>) -> Call<T> {
        // With the result in a box, all calls share the code of the timeout.
        let work = self.detach(what, Box::pin(async move { Ok(Box::new(work.await?) as Box<dyn Any + Send>) }));
        Box::pin(async move { Ok(*work.await?.downcast().expect("the work returns this type")) })
    }

    fn detach(&self, what: &'static str, work: Call<Box<dyn Any + Send>>) -> Call<Box<dyn Any + Send>> {
        Box::pin(run_detached(self.serving.core().bound(), self.purpose.unwrap_or(what), work, keep))
    }

    fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        what: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller) -> F + Send + 'static,
    ) -> Call<T> {
        let measured = self.measure(None);
        self.run_unmeasured(what, move |core, caller| call(core, caller).inspect(move |_| drop(measured)))
    }

    /// Counts a call as load of this process.
    fn measure(&self, inode: Option<InodeId>) -> Measured {
        self.serving.measure((0, Some(self.user.0)), inode, || {
            let name = std::fs::read_to_string("/proc/self/comm").unwrap_or_default().trim_end().to_owned();
            LoadSource { process: Some(Process { pid: std::process::id(), name }), ..LoadSource::default() }
        })
    }

    fn run_unmeasured<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
        &self,
        what: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller) -> F + Send + 'static,
    ) -> Call<T> {
        let (serving, caller, is_pinned) = (self.serving.clone(), caller(self.user), self.is_pinned);
        let work: Call<T> = Box::pin(async move {
            let core = if is_pinned { serving.core() } else { serving.ready().await? };
            call(core, caller).await
        });
        if is_pinned { work } else { self.within_timeout(what, Box::pin(on_behalf_of(caller.uid, work))) }
    }
}

/// Returns the credentials of a user and a group, for one call.
fn caller((uid, gid): (u32, u32)) -> Caller {
    Caller { request: RequestId::random(), uid, gid, umask: 0, keeps_suid_sgid: uid == 0 }
}
