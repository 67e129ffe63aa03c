//! Where commits are in what mounts send: alone, or among the changes that a mount has made by itself.

use cairn_proto::protocol::metadata::{LoggedOperation, Mutation};

/// The changes that a change consists of, in their order.
pub(crate) fn singles(mutation: &Mutation) -> Vec<&Mutation> {
    match mutation {
        Mutation::Batch { operations } => operations.iter().map(|LoggedOperation { mutation, .. }| mutation).collect(),
        single => vec![single],
    }
}

/// Whether files refer to new blocks with one of its changes.
pub(crate) fn has_commits(mutation: &Mutation) -> bool {
    let is_commit = |single: &Mutation| matches!(single, Mutation::Commit { .. } | Mutation::CommitStored { .. });
    singles(mutation).into_iter().any(is_commit)
}
