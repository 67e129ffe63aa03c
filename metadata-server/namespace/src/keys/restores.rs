//! The keys of restores, and of the settings of removed directories.

use cairn_proto::ids::{InodeId, SessionId};

use super::{CLUSTER_WIDE, Table, VOLUME, key};

pub(crate) fn restore(session: SessionId) -> Vec<u8> {
    key(Table::Restore, CLUSTER_WIDE, &[&session.0.to_be_bytes()])
}

pub(crate) fn removed_directory(directory: InodeId) -> Vec<u8> {
    key(Table::RemovedDirectory, VOLUME, &[&directory.0.to_be_bytes()])
}
