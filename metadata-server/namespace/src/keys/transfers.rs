//! The keys of the directories that receive snapshots.

use cairn_proto::ids::InodeId;

use super::{Table, VOLUME, key};

pub(crate) fn transfers(directory: InodeId) -> Vec<u8> {
    key(Table::Transfers, VOLUME, &[&directory.0.to_be_bytes()])
}
