//! Checks that every exemption from quotas belongs to a session, and that the settings of removed directories exist
//! only in histories.

use cairn_proto::ids::SessionId;

use super::claims::resumable;
use super::{Findings, each};
use crate::keys::{self, Table, VOLUME};
use crate::read;
use crate::records::Restore;
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each::<Restore>(view, Table::Restore, &mut |mut key, _| {
        let session = SessionId(key.u64()?);
        let exists = resumable(view, session)?.is_some();
        findings.expect(exists, || format!("session {session} has ended but is still exempt from quotas"));
        key.end()
    })?;
    let is_live = read::any(view, keys::table_range(Table::RemovedDirectory, VOLUME))?;
    findings.expect(!is_live, || "the settings of a removed directory are stored outside a history".to_owned());
    Ok(())
}
