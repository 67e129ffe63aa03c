//! Checks that open files are recorded both by inode and by session, and that every request slot (the stored result of
//! a mutation) belongs to a session.

use cairn_proto::codec;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::MutationResult;

use super::claims::resumable;
use super::{Findings, each};
use crate::keys::{self, Counter, Table};
use crate::read;
use crate::records::{Marker, Number, Opaque, Open, ReservedInodes, Session, Slot};
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    for session in crate::cluster::idle_sessions(view)? {
        let exists = view.get(&keys::session(session))?.is_some();
        findings.expect(exists, || format!("session {session} has ended but is recorded as idle"));
    }
    let last = read::counter(view, Counter::LastSession, 0)?;
    each::<Session>(view, Table::Session, &mut |mut key, _| {
        let session = key.u64()?;
        key.end()?;
        findings.expect(session <= last, || format!("session ID {session} was never allocated"));
        Ok(())
    })?;
    each::<Opaque>(view, Table::SessionOwner, &mut |mut key, _| {
        let session = SessionId(key.u64()?);
        key.end()?;
        let there = resumable(view, session)?.is_some();
        findings.expect(there, || format!("session {session} has ended but is still assigned to a certificate"));
        Ok(())
    })?;
    each::<ReservedInodes>(view, Table::ReservedInodes, &mut |mut key, reserved| {
        let session = SessionId(key.u64()?);
        key.end()?;
        let there = resumable(view, session)?.is_some();
        findings.expect(there, || format!("session {session} has ended but still has reserved inode numbers"));
        for (next, end) in &reserved.0 {
            for id in (*next..*end).map(InodeId) {
                let taken = read::inode(view, id)?.is_some();
                findings.expect(!taken, || format!("inode {id} has a number that session {session} has reserved"));
            }
        }
        Ok(())
    })?;
    each::<Open>(view, Table::Open, &mut |mut key, open| {
        let (id, session) = (InodeId(key.u64()?), SessionId(key.u64()?));
        key.end()?;
        let subject = || format!("the open record of inode {id} for session {session}");
        findings.expect(open != Open::default(), || format!("{} has only zero counts", subject()));
        let file = read::inode(view, id)?.is_some_and(|inode| inode.is_file());
        findings
            .expect(file, || format!("{} refers to an inode that does not exist or is not a regular file", subject()));
        let other = read::plain::<Marker>(view, &keys::session_open(session, id))?.is_some();
        findings.expect(other, || format!("{} is missing from the session's list of open files", subject()));
        let there = read::plain::<Session>(view, &keys::session(session))?.is_some();
        findings.expect(there, || format!("{} belongs to a session that has ended", subject()));
        Ok(())
    })?;
    each::<Marker>(view, Table::SessionOpen, &mut |mut key, _| {
        let (session, id) = (SessionId(key.u64()?), InodeId(key.u64()?));
        key.end()?;
        let is_held = read::exclusive_holder(view, id)? == Some(session);
        let other = is_held || read::plain::<Open>(view, &keys::open(id, session))?.is_some();
        findings
            .expect(other, || format!("session {session} lists inode {id} as open, but the inode has no open record"));
        Ok(())
    })?;
    each::<Number>(view, Table::Exclusive, &mut |mut key, holder| {
        let (id, session) = (InodeId(key.u64()?), SessionId(holder.0));
        key.end()?;
        let there = read::inode(view, id)?.is_some();
        findings
            .expect(there, || format!("session {session} has an exclusive lease on inode {id}, which does not exist"));
        let known = read::plain::<Marker>(view, &keys::session_open(session, id))?.is_some();
        findings.expect(known, || {
            format!("the exclusive lease of session {session} on inode {id} is not recorded for the session")
        });
        Ok(())
    })?;
    each::<Slot>(view, Table::Slot, &mut |mut key, slot| {
        let (session, number) = (SessionId(key.u64()?), key.u16()?);
        key.end()?;
        let slots = resumable(view, session)?.map_or(0, |session| session.slots);
        findings.expect(number < slots, || {
            format!("slot {number} of session {session} is out of range; the session has {slots} slots")
        });
        let outcome = codec::decode::<Result<MutationResult, FsError>>(&slot.outcome);
        findings.expect(outcome.is_ok() && slot.sequence > 0, || {
            format!("slot {number} of session {session} contains no readable result")
        });
        Ok(())
    })
}
