//! Handles the requests of S3 gateways, and the requests of administrators about the gateways' catalog.

use std::sync::Arc;

use cairn_net::transport::{Incoming, PeerIdentity};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::catalog::{
    AccessKey, AnonymousReads, BucketCreation, CatalogReply, CatalogRequest, Credentials, DAY_SECONDS, GatewayReply,
    GatewayRequest, KeyUser, MAX_ACCESS_KEYS, MAX_ANONYMOUS_PREFIXES, MAX_BUCKETS, MAX_GROUPS, MAX_LIFECYCLE_BYTES,
    MAX_PREFIX_BYTES, check_bucket_name,
};
use cairn_proto::protocol::{FsError, Role, ServiceError};
use cairn_runtime::config::check_name;

use super::access_report::resolve_directory;
use super::snapshot_admin::PAGE_PATH_BYTES;
use super::tokens;
use crate::errors::{forbidden, invalid};
use crate::leader::access::access_lists;
use crate::leader::context::{Context, broken, read_state, unexpected};
use crate::leader::leadership::Leader;
use crate::namespace::command::{Action, Appointment, CatalogChange, Outcome};
use crate::namespace::{access, catalog};

/// The reason for a failure after a path was resolved.
const REMOVED: &str = "the directory has been removed in the meantime";

/// Handles a request from a client, if its certificate is a gateway.
pub(super) async fn serve(
    context: &Context,
    peer: &PeerIdentity,
    request: RequestId,
    message: GatewayRequest,
) -> Result<Result<GatewayReply, FsError>, ServiceError> {
    let view = context.fresh_view().await?;
    let Some(grant) = access::gateway_grant(&*view, &peer.name).map_err(broken)? else {
        let name = &peer.name;
        let reason = format!("the certificate {name} is not a gateway; run `cairnctl grant add {name} --gateway`");
        return Err(forbidden(reason));
    };
    let change = match message {
        GatewayRequest::FetchAll { keys, buckets } => {
            let (keys, buckets) = read_state(move || catalog::fetch_all(&*view, &grant, keys, buckets)).await?;
            return Ok(Ok(GatewayReply::WholeCatalog { keys, buckets }));
        }
        GatewayRequest::Settings { directory } => {
            let settings = Box::new(catalog::settings_within(&*view, &grant, directory).map_err(broken)?);
            return Ok(Ok(GatewayReply::Settings(settings)));
        }
        GatewayRequest::SteadyTime { since } => {
            return Ok(Ok(GatewayReply::SteadyTime(context.group.steady_time(since).await)));
        }
        GatewayRequest::LastMove { directory, path } => {
            let time = read_state(move || catalog::last_move(&*view, &grant, directory, &path)).await?;
            return Ok(time.map(GatewayReply::LastMove));
        }
        GatewayRequest::CreateBucket { name, directory, key } => {
            check_bucket_name(&name).map_err(invalid)?;
            let key = read_state(move || catalog::key_name_within(&*view, &grant, &key)).await?;
            let Some(key) = key else { return Ok(Err(FsError::AccessDenied)) };
            CatalogChange::CreateBucket { name, directory, within: grant.folder, key: Some(key) }
        }
        GatewayRequest::SetLifecycle { directory, lifecycle: None } => {
            CatalogChange::SetLifecycle { directory, within: grant.folder, lifecycle: None }
        }
        GatewayRequest::SetLifecycle { directory, lifecycle: Some(rules) } => {
            if rules.rules.len() > MAX_LIFECYCLE_BYTES {
                return Ok(Err(FsError::TooBig));
            }
            let id = rules.key.clone();
            let key = read_state(move || catalog::key_name_within(&*view, &grant, &id)).await?;
            let Some(key) = key else { return Ok(Err(FsError::AccessDenied)) };
            CatalogChange::SetLifecycle { directory, within: grant.folder, lifecycle: Some((key, rules)) }
        }
    };
    Ok(propose(context, peer, request, change).await?.map(|()| GatewayReply::Done))
}

fn check_key(name: &str, credentials: &Credentials, user: &KeyUser) -> Result<(), ServiceError> {
    check_name(name).map_err(|reason| invalid(format!("the name {reason}")))?;
    if !credentials.are_well_formed() {
        return Err(invalid("an access key needs an ID of 20 and a secret of 40 letters or digits"));
    }
    if user.groups.len() > MAX_GROUPS {
        return Err(invalid(format!("an access key can have at most {MAX_GROUPS} supplementary groups")));
    }
    Ok(())
}

fn check_day(day_s: u32) -> Result<(), ServiceError> {
    if !(1..=DAY_SECONDS).contains(&day_s) {
        return Err(invalid(format!("a day must have 1 to {DAY_SECONDS} seconds")));
    }
    Ok(())
}

fn check_anonymous(AnonymousReads { user, prefixes, .. }: &AnonymousReads) -> Result<(), ServiceError> {
    if !user.read_only || user.groups.len() > MAX_GROUPS {
        return Err(invalid(format!(
            "anonymous readers are read-only, with at most {MAX_GROUPS} supplementary groups"
        )));
    }
    if !(1..=MAX_ANONYMOUS_PREFIXES).contains(&prefixes.len()) {
        return Err(invalid(format!("a bucket can open 1 to {MAX_ANONYMOUS_PREFIXES} prefixes to anonymous readers")));
    }
    if prefixes.iter().any(|prefix| prefix.len() > MAX_PREFIX_BYTES || prefix.starts_with('/')) {
        return Err(invalid(format!(
            "a prefix is the beginning of a key, such as `public/`: it has at most {MAX_PREFIX_BYTES} bytes, and does \
             not begin with a slash"
        )));
    }
    Ok(())
}

/// Handles a request from an administrator.
pub(super) async fn administer(
    context: &Context,
    leader: &Arc<Leader>,
    peer: &PeerIdentity,
    incoming: &Incoming,
    message: CatalogRequest,
) -> Result<CatalogReply, ServiceError> {
    let change = match message {
        CatalogRequest::CreateKey { name, credentials, user, folder, creation } => {
            check_key(&name, &credentials, &user)?;
            if let BucketCreation::WithExpiry { day_s } = creation {
                check_day(day_s)?;
            }
            let folder = resolve_directory(context, leader, &folder).await?;
            CatalogChange::CreateKeyWith { name, key: AccessKey { credentials, user, folder }, creation }
        }
        CatalogRequest::SetAnonymous { bucket, anonymous } => {
            anonymous.as_ref().map_or(Ok(()), check_anonymous)?;
            CatalogChange::SetAnonymous { bucket, anonymous }
        }
        CatalogRequest::SetExpiry { bucket, day_s } => {
            day_s.map_or(Ok(()), check_day)?;
            CatalogChange::SetExpiry { bucket, day_s }
        }
        CatalogRequest::KeyCreations => {
            let view = context.fresh_view().await?;
            return read_state(move || catalog::key_creations(&*view).map(CatalogReply::KeyCreations)).await;
        }
        CatalogRequest::Settings { after } => {
            let view = context.fresh_view().await?;
            let page = read_state(move || catalog::settings_after(&*view, &after, PAGE_PATH_BYTES)).await?;
            return Ok(CatalogReply::Settings(page));
        }
        CatalogRequest::RemoveKey(name) => CatalogChange::RemoveKey { name },
        CatalogRequest::AddBucket { name, path } => {
            check_bucket_name(&name).map_err(invalid)?;
            let directory = resolve_directory(context, leader, &path).await?;
            let other = catalog::bucket_of(&*context.group.view(), directory).map_err(broken)?;
            if let Some(other) = other.filter(|other| *other != name) {
                return Err(invalid(format!("the directory is already the bucket {other}; remove that bucket first")));
            }
            CatalogChange::AddBucket { name, directory, within: InodeId::ROOT }
        }
        CatalogRequest::RemoveBucket(name) => CatalogChange::RemoveBucket { name },
        CatalogRequest::AppointGateway(certificate) => CatalogChange::AppointGateway { certificate },
        CatalogRequest::CreateToken { uses, valid_s, folder, read_only, users } => {
            let wanted = tokens::Wanted { roles: vec![Role::Mount], uses, valid_s, folder, read_only, users };
            let token = tokens::create(context, leader, incoming, wanted, Appointment::Gateway).await?;
            return Ok(CatalogReply::Token(Box::new(token)));
        }
        CatalogRequest::Keys { after } => {
            let view = context.fresh_view().await?;
            return read_state(move || catalog::keys_after(&*view, &after, PAGE_PATH_BYTES).map(CatalogReply::Keys))
                .await;
        }
        CatalogRequest::Buckets { after } => {
            let view = context.fresh_view().await?;
            let page = read_state(move || catalog::buckets_after(&*view, &after, PAGE_PATH_BYTES)).await?;
            return Ok(CatalogReply::Buckets(page));
        }
        CatalogRequest::Summary => {
            // Like the rest of the status, the summary must be available without a quorum.
            let view = context.group.view();
            return read_state(move || catalog::summary(&*view).map(CatalogReply::Summary)).await;
        }
    };
    let result = propose(context, peer, incoming.request, change.clone()).await?;
    result.map(|()| CatalogReply::Done).map_err(|error| invalid(explain(&change, error)))
}

async fn propose(
    context: &Context,
    by: &PeerIdentity,
    request: RequestId,
    change: CatalogChange,
) -> Result<Result<(), FsError>, ServiceError> {
    tracing::info!(request = request.0, by = by.name, ?change, "changing the catalog of the gateways");
    match context.group.propose(request, Action::ChangeCatalog(change)).await? {
        // The access list tells a restore which keys and settings are still in force.
        Outcome::Catalog(result) => access_lists::refresh(context, true).await.map(|_| result),
        other => Err(unexpected(&other)),
    }
}

/// Tells an administrator why a change has failed.
fn explain(change: &CatalogChange, error: FsError) -> String {
    match (change, error) {
        (CatalogChange::CreateKeyWith { name, .. }, FsError::Exists) => {
            format!("the access key {name} exists; choose another name, or remove that key first")
        }
        (CatalogChange::CreateKeyWith { .. }, FsError::NoSpace) => {
            format!("the cluster has {MAX_ACCESS_KEYS} access keys, which is the limit; remove an unused key")
        }
        (CatalogChange::RemoveKey { name }, FsError::NotFound) => {
            format!("there is no access key {name:?}; `cairnctl s3 key list` shows the keys")
        }
        (CatalogChange::AddBucket { name, .. }, FsError::Exists) => {
            format!("the bucket {name} exists; choose another name, or remove that bucket first")
        }
        (CatalogChange::AddBucket { .. }, FsError::NoSpace) => {
            format!("the cluster has {MAX_BUCKETS} buckets, which is the limit; remove an unused bucket")
        }
        (
            CatalogChange::RemoveBucket { name }
            | CatalogChange::SetAnonymous { bucket: name, .. }
            | CatalogChange::SetExpiry { bucket: name, .. },
            FsError::NotFound,
        ) => {
            format!("there is no bucket {name:?}; `cairnctl s3 bucket list` shows the buckets")
        }
        (CatalogChange::AppointGateway { certificate }, FsError::NotFound) => {
            format!("the certificate has no grant; run `cairnctl grant add {certificate} --gateway`")
        }
        (_, FsError::NotFound) => REMOVED.to_owned(),
        (_, error) => error.to_string(),
    }
}
