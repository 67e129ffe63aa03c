//! Checks that the index of multipart uploads lists only directories that contain some.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::publication::UPLOADS_DIRECTORY;

use super::{Findings, each};
use crate::keys::Table;
use crate::read;
use crate::records::Marker;
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each::<Marker>(view, Table::UploadHolder, &mut |mut key, _| {
        let directory = InodeId(key.u64()?);
        let exists = read::entry(view, directory, UPLOADS_DIRECTORY.as_bytes())?.is_some();
        findings.expect(exists, || format!("directory {directory} is in the index of uploads but contains none"));
        key.end()
    })
}
