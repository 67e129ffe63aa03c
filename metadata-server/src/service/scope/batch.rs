//! Authorizes a batch as if its operations were sent one by one. Each operation is checked against the state that
//! results from the preceding operations. A forbidden operation fails without affecting the others, unless it is a
//! flush, which undoes the batch.

use cairn_proto::protocol::metadata::{LoggedOperation, Mutation, OpenMode};

use super::check::{Check, NO_INODE, Refusal};
use crate::leader::access::locations::Locations;
use crate::namespace::access;
use crate::namespace::dry_run::DryRun;

impl Check<'_> {
    /// Replaces each forbidden operation with an operation that fails. Rejects the batch if all its operations are
    /// forbidden and none is a flush.
    pub(super) fn batch(&mut self, operations: &mut [LoggedOperation]) -> Result<(), Refusal> {
        if self.is_unlimited() {
            return Ok(());
        }
        let mut dry_run = DryRun::new(self.view, self.session);
        // The dry run gets its own cache of inode locations. The leader's cache must not record locations from a dry
        // run, whose changes may never be applied.
        let locations = Locations::default();
        // An inode number that has not been used or reserved yet is treated as nonexistent throughout the batch.
        // Another client may create an inode with that number between this check and the time at which the batch is
        // applied. The batch must not be able to access that unchecked inode.
        let last_inode = access::last_inode(self.view)?;
        let count = operations.len();
        let has_flush = operations.iter().any(|operation| matches!(operation.mutation, Mutation::Flush { .. }));
        for (number, operation) in (0..).zip(operations) {
            let mut check = Check::new(dry_run.view(), &locations, self.grant, self.session);
            (check.last_inode, check.hides_absent) = (last_inode, true);
            match check.mutation(&mut operation.mutation) {
                Ok(()) => dry_run.perform(operation)?,
                Err(Refusal::Forbidden(_)) if has_flush || self.denied.len() + 1 < count => {
                    self.denied.push(number);
                    if let Mutation::Flush { inode, .. } = &mut operation.mutation {
                        *inode = NO_INODE;
                    } else {
                        operation.mutation =
                            Mutation::Open { inode: NO_INODE, mode: OpenMode::Read, exclusive_lease: false };
                    }
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }
}
