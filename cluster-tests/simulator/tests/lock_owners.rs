//! The record of a lock that a crash has left conflicts with the locks of other owners, but not with its owner's.

use std::cell::Cell;
use std::mem::ManuallyDrop;

use cairn_cluster_tests::checker::Life;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};

use crate::exclusive_locks::Holders;

#[test]
fn a_lock_that_outlasts_a_crash_excludes_only_other_owners() {
    for (second, expected) in [((0, 1), 0), ((0, 2), 1), ((1, 1), 1)] {
        let (holders, violations) = (Holders::default(), Cell::new(0));
        for (client, id) in [(0, 1), second] {
            let (owner, range) = (LockOwner { kind: LockKind::Posix, id }, LockRange { start: 0, end: 0 });
            let lock = LockRequest { inode: InodeId(2), owner, range, write: true, pid: 1 };
            let holder = (Life { client, number: 1 }, SessionId(client.into()));
            let count = |_| violations.set(violations.get() + 1);
            let _ = ManuallyDrop::new(holders.grant(holder, lock, |_, _| true, count));
        }
        assert_eq!(violations.get(), expected, "client and owner {second:?}");
    }
}
