//! Checks that no two locks conflict, and that the lock counts per file and per session are correct.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{HeldLock, LockRange, LockRequest};

use super::{Findings, each};
use crate::keys::Table;
use crate::read;
use crate::records::{Lock, Number};
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let mut files: BTreeMap<InodeId, Vec<HeldLock>> = BTreeMap::new();
    each::<Lock>(view, Table::Lock, &mut |mut key, lock| {
        let (inode, session) = (InodeId(key.u64()?), SessionId(key.u64()?));
        let owner = key.lock_owner()?;
        let range = LockRange { start: key.u64()?, end: lock.end };
        key.end()?;
        findings.expect(range.is_valid(), || format!("a lock on inode {inode} has the invalid range {range:?}"));
        files.entry(inode).or_default().push(HeldLock { session, owner, range, write: lock.write, pid: lock.pid });
        Ok(())
    })?;
    let (mut per_file, mut per_session) = (BTreeMap::new(), BTreeMap::new());
    for (inode, locks) in &files {
        for (place, lock) in locks.iter().enumerate() {
            let HeldLock { session, owner, range, write, pid } = *lock;
            *per_file.entry((session, *inode)).or_insert(0) += 1;
            if owner.is_retained() {
                continue;
            }
            *per_session.entry(session).or_insert(0) += 1;
            let wanted = LockRequest { inode: *inode, owner, range, write, pid };
            for other in locks[place + 1..].iter().filter(|other| !other.owner.is_retained()) {
                let is_same = (other.session, other.owner) == (session, owner) && other.range.overlaps(range);
                findings.expect(!is_same && !other.blocks(session, &wanted), || {
                    format!("two locks on inode {inode} conflict: {lock:?} and {other:?}")
                });
            }
        }
    }
    each::<Number>(view, Table::SessionLock, &mut |mut key, count| {
        let place = (SessionId(key.u64()?), InodeId(key.u64()?));
        key.end()?;
        let found = per_file.remove(&place).unwrap_or(0);
        findings.expect(found == count.0, || format!("{place:?} has {found} locks, but the counter is {}", count.0));
        Ok(())
    })?;
    findings.expect(per_file.is_empty(), || format!("these files have locks but no lock counter: {per_file:?}"));
    each::<Number>(view, Table::LockCount, &mut |mut key, count| {
        let session = SessionId(key.u64()?);
        key.end()?;
        let found = per_session.remove(&session).unwrap_or(0);
        findings.expect(found == count.0, || {
            format!("session {session} has {found} locks, but the counter is {}", count.0)
        });
        let there = read::is_served(view, session)?;
        findings.expect(there, || format!("session {session} has expired but still has locks"));
        Ok(())
    })?;
    findings
        .expect(per_session.is_empty(), || format!("these sessions have locks but no lock counter: {per_session:?}"));
    Ok(())
}
