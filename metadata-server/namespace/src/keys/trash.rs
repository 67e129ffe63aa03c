//! The keys of the trash.

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::trash::TrashKey;

use super::{KeyFields, Table, VOLUME, key, prefix_range};
use crate::storage::StorageError;

pub(crate) fn trash_entry(TrashKey { parent, name, id }: &TrashKey) -> Vec<u8> {
    key(Table::TrashEntry, VOLUME, &[&parent.0.to_be_bytes(), name.as_bytes(), &[0], &id.to_be_bytes()])
}

/// Returns the key range of the names that were removed from a directory.
pub(crate) fn trash_entries(parent: InodeId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::TrashEntry, VOLUME, &[&parent.0.to_be_bytes()]))
}

/// Returns the key range of the removals of one name.
pub(crate) fn trash_versions(parent: InodeId, name: &Name) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::TrashEntry, VOLUME, &[&parent.0.to_be_bytes(), name.as_bytes(), &[0]]))
}

pub(crate) fn trash_order(is_short_lived: bool, removed_s: u64, id: u64) -> Vec<u8> {
    key(Table::TrashOrder, VOLUME, &[&[u8::from(is_short_lived)], &removed_s.to_be_bytes(), &id.to_be_bytes()])
}

/// Returns the key range of one of the two queues in `TrashOrder`.
pub(crate) fn trash_queue(is_short_lived: bool) -> (Vec<u8>, Vec<u8>) {
    prefix_range(key(Table::TrashOrder, VOLUME, &[&[u8::from(is_short_lived)]]))
}

pub(crate) fn trash_inode(inode: InodeId) -> Vec<u8> {
    key(Table::TrashInode, VOLUME, &[&inode.0.to_be_bytes()])
}

pub(crate) fn trash_totals() -> Vec<u8> {
    key(Table::TrashTotals, VOLUME, &[])
}

pub(crate) fn trash_exclusion(directory: InodeId) -> Vec<u8> {
    key(Table::TrashExclusion, VOLUME, &[&directory.0.to_be_bytes()])
}

impl KeyFields<'_> {
    /// Reads a key of `TrashEntry`.
    pub(crate) fn trash_entry(mut self) -> Result<TrashKey, StorageError> {
        let parent = InodeId(self.u64()?);
        let name: Vec<u8> = self.key[self.at..].iter().copied().take_while(|byte| *byte != 0).collect();
        self.at += name.len() + 1;
        let name = Name::new(name).map_err(|_| self.corrupt())?;
        let id = self.u64()?;
        self.end().map(|()| TrashKey { parent, name, id })
    }
}
