//! What requests and background work share: the group, the way to other servers, the clock, the options.

use std::sync::{Arc, OnceLock};

use cairn_common::clock::Clock;
use cairn_common::identity::KnownCertificates;
use cairn_common::ids::RequestId;
use cairn_common::partition_table::PartitionTable;
use cairn_common::protocol::ServiceError;
use cairn_common::transport::Transport;

use super::audit_trail::AuditTrail;
use super::data_folder::DataFolder;
use super::held_lists::AccessLists;
use super::joining_authority::JoiningAuthority;
use super::options::ServiceOptions;
use super::table_cache::TableCache;
use crate::namespace::command::{Action, Outcome};
use crate::raft::MetadataGroup;
use crate::storage::{ReadView, StorageError};

/// Shared by all handlers and background tasks.
pub(crate) struct Context {
    pub(crate) group: Arc<MetadataGroup>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: ServiceOptions,
    pub(crate) table: TableCache,
    pub(crate) access_lists: AccessLists,
    /// For the report to administrators; a simulated server has none.
    pub(crate) certificates: OnceLock<KnownCertificates>,
    /// If the configuration wants one.
    pub(crate) audit: OnceLock<AuditTrail>,
    /// For the report to administrators; a simulated server has none.
    pub(crate) data: OnceLock<DataFolder>,
    /// If the configuration names one.
    pub(crate) joining: OnceLock<JoiningAuthority>,
}

impl Context {
    pub(crate) fn new(
        group: Arc<MetadataGroup>,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        options: ServiceOptions,
    ) -> Self {
        let (certificates, audit, data) = (OnceLock::new(), OnceLock::new(), OnceLock::new());
        let (table, access_lists, joining) = (TableCache::default(), AccessLists::default(), OnceLock::new());
        Self { group, transport, clock, options, table, access_lists, certificates, audit, data, joining }
    }

    /// Returns the authority with which this server issues certificates.
    pub(crate) fn joining_authority(&self) -> Result<&JoiningAuthority, ServiceError> {
        let reason = "this metadata server has no [joining] in its configuration: `cairnctl cluster joining` says how";
        self.joining.get().ok_or_else(|| ServiceError::Invalid { reason: reason.to_owned() })
    }

    /// A view that shows all that was committed before this call.
    pub(crate) async fn fresh_view(&self) -> Result<Box<dyn ReadView + Send + Sync>, ServiceError> {
        self.group.linearize().await?;
        Ok(self.group.view())
    }

    /// The partition table as this server's state has it.
    pub(crate) fn partition_table(&self) -> Result<Arc<PartitionTable>, ServiceError> {
        let view = self.group.view();
        self.table.table(&*view).map_err(broken)
    }

    /// Proposes on behalf of nobody's request.
    pub(crate) async fn propose(&self, action: Action) -> Result<Outcome, ServiceError> {
        self.group.propose(RequestId::random(), action).await
    }
}

/// A storage error on the way to a client. The server's log has it, too.
pub(crate) fn broken(error: StorageError) -> ServiceError {
    tracing::error!(%error, "the state cannot be read");
    ServiceError::Internal { reason: format!("the metadata state cannot be read: {error}; see this server's log") }
}

/// An outcome that does not belong to the action.
pub(crate) fn unexpected(outcome: &Outcome) -> ServiceError {
    ServiceError::Internal { reason: format!("the state machine answered with {outcome:?}") }
}

/// Reads much of the state, on a thread that may block.
pub(crate) async fn read_state<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, ServiceError> {
    match cairn_common::blocking::run(read).await {
        Ok(result) => result.map_err(broken),
        Err(error) => Err(ServiceError::Internal { reason: format!("reading the metadata state: {error}") }),
    }
}
