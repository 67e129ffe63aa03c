//! Decides what a client's request may do under the grant of its certificate. Every request passes [`admit`] before it
//! has any effect. `rules` has one rule for each kind of request, `check` applies the rules to the state, and `batch`
//! checks each operation of a batch. The permissions on a single inode are defined in [`cairn_proto::grant_rules`].

// A new kind of request must not compile until it has a rule.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod batch;
mod check;
mod rules;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use cairn_proto::grant_rules::{Need, need_to_read_xattr};
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, MutationResult, Query, QueryResult};
use cairn_proto::protocol::trash::TrashReply;
use cairn_proto::protocol::{FsError, ServiceError};

use super::unsent_inodes;
use crate::errors::{forbidden, internal};
use crate::leader::context::{Context, broken};
use crate::leader::large_batches;
use crate::leader::leadership::Leader;
use crate::leader::sessions::mutation_fence::WaitLimit;
use crate::namespace::access;
use crate::storage::{ReadView, StorageError};
use check::{Check, Refusal};

/// The facts about an admitted request that [`limit_reply`] needs.
#[derive(Clone)]
pub(super) struct Admission {
    grant: Grant,
    session: SessionId,
    /// The operations of a batch that the grant does not allow, in ascending order.
    denied: Vec<u32>,
}

/// Rejects a request with `Forbidden`, or restricts it to what the grant allows.
pub(super) async fn admit(
    context: &Context,
    leader: &Arc<Leader>,
    wait_limit: &WaitLimit,
    (certificate, grant): (&str, Grant),
    message: &mut MetadataRequest,
) -> Result<Admission, ServiceError> {
    if let Some(session) = message.session() {
        leader.access.check_owner(context, session, certificate).await?;
    }
    let mut admission = Admission { grant, session: message.session().unwrap_or_default(), denied: Vec::new() };
    let absent = decide_apart(context, leader, &mut admission, message, false).await?;
    if !absent.is_empty() {
        // The request has passed the check for all existing inodes, but also refers to inodes that the leader does not
        // know. Another client may have created these inodes without sending them yet. The leader makes such clients
        // send their changes. If the grant has restrictions, the leader then checks the request again.
        unsent_inodes::flush_creators(context, leader, wait_limit, (admission.session, grant.folder), &absent).await?;
        if grant != Grant::ALL {
            decide_apart(context, leader, &mut admission, message, true).await?;
        }
    }
    Ok(admission)
}

/// Calls [`decide`]. The check of a batch under a limited grant performs all operations, which would delay other
/// requests, so it runs on another thread. A single operation takes less time than that change of threads.
async fn decide_apart(
    context: &Context,
    leader: &Arc<Leader>,
    admission: &mut Admission,
    message: &mut MetadataRequest,
    hides_absent: bool,
) -> Result<Vec<InodeId>, ServiceError> {
    let has_several = matches!(message, MetadataRequest::Mutate { mutation: Mutation::Batch { operations }, .. } if operations.len() > 1);
    if !has_several || admission.grant == Grant::ALL {
        return decide(&*context.group.view(), leader, admission, message, hides_absent);
    }
    // A retry that has missed the response to its batch must not wait again, or it could miss the next one too.
    let must_wait = match large_batches::stamp_of(message) {
        Some(stamp) => !access::was_applied(&*context.group.view(), &stamp).map_err(broken)?,
        None => false,
    };
    let _permit = match must_wait {
        true => tokio::select! {
            biased;
            () = leader.ended() => return Err(ServiceError::NotLeader { leader: None }),
            permit = leader.large_batches.checks.acquire() => permit.ok(),
        },
        false => None,
    };
    let view = context.group.view();
    let placeholder = MetadataRequest::Grant { session: admission.session };
    let (leader, mut own) = (leader.clone(), (admission.clone(), std::mem::replace(message, placeholder)));
    let check = move || (decide(&*view, &leader, &mut own.0, &mut own.1, hides_absent), own);
    let (absent, own) = cairn_runtime::blocking::run(check).await.map_err(internal)?;
    (*admission, *message) = own;
    absent
}

/// Checks the request against the authorization rules, using the current state. Returns the nonexistent inodes that the
/// request refers to. If `hides_absent` is set, these inodes are instead replaced in the request by a number that is
/// never assigned.
fn decide(
    view: &dyn ReadView,
    leader: &Leader,
    admission: &mut Admission,
    message: &mut MetadataRequest,
    hides_absent: bool,
) -> Result<Vec<InodeId>, ServiceError> {
    let mut check = Check::new(view, &leader.access.locations, admission.grant, admission.session);
    check.hides_absent = hides_absent;
    match check.request(message) {
        Ok(()) => {
            admission.denied = check.denied;
            Ok(check.absent)
        }
        Err(Refusal::Storage(error)) => Err(broken(error)),
        Err(Refusal::Forbidden(reason)) => {
            // A mutation can remove the very permission that it needed, and a retry of the mutation then fails this
            // check. The retry must still receive the stored result of the first attempt. Without that result, the
            // client would reuse the sequence number. The leader therefore admits the retry, but replaces the forbidden
            // mutation with an empty mutation. The replacement does not affect the result, because the state machine
            // answers a retry without executing its mutation.
            if let MetadataRequest::Mutate { stamp, mutation, taken_for, .. } = message
                && access::was_applied(view, stamp).map_err(broken)?
            {
                *mutation = match matches!(mutation, Mutation::Batch { .. }) {
                    true => Mutation::Batch { operations: Vec::new() },
                    false => Mutation::Release { opens: Vec::new() },
                };
                taken_for.clear();
                return Ok(Vec::new());
            }
            Err(forbidden(reason))
        }
    }
}

/// Checks a query against the owners, modes and ACLs in a snapshot or in the trash. The caller has checked the location
/// of the inode, because the cached locations describe the present.
pub(super) fn admit_in_past(
    view: &dyn ReadView,
    leader: &Leader,
    (session, grant): (SessionId, Grant),
    query: &mut Query,
) -> Result<(), ServiceError> {
    let anywhere = Grant { folder: InodeId::ROOT, ..grant };
    Check::new(view, &leader.access.locations, anywhere, session).query(query).map_err(|refusal| match refusal {
        Refusal::Forbidden(reason) => forbidden(reason),
        Refusal::Storage(error) => broken(error),
    })
}

/// Removes the parts of a response that the client's grant does not allow the client to see.
pub(super) fn limit_reply(
    context: &Context,
    admission: &Admission,
    reply: &mut MetadataReply,
) -> Result<(), ServiceError> {
    let Admission { grant, session, denied } = admission;
    if let MetadataReply::Mutated { result: Ok(result), .. } = reply
        && let MutationResult::Batch { refused, .. } | MutationResult::BatchUndone { refused } = result
    {
        for (_, error) in refused.iter_mut().filter(|(number, _)| denied.binary_search(number).is_ok()) {
            *error = FsError::AccessDenied;
        }
    }
    if grant.has_root() {
        return Ok(());
    }
    if let MetadataReply::Answered { answer: Ok(QueryResult::Names(names)), .. }
    | MetadataReply::Trash(Ok(TrashReply::Answered(QueryResult::Names(names)))) = reply
    {
        names.retain(|name| need_to_read_xattr(name) != Need::Administer);
    }
    // A client may open a file for which its grant allows writing but not reading. In that case, the client must not
    // receive the file's extents.
    if let MetadataReply::Mutated { result: Ok(MutationResult::Opened { attributes, extents, .. }), .. } = reply {
        let facts = access::facts(&*context.group.view(), *session, attributes.inode).map_err(broken)?;
        if !facts.is_some_and(|facts| facts.allow(grant, Need::Read)) {
            *extents = None;
        }
    }
    Ok(())
}

/// Returns whether a grant allows listing a directory. A lease does not prove that, because the attributes need less.
pub(super) fn may_list(
    context: &Context,
    leader: &Leader,
    (session, grant): (SessionId, Grant),
    mut directory: InodeId,
) -> bool {
    grant == Grant::ALL || {
        let view = context.group.view();
        let found = Check::new(&*view, &leader.access.locations, grant, session).require(&mut directory, Need::Read);
        matches!(found, Ok(Some(_)))
    }
}

/// Filters `sessions`, keeping each session that may read every file in `files`. When the last link to a file is
/// removed, the leader registers a session as a reader of the file if the session reports the file as open or does not
/// respond. A registered reader can keep reading the file, so only sessions that already had read access may be
/// registered.
pub(super) fn permitted_readers(
    context: &Context,
    leader: &Leader,
    sessions: Vec<SessionId>,
    files: impl Iterator<Item = InodeId> + Clone,
) -> Result<Vec<SessionId>, StorageError> {
    let mut permitted = Vec::new();
    for session in sessions {
        let view = context.group.view();
        let Some(certificate) = access::session_owner(&*view, session)? else { continue };
        let Some(grant) = access::grant_of(&*view, &certificate)? else { continue };
        match Check::new(&*view, &leader.access.locations, grant, session).require_all(files.clone(), Need::Read) {
            Ok(()) => permitted.push(session),
            Err(Refusal::Forbidden(_)) => {}
            Err(Refusal::Storage(error)) => return Err(error),
        }
    }
    Ok(permitted)
}
