//! Administrative requests that set and list the grants of certificates, and list the owners of sessions.

use std::sync::Arc;

use cairn_net::transport::PeerIdentity;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::access::{Grant, GrantStatus, SessionOrigin};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_runtime::config::check_name;

use super::{grant_change, lease_report, mutations};
use crate::errors::invalid;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::{access, ancestry, cluster};
use crate::storage::ReadView;

/// The arguments of `AdminRequest::Grant`.
pub(super) struct Wanted {
    pub(super) certificate: String,
    pub(super) folder: Option<Vec<u8>>,
    pub(super) read_only: bool,
    pub(super) users: (u32, u32),
}

/// Returns the certificate and the network address of each session.
pub(super) fn sessions(context: &Context, leader: &Leader) -> Result<Vec<SessionOrigin>, ServiceError> {
    let view = context.group.view();
    let records = cluster::sessions(&*view).map_err(broken)?;
    let origins = records.into_iter().map(|record| {
        let certificate = access::session_owner(&*view, record.session).map_err(broken)?;
        let (session, opened) = (record.session, record.opened);
        Ok(SessionOrigin { session, certificate, address: leader.access.address(session), opened })
    });
    origins.collect()
}

/// Sets the grant of a certificate.
pub(super) async fn grant(
    context: &Context,
    leader: &Arc<Leader>,
    request: RequestId,
    by: &PeerIdentity,
    wanted: Wanted,
) -> Result<(), ServiceError> {
    check(&wanted.certificate)?;
    check_users(wanted.users)?;
    let grant = match &wanted.folder {
        None => None,
        Some(path) => Some(Grant {
            folder: resolve_directory(context, leader, path).await?,
            read_only: wanted.read_only,
            users: wanted.users,
        }),
    };
    grant_change::change(context, leader, (request, by), wanted.certificate, grant).await
}

/// Resolves the path of a directory for a setting that applies to its whole subtree.
pub(super) async fn resolve_directory(
    context: &Context,
    leader: &Arc<Leader>,
    path: &[u8],
) -> Result<InodeId, ServiceError> {
    context.group.linearize().await?;
    let folder = lease_report::resolve(context, leader, path).await?;
    let attributes = mutations::attributes(&*context.group.view(), folder).map_err(broken)?;
    match attributes.is_some_and(|attributes| attributes.kind == NodeKind::Directory) {
        true => Ok(folder),
        false => Err(invalid(format!("{:?} is not a directory", String::from_utf8_lossy(path)))),
    }
}

pub(super) fn check_users(users: (u32, u32)) -> Result<(), ServiceError> {
    match users.0 <= users.1 {
        true => Ok(()),
        false => Err(invalid("the first user ID of the range is greater than the last")),
    }
}

/// Returns the grants of all certificates.
pub(super) fn grants(view: &dyn ReadView) -> Result<Vec<GrantStatus>, ServiceError> {
    let grants = access::grants(view).map_err(broken)?.into_iter().map(|(certificate, grant, _)| {
        let path = grant.map(|grant| ancestry::path_of(view, grant.folder)).transpose().map_err(broken)?;
        Ok(GrantStatus { certificate, grant, path: path.flatten() })
    });
    grants.collect()
}

fn check(name: &str) -> Result<(), ServiceError> {
    check_name(name).map_err(|reason| invalid(format!("the name {reason}")))
}
