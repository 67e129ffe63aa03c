//! Checks P3 across inodes: data becomes durable before the names that refer to it. When a rename or a link returns,
//! the client's earlier writes to the file are durable, so no crash leaves the new name with incomplete data. The
//! history represents this as a sync of the file during the call, which the checker then verifies.

use std::collections::BTreeMap;

use cairn_cluster_tests::checker::{Call, Inode, Operation, Reply};

/// Returns the syncs that other calls imply. `renamed` maps the history index of each successful rename to its inode.
pub(crate) fn settled(operations: &[Operation], renamed: &BTreeMap<usize, Inode>) -> Vec<Operation> {
    let sync = |operation: &Operation, inode| Operation { call: Call::Sync { inode }, ..operation.clone() };
    let mut found = Vec::new();
    for (place, operation) in operations.iter().enumerate() {
        // The call may have been lost, and then has stored nothing.
        if operation.end == u64::MAX {
            continue;
        }
        match (&operation.call, &operation.reply) {
            (Call::Link { inode, .. } | Call::Publish { inode, .. }, Reply::Done) => {
                found.push(sync(operation, *inode))
            }
            (Call::Rename { .. }, Reply::Done) => {
                found.extend(renamed.get(&place).map(|inode| sync(operation, *inode)));
            }
            _ => {}
        }
    }
    found
}
