//! Divides the operation log into batches.

use cairn_proto::extent::ExtentContent;
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, NewNode};
use cairn_proto::tunables::{EXTENT_OVERHEAD_BYTES, tunables};

/// The size of an operation in bytes, excluding file names and file data.
const OPERATION_BYTES: usize = 96;

/// The size of a batch that is being filled.
#[derive(Debug, Default)]
pub(super) struct BatchSize {
    bytes: usize,
    work: usize,
}

impl BatchSize {
    /// Adds operations that must share a batch, and returns whether the batch is still within its limits.
    pub(super) fn add<'o>(&mut self, operations: impl IntoIterator<Item = &'o LoggedOperation>) -> bool {
        for LoggedOperation { mutation, .. } in operations {
            self.bytes += size(mutation);
            self.work += if matches!(mutation, Mutation::Unlink { .. }) { tunables().unlink_cost } else { 1 };
        }
        self.bytes <= tunables().batch_bytes && self.work <= tunables().operations_per_batch
    }
}

/// Returns the approximate size of an operation in a message, in bytes.
fn size(mutation: &Mutation) -> usize {
    OPERATION_BYTES
        + match mutation {
            Mutation::Create { name, node: NewNode::Symlink(target), .. } => name.as_bytes().len() + target.len(),
            Mutation::Create { name, .. }
            | Mutation::Link { name, .. }
            | Mutation::Unlink { name, .. }
            | Mutation::RemoveDirectory { name, .. } => name.as_bytes().len(),
            Mutation::Rename { name, new_name, .. } => name.as_bytes().len() + new_name.as_bytes().len(),
            Mutation::CommitStored { extents, .. } | Mutation::Flush { extents, .. } => {
                let data = extents.iter().map(|new| match &new.extent.content {
                    ExtentContent::Inline(bytes) => bytes.len(),
                    _ => 0,
                });
                data.sum::<usize>() + extents.len() * EXTENT_OVERHEAD_BYTES
            }
            Mutation::Release { opens } => opens.len() * 8,
            _ => 0,
        }
}
