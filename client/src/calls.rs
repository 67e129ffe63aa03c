//! Runs the calls of a program that uses the file system without a kernel.

use std::sync::Arc;

use cairn_proto::ids::RequestId;

use crate::cluster::ClientError;
use crate::detached_call::{keep, run_detached};
use crate::filesystem::{Caller, Filesystem};
use crate::on_behalf_of::on_behalf_of;
use crate::serving::Serving;

/// Runs calls on the current session, as one user and within the timeout.
#[derive(Clone)]
pub struct Calls {
    /// The current session.
    pub serving: Arc<Serving>,
    owner: (u32, u32),
}

impl Calls {
    /// Creates a runner for the user and the group in `owner`.
    pub fn new(serving: Arc<Serving>, owner: (u32, u32)) -> Self {
        Self { serving, owner }
    }

    /// Runs a call to completion. A result that arrives after the timeout is dropped. If that result is a handle,
    /// dropping it closes the handle.
    pub async fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        operation: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller) -> F + Send + 'static,
    ) -> Result<T, ClientError> {
        let (serving, (uid, gid)) = (self.serving.clone(), self.owner);
        let caller = Caller { request: RequestId::random(), uid, gid, umask: 0, keeps_suid_sgid: uid == 0 };
        let work = on_behalf_of(uid, async move { call(serving.ready().await, caller).await });
        let timeout = self.serving.core().bound();
        run_detached(timeout, operation, work, keep).await
    }
}
