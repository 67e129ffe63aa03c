//! Records in the audit log which user removed or renamed a file, or changed the file's permissions. Whether a line is
//! logged depends on the outcome of the Raft proposal, not on the response to the client. A change is therefore logged
//! even if its request fails afterwards.

use std::net::SocketAddr;

use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, MutationResult, RenameMode, Stamp};
use cairn_runtime::telemetry::{AuditLog, AuditedOperation};

use crate::leader::context::Context;
use crate::namespace::batch_paths::BatchPaths;
use crate::namespace::command::Outcome;
use crate::storage::ReadView;

/// The sender of a mutation.
#[derive(Clone)]
pub(super) struct Author {
    pub(super) certificate: String,
    pub(super) from: Option<SocketAddr>,
    /// The user that made the change. This field is not used for a batch, in which each operation has its own user.
    pub(super) user: Option<u32>,
}

/// A mutation that is being proposed on a server with an audit log.
pub(super) struct Audited {
    stamp: Stamp,
    /// The change to record, or None if the audit log does not record this kind of mutation.
    change: Option<Change>,
}

struct Change {
    author: Author,
    mutation: Mutation,
    /// The state just before the proposal.
    before: Box<dyn ReadView + Send + Sync>,
}

/// Starts auditing a mutation. The caller must call this immediately before it proposes the mutation.
pub(super) fn begin(context: &Context, author: &Author, stamp: Stamp, mutation: &Mutation) -> Option<Audited> {
    context.audit.get()?;
    let change = || Change { author: author.clone(), mutation: mutation.clone(), before: context.group.view() };
    Some(Audited { stamp, change: mutation.is_audited().then(change) })
}

impl Audited {
    /// Logs the change that the proposed mutation has made. If the outcome is uncertain, the change is logged as
    /// unconfirmed.
    pub(super) fn end(self, context: &Context, outcome: &Result<Outcome, ServiceError>) {
        let Some(trail) = context.audit.get() else { return };
        let (result, is_confirmed) = match outcome {
            Ok(Outcome::Mutated { result, remembered, .. }) => {
                let is_new = trail.seen.insert(&self.stamp);
                // `remembered` means that the state machine treated this request as a retry. An earlier request had the
                // same session, slot and sequence number, and the state machine returned that request's stored result.
                // If this server proposed that first request, nothing is logged again. Otherwise a previous leader
                // proposed the first request, and may have crashed before writing to the audit log. This server then
                // logs the change, but marks it as unconfirmed, because the first request may have contained a
                // different mutation.
                if result.is_err() || (*remembered && !is_new) {
                    return;
                }
                (result.as_ref().ok(), !remembered)
            }
            Ok(_) | Err(ServiceError::Invalid { .. }) => return,
            // The proposal failed, but its Raft entry may still be committed, possibly by another leader. The change is
            // therefore logged as unconfirmed.
            Err(_) => (None, false),
        };
        if let Some(change) = self.change {
            change.log(&trail.log, result, is_confirmed);
        }
    }
}

impl Change {
    fn log(&self, log: &AuditLog, result: Option<&MutationResult>, is_confirmed: bool) {
        let note = |paths: &mut BatchPaths<'_>, mutation, user| {
            if let Some((did, what, to)) = describe(paths, mutation) {
                let (certificate, from) = (self.author.certificate.clone(), self.author.from);
                log.note(&AuditedOperation { did, what, to, certificate, from, user, is_confirmed });
            }
        };
        let Mutation::Batch { operations } = &self.mutation else {
            return note(&mut BatchPaths::new(&*self.before, 1), &self.mutation, self.author.user);
        };
        let refused = match result {
            Some(MutationResult::Batch { refused, .. }) => &refused[..],
            Some(MutationResult::BatchUndone { .. }) => return,
            _ => &[],
        };
        let mut paths = BatchPaths::new(&*self.before, operations.len());
        for (number, operation) in (0..).zip(operations) {
            if refused.iter().all(|(other, _)| *other != number) {
                note(&mut paths, &operation.mutation, operation.user);
                paths.apply(&operation.mutation, operation.inode);
            }
        }
    }
}

/// The verb, the path, and the new path or permissions.
type Description = (&'static str, Vec<u8>, Option<Vec<u8>>);

/// Describes a mutation, if it is audited.
fn describe(paths: &mut BatchPaths<'_>, mutation: &Mutation) -> Option<Description> {
    if !mutation.is_audited() {
        return None;
    }
    let (inode, rights) = match mutation {
        Mutation::Publish(new) | Mutation::PublishFile { publication: new, .. } => {
            return Some(("stored", paths.of_name(new.parent, &new.name), None));
        }
        Mutation::Unlink { parent, name }
        | Mutation::RemoveDirectory { parent, name }
        | Mutation::RemoveIf { parent, name, .. } => {
            return Some(("removed", paths.of_name(*parent, name), None));
        }
        Mutation::Rename { parent, name, new_parent, new_name, mode } => {
            let did = if *mode == RenameMode::Exchange { "exchanged" } else { "renamed" };
            return Some((did, paths.of_name(*parent, name), Some(paths.of_name(*new_parent, new_name))));
        }
        Mutation::SetAttributes { inode, changes } => (inode, permissions(changes)),
        Mutation::Flush { inode, changes: Some(changes), .. } => (inode, permissions(changes)),
        Mutation::ChangeMode { inode, set, clear } => (inode, format!("mode +{set:04o} -{clear:04o}").into_bytes()),
        Mutation::SetAcl { inode, acl: Some(_), .. } => (inode, b"an access control list".to_vec()),
        Mutation::SetAcl { inode, acl: None, .. } => (inode, b"no access control list".to_vec()),
        Mutation::SetXattr { inode, name, value, .. } if name == FLAGS_XATTR => {
            (inode, format!("the flags {}", InodeFlags::of(value).letters()).into_bytes())
        }
        Mutation::RemoveXattr { inode, name } if name == FLAGS_XATTR => (inode, b"no flags".to_vec()),
        Mutation::SetXattr { inode, name, .. } => (inode, [b"the attribute ", &name[..]].concat()),
        Mutation::RemoveXattr { inode, name } => (inode, [b"no attribute ", &name[..]].concat()),
        _ => return None,
    };
    Some(("gave", paths.of_inode(*inode), Some(rights)))
}

fn permissions(changes: &AttributeChanges) -> Vec<u8> {
    let mode = changes.mode.map(|mode| format!("mode {mode:04o}"));
    let owner = changes.uid.map(|uid| format!("user {uid}"));
    let group = changes.gid.map(|gid| format!("group {gid}"));
    let rights: Vec<String> = [mode, owner, group].into_iter().flatten().collect();
    rights.join(", ").into_bytes()
}
