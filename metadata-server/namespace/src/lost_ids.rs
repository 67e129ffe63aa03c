//! Keeps a restored group from using an ID again that a lost group has allocated.

use cairn_proto::ids::Generation;

use super::condemned::watermark;
use super::keys::{Counter, INODE_STRIDE};
use super::read;
use super::state::State;
use crate::storage::StorageError;

/// The maximum number of IDs of one kind that one group is assumed to have allocated.
const MAX_IDS_PER_GROUP: u64 = 1 << 32;
/// The maximum number of server IDs or disk IDs that one group is assumed to have allocated. The limit is lower because
/// these IDs have fewer bits.
const MAX_SERVERS_PER_GROUP: u64 = 10_000;
/// The inode numbers that a group may have allocated before its last access list reached any other server. They
/// suffice for 16,384 clients that start at once.
const UNPUBLISHED_INODES: u64 = 1 << 30;

/// Returns how many groups had been skipped in the state of an access list with this number of changes.
pub(crate) fn skipped_groups(changes: u64) -> u64 {
    changes / MAX_IDS_PER_GROUP
}

/// Advances the counters past every ID that this number of groups may have allocated.
pub(crate) fn skip(state: &mut State<'_, '_>, groups: u64) -> Result<(), StorageError> {
    for (counter, allocated) in [
        (Counter::LastInode, MAX_IDS_PER_GROUP),
        (Counter::LastSession, MAX_IDS_PER_GROUP),
        (Counter::CommitSequence, MAX_IDS_PER_GROUP),
        (Counter::TableEpoch, MAX_IDS_PER_GROUP),
        (Counter::Revocations, MAX_IDS_PER_GROUP),
        (Counter::LastBackup, MAX_IDS_PER_GROUP),
        (Counter::LastMetadataNode, MAX_SERVERS_PER_GROUP),
        (Counter::LastChunkNode, MAX_SERVERS_PER_GROUP),
        (Counter::LastDisk, MAX_SERVERS_PER_GROUP),
    ] {
        let last = read::counter(state.view(), counter, 0)?;
        state.set_counter(counter, last.saturating_add(allocated.saturating_mul(groups)));
    }
    // After the backup was made, blocks may have been marked for deletion and their replicas deleted. The backup has no
    // record of these deletions, so both generation counters are advanced past any generation that was used.
    let Generation(newest) = watermark(state.view())?.generation;
    for counter in [Counter::Generation, Counter::GenerationFloor] {
        state.set_counter(counter, newest.saturating_add(MAX_IDS_PER_GROUP.saturating_mul(groups)));
    }
    Ok(())
}

/// Follows [`skip`], and lowers the next inode number to a known bound, for the sake of 32-bit programs. The only lost
/// group has changed its access list `changes` times after it had allocated `last_inode`.
pub(crate) fn skip_fewer_inodes(state: &mut State<'_, '_>, last_inode: u64, changes: u64) {
    let skipped = changes.saturating_mul(INODE_STRIDE).saturating_add(UNPUBLISHED_INODES).min(MAX_IDS_PER_GROUP);
    state.set_counter(Counter::LastInode, last_inode + skipped);
}
