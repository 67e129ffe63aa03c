//! Decides a batch as its operations would be decided one by one: each is checked against the state that the earlier ones
//! leave, and one that is not allowed fails alone.

use cairn_common::protocol::metadata::{LoggedOperation, Mutation, OpenMode};

use super::check::{Check, NO_INODE, Refusal};
use crate::leader::access::Locations;
use crate::namespace::access;
use crate::namespace::dry_run::DryRun;

impl Check<'_> {
    /// Replaces each operation that is not allowed by one that fails. Refuses a batch of which nothing is allowed.
    pub(super) fn batch(&mut self, operations: &mut [LoggedOperation]) -> Result<(), Refusal> {
        if self.is_unlimited() {
            return Ok(());
        }
        let mut dry_run = DryRun::new(self.view, self.session);
        // The leader's cache must not learn where inodes are in a state that may never come about.
        let locations = Locations::default();
        // A number that was not reserved may go to another client's inode before the batch is applied.
        let last_inode = access::last_inode(self.view)?;
        let count = operations.len();
        for (number, operation) in (0..).zip(operations) {
            let mut check = Check::new(dry_run.view(), &locations, self.grant, self.session);
            (check.last_inode, check.hides_absent) = (last_inode, true);
            match check.mutation(&mut operation.mutation) {
                Ok(()) => dry_run.perform(operation)?,
                Err(Refusal::Forbidden(_)) if self.denied.len() + 1 < count => {
                    self.denied.push(number);
                    operation.mutation =
                        Mutation::Open { inode: NO_INODE, mode: OpenMode::Read, exclusive_lease: false };
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }
}
