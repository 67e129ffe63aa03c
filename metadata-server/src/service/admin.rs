//! `Service::Admin` handles requests from `cairnctl`. Other metadata servers also use it, for example to query a
//! server's clock.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::{Role, ServiceError};

use super::expected_transfers::expect_transfers;
use super::inspection::{self, Viewer};
use super::{
    access_report, block_report, classes, disk_places, folder_replicas, gateways, identities, lease_report,
    lock_report, maintenance, management, parity_check, plan, quota_admin, snapshot_admin, status, status_report,
    suspension, tokens, trash,
};
use crate::errors::{forbidden, invalid};
use crate::leader::cluster::{backups, members};
use crate::leader::context::{Context, broken, unexpected};
use crate::leader::defrag;
use crate::leader::leadership::{CurrentLeader, Leader};
use crate::leader::replication::{availability, drain, early_repair};
use crate::leader::sessions::session_end;
use crate::leader::snapshots::health;
use crate::namespace::command::{Action, Appointment, Outcome};
use crate::namespace::{self, access, cluster};

/// Handles one administrative request.
pub(super) async fn handle(
    context: &Arc<Context>,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    incoming: &Incoming,
) -> Result<AdminReply, ServiceError> {
    let message = incoming.message::<AdminRequest>()?;
    if peer.role != Role::Admin && !is_for_members(peer, &message) {
        let reason = format!("{:?} has the role {}; only an administrator may do this", peer.name, peer.role.as_str());
        return Err(forbidden(reason));
    }
    // Every server answers the requests about itself. All other requests need the leader.
    let leader = match message {
        AdminRequest::Local => return Ok(AdminReply::Local(status::local(context))),
        AdminRequest::Progress => return Ok(AdminReply::Progress(context.group.progress())),
        AdminRequest::GroupProgress => return Ok(AdminReply::GroupProgress(context.group.members_progress().await)),
        AdminRequest::Describe => {
            let (program, room) = (members::own_program(), members::own_disk_space(context).await);
            return Ok(AdminReply::Described { program, room });
        }
        AdminRequest::EndSuspension => {
            return suspension::confirm(context, current, peer, incoming).await.map(|()| AdminReply::Done);
        }
        _ if suspension::permits(&message) => current.get_even_if_suspended()?,
        _ => current.get()?,
    };
    match message {
        AdminRequest::Local
        | AdminRequest::Describe
        | AdminRequest::Progress
        | AdminRequest::GroupProgress
        | AdminRequest::EndSuspension => Err(invalid("this request should have been handled at an earlier stage")),
        AdminRequest::Status => {
            leader.second_group.check()?;
            Ok(AdminReply::Status(Box::new(status::cluster_status(context, &leader).await?)))
        }
        AdminRequest::Report { part_timeout_ms } => {
            leader.second_group.check()?;
            let part_timeout = Duration::from_millis(part_timeout_ms.into());
            let (status, details) = status_report::gather(context, &leader, part_timeout).await?;
            Ok(AdminReply::Report(Box::new(status), Box::new(details)))
        }
        AdminRequest::ReplaceMetadata { lost, new } => {
            tracing::warn!(
                request = incoming.request.0, by = peer.name, %lost, new = %new.node,
                "replacing a metadata server"
            );
            context.group.replace_member(lost, new).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::AllocateMetadataNode => {
            match context.group.propose(incoming.request, Action::AllocateMetadataNode).await? {
                Outcome::MetadataNode(node) => Ok(AdminReply::NodeId(node)),
                other => Err(unexpected(&other)),
            }
        }
        AdminRequest::Leases(of) => {
            Ok(AdminReply::Leases(Box::new(lease_report::report(context, &leader, &of).await?)))
        }
        AdminRequest::Locks { path } => {
            let report = lock_report::report(context, &leader, path.as_deref()).await?;
            Ok(AdminReply::Locks(Box::new(report)))
        }
        AdminRequest::EvictSession { session } => {
            evict(context, &leader, incoming.request, peer, session).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::Redundancy => {
            let count = leader.replica_counter.count_now(context, &leader.chunk_servers).await?;
            Ok(AdminReply::Redundancy(Box::new(count.result)))
        }
        AdminRequest::SlowDisks => {
            let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
            // Commands find the leader with this request or with `Status`, before they change anything.
            leader.second_group.check()?;
            Ok(AdminReply::SlowDisks(leader.chunk_servers.slow_disks(timeout, now)))
        }
        AdminRequest::Account => {
            Ok(AdminReply::Account(Box::new(crate::leader::space::report(context, &leader).await?)))
        }
        AdminRequest::Check { disk, after, repair } => {
            Ok(AdminReply::Checked(Box::new(block_report::check(context, &leader, (disk, after), repair).await?)))
        }
        AdminRequest::Paths { inodes, after } => block_report::paths(context, inodes, after).await,
        AdminRequest::Sessions => Ok(AdminReply::Sessions(access_report::sessions(context, &leader)?)),
        AdminRequest::Revoke(revocation) => {
            identities::revoke(context, &leader, incoming.request, peer, revocation).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::Identities { from } => {
            Ok(AdminReply::Identities(identities::list(context, &leader, from).await?))
        }
        AdminRequest::AdmitKey { key, has_joined } => {
            identities::admit(context, &leader, incoming.request, peer, (key, has_joined)).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::RequireKeyRecords => {
            identities::require_records(context, &leader, incoming.request, peer).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::Revocations => {
            Ok(AdminReply::Revocations(access::revocations(&*context.fresh_view().await?).map_err(broken)?))
        }
        AdminRequest::Grant { certificate, folder, read_only, users } => {
            let wanted = access_report::Wanted { certificate, folder, read_only, users };
            access_report::grant(context, &leader, incoming.request, peer, wanted).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::Grants => Ok(AdminReply::Grants(access_report::grants(&*context.fresh_view().await?)?)),
        AdminRequest::Availability { without } => {
            Ok(AdminReply::Availability(availability::report(context, &leader, &without).await?))
        }
        AdminRequest::SetWeight { of, percent } => {
            tracing::info!(request = incoming.request.0, by = peer.name, ?of, percent, "changing a placement weight");
            drain::set_weight(context, &leader, incoming.request, of, percent).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::StartRepair { servers } => {
            let servers = early_repair::start(context, &leader, &servers).await?;
            if !servers.is_empty() {
                tracing::warn!(request = incoming.request.0, by = peer.name, ?servers, "starting repair early");
            }
            Ok(AdminReply::RepairStarted(servers))
        }
        AdminRequest::RefusedServers => Ok(AdminReply::RefusedServers(leader.refused.list(context.clock.monotonic()))),
        AdminRequest::ConfirmMove { name, address } => {
            tracing::info!(request = incoming.request.0, by = peer.name, %name, %address, "confirming a move");
            super::chunk_control::confirm_move(context, &leader, incoming.request, &name, address).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::ConfirmWipe { name } => {
            tracing::info!(request = incoming.request.0, by = peer.name, %name, "confirming a wipe");
            super::admission::confirm_wipe(context, &leader, &name).map(|()| AdminReply::Done)
        }
        AdminRequest::Maintenance => {
            crate::leader::cluster::maintenance::list(context, &leader).await.map(AdminReply::Maintenance)
        }
        AdminRequest::BeginMaintenance { servers, for_s } => {
            let objections = maintenance::begin(context, &leader, (incoming.request, peer), servers, for_s).await?;
            Ok(AdminReply::Objections(objections))
        }
        AdminRequest::EndMaintenance { servers } => {
            maintenance::end(context, (incoming.request, peer), servers).await.map(|()| AdminReply::Done)
        }
        AdminRequest::ClientConditions => {
            let (timeout, now) = (context.options.timings.chunk_timeout, context.clock.monotonic());
            let running = leader.chunk_servers.running(timeout, now);
            Ok(AdminReply::ClientConditions(leader.client_conditions.list(&running, now)))
        }
        AdminRequest::DiskPlaces => Ok(AdminReply::DiskPlaces(disk_places::list(context, &leader).await)),
        AdminRequest::Workers => Ok(AdminReply::Workers(leader.workers.list(context.clock.monotonic()))),
        AdminRequest::DirectoryHealth { directory } => {
            Ok(AdminReply::DirectoryHealth(Box::new(health::report_on(context, &leader, directory).await?)))
        }
        AdminRequest::ExpectTransfers { path, within_s } => {
            let health = expect_transfers(context, &leader, incoming.request, peer, (path, within_s)).await?;
            Ok(AdminReply::DirectoryHealth(Box::new(health)))
        }
        AdminRequest::SharedRanges => Ok(AdminReply::SharedRanges(defrag::status::count_shared(context).await?)),
        AdminRequest::Defrag { enable } => {
            if let Some(enabled) = enable {
                tracing::info!(request = incoming.request.0, by = peer.name, enabled, "switching defragmentation");
                context.group.propose(incoming.request, Action::SetDefrag { enabled }).await?;
            }
            Ok(AdminReply::Defrag(defrag::status::report(context, &leader).await?))
        }
        AdminRequest::Snapshot(message) => {
            snapshot_admin::handle(context, &leader, peer, incoming, message).await.map(AdminReply::Snapshot)
        }
        AdminRequest::Quota(message) => {
            quota_admin::handle(context, &leader, peer, incoming, message).await.map(AdminReply::Quota)
        }
        AdminRequest::Trash(message) => {
            trash::administer(context, &leader, peer, incoming, message).await.map(AdminReply::Trash)
        }
        AdminRequest::AppointManager { certificate } => {
            management::appoint(context, incoming.request, peer, certificate).await.map(|()| AdminReply::Done)
        }
        AdminRequest::Managers => {
            Ok(AdminReply::Managers(access::managers(&*context.fresh_view().await?).map_err(broken)?))
        }
        AdminRequest::Catalog(message) => {
            gateways::administer(context, &leader, peer, incoming, message).await.map(AdminReply::Catalog)
        }
        AdminRequest::Weights => Ok(AdminReply::Weights(drain::list(context, &leader).await?)),
        AdminRequest::RemoveChunkServer { name } => {
            tracing::warn!(request = incoming.request.0, by = peer.name, name, "removing a chunk server");
            drain::remove(context, &leader, incoming.request, name).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::AddMetadata { new } => {
            let name = new.name.clone();
            tracing::warn!(
                request = incoming.request.0, by = peer.name, new = %new.node, name = %new.name,
                "adding a metadata server"
            );
            context.group.add_member(new).await?;
            leader.keys.has_entered(&name);
            Ok(AdminReply::Done)
        }
        AdminRequest::RemoveMetadata { node } => {
            tracing::warn!(request = incoming.request.0, by = peer.name, %node, "removing a metadata server");
            context.group.remove_member(node).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::LeadMetadata { node } => {
            maintenance::check_may_lead(context, node)?;
            tracing::warn!(
                request = incoming.request.0, by = peer.name, %node,
                "transferring the leadership on request"
            );
            context.group.hand_over(Some(node)).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::CreateToken { roles, uses, valid_s, folder, read_only, users } => {
            let wanted = tokens::Wanted { roles, uses, valid_s, folder, read_only, users };
            let token = tokens::create(context, &leader, incoming, wanted, Appointment::None).await?;
            Ok(AdminReply::Token(Box::new(token)))
        }
        AdminRequest::CreateManagerToken { uses, valid_s, folder } => {
            let roles = vec![Role::Mount];
            let wanted = tokens::Wanted { roles, uses, valid_s, folder, read_only: false, users: (0, u32::MAX) };
            let token = tokens::create(context, &leader, incoming, wanted, Appointment::Manager).await?;
            Ok(AdminReply::Token(Box::new(token)))
        }
        AdminRequest::ManagerTokens => Ok(AdminReply::ManagerTokens(tokens::list_for_managers(context).await?)),
        AdminRequest::Tokens => Ok(AdminReply::Tokens(tokens::list(context).await?)),
        AdminRequest::RemoveToken { token } => {
            tokens::remove(context, incoming, token).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::BeginBackup { keep_s } => {
            let keep = Duration::from_secs(keep_s);
            tracing::info!(request = incoming.request.0, by = peer.name, "starting a metadata backup");
            Ok(AdminReply::BackupBegun(Box::new(
                backups::begin(context, &leader.backups, incoming.request, keep).await?,
            )))
        }
        AdminRequest::ReadBackup { backup, from } => {
            Ok(AdminReply::BackupPage(Box::new(backups::read(context, &leader.backups, backup, from).await?)))
        }
        AdminRequest::EndBackup { backup } => {
            backups::end(context, &leader.backups, incoming.request, backup).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::Backups => {
            let view = context.fresh_view().await?;
            let all = namespace::backups::all(&*view).map_err(broken)?;
            Ok(AdminReply::Backups(all, namespace::backups::kept_blocks(&*view).map_err(broken)?))
        }
        AdminRequest::ForgetBackup { backup } => {
            tracing::warn!(
                request = incoming.request.0, by = peer.name, %backup,
                "removing the record of a metadata backup"
            );
            context.group.propose(incoming.request, Action::ForgetBackup { backup }).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::SetReplicas { folder, replicas } => {
            let folder = access_report::resolve_directory(context, &leader, &folder).await?;
            tracing::info!(
                request = incoming.request.0, by = peer.name, %folder, ?replicas,
                "setting the replication factor of a directory"
            );
            folder_replicas::set_replicas(context, &leader, incoming.request, folder, replicas).await?;
            Ok(AdminReply::Done)
        }
        AdminRequest::SetClass { path, class } => {
            let directory = access_report::resolve_directory(context, &leader, &path).await?;
            tracing::info!(request = incoming.request.0, by = peer.name, %directory, ?class, "setting a storage class");
            folder_replicas::set(context, &leader, incoming.request, directory, class).await.map(|()| AdminReply::Done)
        }
        AdminRequest::Inspect(message) => {
            inspection::handle(context, &leader, Viewer::ADMINISTRATOR, message).await.map(AdminReply::Inspect)
        }
        AdminRequest::Plan(change) => Ok(AdminReply::Plan(plan::answer(context, &leader, change).await?)),
        AdminRequest::Disks => Ok(AdminReply::Disks(plan::disks(context, &leader).await?)),
        AdminRequest::StoredData => Ok(AdminReply::StoredData(classes::stored_data(context, &leader).await?)),
        AdminRequest::Classes => Ok(AdminReply::Classes(classes::report(context, &leader).await?)),
        AdminRequest::LabelDisks { disks, label } => {
            tracing::info!(request = incoming.request.0, by = peer.name, ?disks, ?label, "labelling disks");
            plan::label_disks(context, &leader, incoming.request, (disks, label)).await.map(|()| AdminReply::Done)
        }
        AdminRequest::VerifyShards { disk, after } => {
            Ok(AdminReply::Checked(Box::new(parity_check::verify(context, &leader, (disk, after)).await?)))
        }
        AdminRequest::CheckParity { disk, after, repair } => {
            Ok(AdminReply::Checked(Box::new(parity_check::check(context, &leader, (disk, after), repair).await?)))
        }
        AdminRequest::Replicas => Ok(AdminReply::Replicas(folder_replicas::report(context, &leader).await?)),
    }
}

/// Returns whether another metadata server may also send this request. Servers query each other's clocks and
/// programs, and fetch the data for their status pages. A server that has joined with a token also adds itself to
/// the group.
fn is_for_members(peer: &PeerIdentity, message: &AdminRequest) -> bool {
    match message {
        AdminRequest::Local
        | AdminRequest::Describe
        | AdminRequest::Progress
        | AdminRequest::GroupProgress
        | AdminRequest::Status
        | AdminRequest::Report { .. }
        | AdminRequest::Availability { .. }
        | AdminRequest::EndSuspension
        | AdminRequest::Maintenance => true,
        AdminRequest::AddMetadata { new } => new.name == peer.name,
        _ => false,
    }
}

async fn evict(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    peer: &PeerIdentity,
    session: SessionId,
) -> Result<(), ServiceError> {
    let client = {
        let view = context.fresh_view().await?;
        // An expired session has only its owner left. The eviction prevents its client from resuming it.
        let owner = access::session_owner(&*view, session).map_err(broken)?;
        cluster::session(&*view, session).map_err(broken)?.map(|record| record.client).or(owner)
    };
    let Some(client) = client else { return Err(lease_report::no_session(session)) };
    tracing::warn!(request = request.0, by = peer.name, %session, client, "evicting a session");
    session_end::evict(context, leader, request, session).await
}
