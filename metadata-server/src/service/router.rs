//! [`MetadataService`] is the single request handler behind a metadata server's QUIC endpoint.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_net::identity::KnownCertificates;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler, Transport};
use cairn_proto::clock::Clock;
use cairn_proto::protocol::{Service, ServiceError};
use cairn_runtime::telemetry::{AuditLog, Pages};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::status_page::StatusPage;
use super::{JoiningAuthority, admin, chunk_control, joining, metadata};
use crate::errors::invalid;
use crate::leader::access::access_lists;
use crate::leader::access::audit_trail::{AuditTrail, SeenRequests};
use crate::leader::cluster::data_directory::DataDirectory;
use crate::leader::context::Context;
use crate::leader::leadership::CurrentLeader;
use crate::leader::options::ServiceOptions;
use crate::leader::{background, migration};
use crate::raft::{MetadataGroup, RaftService};

/// Handles all requests to a metadata server, and runs the leader's background tasks while this server is the leader.
pub struct MetadataService {
    context: Arc<Context>,
    leader: Arc<CurrentLeader>,
    raft: RaftService,
    leading: Mutex<Option<JoinHandle<()>>>,
}

impl MetadataService {
    /// Starts the service for the group. Must be called inside a tokio runtime.
    pub fn start(
        group: Arc<MetadataGroup>,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        options: ServiceOptions,
    ) -> Arc<Self> {
        let raft = RaftService::new(group.clone());
        let leader = Arc::new(CurrentLeader::new(group.clone()));
        let context = Arc::new(Context::new(group, transport, clock, options));
        let (followed, led) = (context.clone(), leader.clone());
        let leading = cairn_runtime::task::spawn(async move {
            tokio::select! {
                () = background::follow_leadership(followed.clone(), led.clone()) => {}
                () = access_lists::follow_state(&followed, &led) => {}
                never = migration::follow(&followed, &led) => never,
            }
        });
        Arc::new(Self { context, leader, raft, leading: Mutex::new(Some(leading)) })
    }

    /// Makes this server enforce the access list. Also enables the reports that tell administrators when certificates
    /// expire.
    pub fn report_certificates(&self, known: KnownCertificates) {
        // A server has only one identity, so this is set only once.
        let _ = self.context.certificates.set(known);
        // If this call fails, it logs the error, and the background task tries again.
        let _ = access_lists::Refresh::new(&self.context, false).run();
    }

    /// Sets the audit log. While this server is the leader, it records removals, renames and permission changes in that
    /// log.
    pub fn audit_to(&self, log: AuditLog) {
        // A server has only one audit log, so this is set only once.
        let _ = self.context.audit.set(AuditTrail { log, seen: SeenRequests::default() });
    }

    /// Enables reporting the free space of this server's data directory to administrators.
    pub fn report_free_space(&self, folder: DataDirectory) {
        // A server has only one data directory, so this is set only once.
        let _ = self.context.data.set(folder);
    }

    /// Allows machines to join with tokens. Must be called before the server accepts requests.
    pub fn enable_joining(&self, authority: JoiningAuthority) {
        // A server has only one joining CA, so this is set only once.
        let _ = self.context.joining.set(authority);
    }

    /// Returns the status page of the cluster.
    pub fn status_page(&self) -> Arc<dyn Pages> {
        Arc::new(StatusPage::new(self.context.clone()))
    }

    /// Returns whether this server is the leader and is handling requests as the leader.
    pub fn is_leading(&self) -> bool {
        self.leader.get_even_if_suspended().is_ok()
    }

    /// Checks that this server takes part in a working group. If the check fails, the error gives the reason.
    pub async fn readiness(&self) -> Result<(), String> {
        self.leader.check_not_superseded().map_err(|error| error.to_string())?;
        self.context.group.readiness().await?;
        let migration = self.context.upgrade.lock().migration.clone().filter(|_| !self.is_leading());
        migration.map_or(Ok(()), |progress| Err(format!("the metadata is being migrated: {progress}")))
    }

    /// Stops the leader's background tasks and makes waiting long polls return. Requests that arrive afterwards are
    /// redirected. The Raft group keeps running, and must be shut down separately after this call.
    pub async fn shutdown(&self) {
        let leading = self.leading.lock().take();
        if let Some(leading) = leading {
            leading.abort();
            let _ = leading.await;
        }
        self.leader.set(None);
    }
}

#[async_trait]
impl RequestHandler for MetadataService {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let (context, leader) = (&self.context, &self.leader);
        if matches!(incoming.service, Service::Metadata | Service::ChunkControl) {
            leader.check_not_superseded()?;
        }
        let answer = match incoming.service {
            Service::Raft => return self.raft.handle(peer, incoming).await,
            Service::Metadata => metadata::handle(context, leader, &peer, &incoming).await,
            Service::ChunkControl => chunk_control::handle(context, leader, &peer, &incoming).await,
            Service::Admin => {
                admin::handle(context, leader, &peer, &incoming).await.and_then(|reply| Answer::message(&reply))
            }
            Service::Joining => {
                joining::handle(context, leader, &peer, &incoming).await.and_then(|reply| Answer::message(&reply))
            }
            Service::Chunk => Err(invalid("this is a metadata server; block requests must be sent to a chunk server")),
        };
        if let Err(error @ ServiceError::Internal { .. }) = &answer {
            tracing::error!(request = incoming.request.0, peer = peer.name, %error, "a request failed");
        }
        answer
    }

    fn admits_guests(&self) -> bool {
        self.context.joining.get().is_some()
    }
}
