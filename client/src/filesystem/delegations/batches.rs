//! Divides the operation log into batches.

use std::collections::BTreeSet;

use cairn_proto::extent::ExtentContent;
use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, NewNode};
use cairn_proto::tunables::{EXTENT_OVERHEAD_BYTES, tunables};

/// The size of an operation in bytes, excluding file names and file data.
const OPERATION_BYTES: usize = 96;

/// Returns how many of these operations form the next batch. No batch ends between a create and its contents.
pub(super) fn batch_length<'o>(operations: impl Iterator<Item = &'o LoggedOperation>) -> usize {
    // Contents follow their create within the length of one batch.
    let operations: Vec<_> = operations.take(2 * tunables().operations_per_batch).collect();
    let (longest, mut uncreated) = (fitting(operations.iter().copied()), BTreeSet::new());
    for (index, operation) in operations.iter().enumerate().rev() {
        if index < longest && uncreated.is_empty() {
            return index + 1;
        }
        match operation.is_contents() {
            true => uncreated.insert(operation.inode),
            false => uncreated.remove(&operation.inode),
        };
    }
    longest
}

/// Returns how many of these operations fit into one batch.
pub(super) fn fitting<'o>(operations: impl Iterator<Item = &'o LoggedOperation>) -> usize {
    let (mut bytes, mut work) = (0, 0);
    let fits = |(index, operation): &(usize, &LoggedOperation)| {
        bytes += size(&operation.mutation);
        work += if matches!(operation.mutation, Mutation::Unlink { .. }) { tunables().unlink_cost } else { 1 };
        *index == 0 || (bytes <= tunables().batch_bytes && work <= tunables().operations_per_batch)
    };
    operations.enumerate().take_while(fits).count()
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
            Mutation::CommitStored { extents, .. } => {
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
