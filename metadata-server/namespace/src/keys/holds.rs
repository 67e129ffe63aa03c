//! The keys of holds. A holder is encoded as `{is administrator u8}{length u32}{name}`, and a lasting hold has the
//! session 0.

use cairn_proto::ids::{SessionId, SnapshotId};
use cairn_proto::protocol::holds::{HoldId, Holder};

use super::{KeyFields, Table, VOLUME, key, prefix_range};
use crate::storage::StorageError;

fn holder_field(Holder { is_administrator, name }: &Holder) -> Vec<u8> {
    [&[u8::from(*is_administrator)][..], &(name.len() as u32).to_be_bytes(), name.as_bytes()].concat()
}

fn session_field(session: Option<SessionId>) -> [u8; 8] {
    session.map_or(0, |session| session.0).to_be_bytes()
}

pub(crate) fn hold(HoldId { snapshot, holder, session, tag }: &HoldId) -> Vec<u8> {
    let (snapshot, holder, session) = (snapshot.0.to_be_bytes(), holder_field(holder), session_field(*session));
    key(Table::Hold, VOLUME, &[&snapshot, &holder, &session, tag.as_bytes()])
}

/// Returns the key range of the holds on a snapshot.
pub(crate) fn holds_on(snapshot: SnapshotId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::Hold, VOLUME, &[&snapshot.0.to_be_bytes()]))
}

pub(crate) fn hold_by_holder(HoldId { snapshot, holder, session, tag }: &HoldId) -> Vec<u8> {
    let (snapshot, holder, session) = (snapshot.0.to_be_bytes(), holder_field(holder), session_field(*session));
    key(Table::HoldByHolder, VOLUME, &[&holder, &session, &snapshot, tag.as_bytes()])
}

/// Returns the range of a holder's keys in `HoldByHolder`.
pub(crate) fn holds_of(holder: &Holder) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::HoldByHolder, VOLUME, &[&holder_field(holder)]))
}

/// Returns the part of that range whose holds end with a session.
pub(crate) fn holds_of_session(holder: &Holder, session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::HoldByHolder, VOLUME, &[&holder_field(holder), &session_field(Some(session))]))
}

impl KeyFields<'_> {
    /// Reads a key of `Hold`.
    pub(crate) fn hold(mut self) -> Result<HoldId, StorageError> {
        let (snapshot, (holder, session)) = (SnapshotId(self.u64()?), self.holder_and_session()?);
        Ok(HoldId { snapshot, holder, session, tag: self.tag()? })
    }

    /// Reads a key of `HoldByHolder`.
    pub(crate) fn hold_by_holder(mut self) -> Result<HoldId, StorageError> {
        let ((holder, session), snapshot) = (self.holder_and_session()?, SnapshotId(self.u64()?));
        Ok(HoldId { snapshot, holder, session, tag: self.tag()? })
    }

    fn holder_and_session(&mut self) -> Result<(Holder, Option<SessionId>), StorageError> {
        let is_administrator = self.u8()? == 1;
        let name = (0..self.u32()?).map(|_| self.u8()).collect::<Result<Vec<u8>, _>>()?;
        let name = String::from_utf8(name).map_err(|_| self.corrupt())?;
        let session = Some(SessionId(self.u64()?)).filter(|session| session.0 != 0);
        Ok((Holder { is_administrator, name }, session))
    }

    fn tag(&self) -> Result<String, StorageError> {
        String::from_utf8(self.key.get(self.at..).unwrap_or_default().to_vec()).map_err(|_| self.corrupt())
    }
}
