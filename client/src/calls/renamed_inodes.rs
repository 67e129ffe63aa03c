//! Tells the caller of a rename which inodes the rename has changed. The result of the mutation does not name them.

use std::cell::Cell;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Mutation;

tokio::task_local! {
    static CHANGED: Cell<Vec<InodeId>>;
}

/// Runs a rename, and returns its result with the inodes that it has changed.
pub(crate) async fn of<T>(rename: impl Future<Output = T>) -> (T, Vec<InodeId>) {
    CHANGED.scope(Cell::default(), async { (rename.await, CHANGED.with(Cell::take)) }).await
}

/// Records the inodes that a mutation of the current task has changed, if it is a rename.
pub(crate) fn record(mutation: &Mutation, changed: &[InodeId]) {
    if matches!(mutation, Mutation::Rename { .. }) {
        // The caller need not be interested.
        let _ = CHANGED.try_with(|inodes| inodes.set(changed.to_vec()));
    }
}
