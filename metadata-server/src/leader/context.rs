//! The resources that request handlers and background tasks share: the Raft group, the transport, the clock and the
//! options.

use std::sync::{Arc, LazyLock, OnceLock};

use cairn_net::identity::KnownCertificates;
use cairn_net::transport::Transport;
use cairn_proto::clock::Clock;
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::admin::Upgrade;
use parking_lot::Mutex;

use super::access::audit_trail::AuditTrail;
use super::access::joining_authority::JoiningAuthority;
use super::access::list_cache::AccessLists;
use super::cluster::data_directory::DataDirectory;
use super::options::ServiceOptions;
use super::read_queue::ReadQueue;
use super::replication::table_cache::TableCache;
use crate::errors::{internal, invalid};
use crate::namespace::cluster;
use crate::namespace::command::{Action, Outcome};
use crate::raft::MetadataGroup;
use crate::storage::{ReadView, StorageError, in_background};

/// The maximum number of reads in [`Context::unbounded_reads`] that run at once. This is half of the threads that tokio
/// starts for blocking work.
const UNBOUNDED_READS: usize = 256;

/// The resources of all handlers and background tasks.
pub(crate) struct Context {
    pub(crate) group: Arc<MetadataGroup>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: ServiceOptions,
    pub(crate) table: TableCache,
    /// The queries that read too much for a thread that handles requests. The first of them creates the queue, whose
    /// size must follow the runtime of the requests and not that of the workers.
    pub(crate) long_queries: LazyLock<ReadQueue>,
    /// The reads of snapshots, holds and usage. No page limits their work, so queries must not wait behind them.
    pub(crate) unbounded_reads: ReadQueue,
    pub(crate) access_lists: Arc<AccessLists>,
    /// The certificates that are reported to administrators. A simulated server has no certificates.
    pub(crate) certificates: OnceLock<KnownCertificates>,
    /// The audit log, if one is configured.
    pub(crate) audit: OnceLock<AuditTrail>,
    /// The data directory, whose free space is reported to administrators. It is not set in a simulated server.
    pub(crate) data: OnceLock<DataDirectory>,
    /// The joining CA, if one is configured.
    pub(crate) joining: OnceLock<JoiningAuthority>,
    /// The progress of this server's migration, and its checkpoint.
    pub(crate) upgrade: Mutex<Upgrade>,
}

impl Context {
    pub(crate) fn new(
        group: Arc<MetadataGroup>,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        options: ServiceOptions,
    ) -> Self {
        let (certificates, audit, data) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        let (table, access_lists, joining) = (TableCache::default(), Arc::default(), OnceLock::new());
        Self {
            group,
            transport,
            clock,
            options,
            table,
            long_queries: LazyLock::new(ReadQueue::for_this_runtime),
            unbounded_reads: ReadQueue::new(UNBOUNDED_READS),
            access_lists,
            certificates,
            audit,
            data,
            joining,
            upgrade: Mutex::default(),
        }
    }

    /// Returns the CA with which this server issues certificates.
    pub(crate) fn joining_authority(&self) -> Result<&JoiningAuthority, ServiceError> {
        let reason = "this metadata server has no [joining] section in its configuration; run \
                      `cairnctl cluster joining` for instructions";
        self.joining.get().ok_or_else(|| invalid(reason))
    }

    /// Returns a view that includes everything that was committed before this call.
    pub(crate) async fn fresh_view(&self) -> Result<Box<dyn ReadView + Send + Sync>, ServiceError> {
        self.group.linearize().await?;
        Ok(self.group.view())
    }

    /// Returns a view without waiting for the state machine (see [`MetadataGroup::confirm_leadership`]). Keep-alives
    /// use it, so that a checkpoint or a slow disk costs no client its leases. This is safe only because the leader
    /// stops renewing a session's leases before it proposes to take them away.
    pub(crate) async fn leader_view(&self) -> Result<Box<dyn ReadView + Send + Sync>, ServiceError> {
        self.group.confirm_leadership().await?;
        Ok(self.group.view())
    }

    /// Returns the partition table in this server's current state.
    pub(crate) fn partition_table(&self) -> Result<Arc<PartitionTable>, ServiceError> {
        let view = self.group.view();
        self.table.table(&*view).map_err(broken)
    }

    /// Proposes an action that nobody has asked for. Unlike a requested change, it does not end the way back after an
    /// upgrade.
    pub(crate) async fn propose(&self, action: Action) -> Result<Outcome, ServiceError> {
        self.group.propose(RequestId::NONE, action).await
    }
}

/// Logs a storage error and converts it to an error for the caller.
pub(crate) fn broken(error: StorageError) -> ServiceError {
    tracing::error!(%error, "cannot read the metadata state");
    internal(format!("cannot read the metadata state: {error}; see this server's log"))
}

/// Rejects the request of a session that does not exist in the view.
pub(crate) fn require_session(view: &dyn ReadView, session: SessionId) -> Result<(), ServiceError> {
    cluster::served_epoch(view, session).map_err(broken)?.map(drop).ok_or(ServiceError::SessionEnded { session })
}

/// Returns the error for an outcome that does not match the proposed action.
pub(crate) fn unexpected(outcome: &Outcome) -> ServiceError {
    internal(format!("the state machine returned an unexpected result: {outcome:?}"))
}

/// Runs a large read of the state on a thread that may block. Its long scans do not fill the engine's cache.
pub(crate) async fn read_state<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, ServiceError> {
    match cairn_runtime::blocking::run(move || in_background(read)).await {
        Ok(result) => result.map_err(broken),
        Err(error) => Err(internal(format!("cannot read the metadata state: {error}"))),
    }
}
