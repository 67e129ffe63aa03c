//! The keys of the directories that contain multipart uploads.

use cairn_proto::ids::InodeId;

use super::{Table, VOLUME, key};

pub(crate) fn upload_holder(directory: InodeId) -> Vec<u8> {
    key(Table::UploadHolder, VOLUME, &[&directory.0.to_be_bytes()])
}
