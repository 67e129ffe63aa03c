//! Finds the commits in a client's mutation, which may be a single mutation or a batch of delegated ones.

use cairn_proto::protocol::metadata::{LoggedOperation, Mutation};

/// Returns the mutations of a batch in order, or the mutation itself if it is not a batch.
pub(crate) fn singles(mutation: &Mutation) -> Vec<&Mutation> {
    match mutation {
        Mutation::Batch { operations } => operations.iter().map(|LoggedOperation { mutation, .. }| mutation).collect(),
        single => vec![single],
    }
}

/// Returns whether a mutation is or contains a commit.
pub(crate) fn has_commits(mutation: &Mutation) -> bool {
    let is_commit = |single: &Mutation| {
        matches!(single, Mutation::CommitStored { .. } | Mutation::CommitMerged { .. } | Mutation::Flush { .. })
    };
    singles(mutation).into_iter().any(is_commit)
}
