//! Checks that only existing directories have a record of transfers.

use cairn_proto::ids::InodeId;

use super::{Findings, each};
use crate::keys::Table;
use crate::read;
use crate::records::Transfers;
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each::<Transfers>(view, Table::Transfers, &mut |mut key, _| {
        let directory = InodeId(key.u64()?);
        let exists = read::inode(view, directory)?.is_some_and(|inode| inode.is_directory());
        findings.expect(exists, || format!("directory {directory} has a record of transfers but does not exist"));
        key.end()
    })
}
