//! Turns the state from a backup into the initial state of a new group.

use cairn_proto::access_list::AccessList;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{Generation, MetadataNodeId};
use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
use cairn_proto::tunables::tunables;

use super::condemned::watermark;
use super::keys::{self, Counter, INODE_STRIDE};
use super::migrate::rules::Rule;
use super::state::State;
use super::{backups, cluster, ops, read, tokens};
use crate::storage::{ReadView, StorageError, Transaction};

/// The maximum number of IDs of one kind that one group is assumed to have allocated.
const MAX_IDS_PER_GROUP: u64 = 1 << 32;
/// The maximum number of server IDs or disk IDs that one group is assumed to have allocated. The limit is lower because
/// these IDs have fewer bits.
const MAX_SERVERS_PER_GROUP: u64 = 10_000;
/// The inode numbers that a group may have allocated before its last access list reached any other server. They
/// suffice for 16,384 clients that start at once.
const UNPUBLISHED_INODES: u64 = 1 << 30;

/// Ends all sessions and advances the counters past every ID that may have been allocated after the backup. Returns a
/// node ID for the first member of the new group. `lineages` is the number of metadata groups that have run since the
/// backup was made. Each of these groups may have allocated IDs.
pub fn start_new_group(
    tx: &mut Transaction<'_>,
    now: Timestamp,
    lineages: u64,
) -> Result<MetadataNodeId, StorageError> {
    let mut command = State::new(tx, now, tunables().removals_per_command)?;
    let state = &mut command;
    for session in cluster::sessions(state.view())? {
        ops::end_session(state, session.session)?;
    }
    // What their clients have buffered is based on a later state than the backup.
    for (session, _) in ops::expired_sessions(state.view(), usize::MAX)? {
        ops::end_session(state, session)?;
    }
    for backup in backups::all(state.view())?.into_iter().filter(|backup| !backup.is_complete) {
        ops::end_backup(state, backup.backup)?;
    }
    // Remove all tokens, because a token may have been used up or removed after the backup was made.
    for (token, _) in tokens::all(state.view())? {
        state.delete(keys::token(token));
    }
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
        state.set_counter(counter, last.saturating_add(allocated.saturating_mul(lineages)));
    }
    // After the backup was made, blocks may have been marked for deletion and their replicas deleted. The backup has no
    // record of these deletions, so both generation counters are advanced past any generation that was used.
    let Generation(newest) = watermark(state.view())?.generation;
    for counter in [Counter::Generation, Counter::GenerationFloor] {
        state.set_counter(counter, newest.saturating_add(MAX_IDS_PER_GROUP.saturating_mul(lineages)));
    }
    let node = ops::allocate_metadata_node(state)?;
    command.finish().map(|()| node)
}

/// Follows [`start_new_group`], and lowers the next inode number to a known bound, for the sake of 32-bit programs. The
/// last access list has this number of `changes`, and must belong to the lineage of the `backup`.
pub fn skip_fewer_inodes(
    tx: &mut Transaction<'_>,
    now: Timestamp,
    backup: &dyn ReadView,
    changes: u64,
) -> Result<(), StorageError> {
    if !Rule::BoundedInodeNumbers.holds_in(backup)? {
        return Ok(());
    }
    let strides = changes.saturating_sub(read::counter(backup, Counter::Revocations, 0)?);
    let skipped = strides.saturating_mul(INODE_STRIDE).saturating_add(UNPUBLISHED_INODES).min(MAX_IDS_PER_GROUP);
    let mut state = State::new(tx, now, tunables().removals_per_command)?;
    state.set_counter(Counter::LastInode, read::counter(backup, Counter::LastInode, 0)? + skipped);
    state.finish()
}

/// Replaces the backup's keys, revocations and grants with those of an access list that is newer than the backup.
pub fn update_access(tx: &mut Transaction<'_>, now: Timestamp, later: &AccessList) -> Result<(), StorageError> {
    let state = &mut State::new(tx, now, tunables().removals_per_command)?;
    for entry in later.entries() {
        match entry {
            AccessEntry::Revocation(revocation) => ops::revoke_by_date(state, revocation)?,
            AccessEntry::Key(record) => ops::put_key(state, record)?,
            AccessEntry::Grant(name, grant) => ops::grant(state, name, *grant)?,
            AccessEntry::ChunkServer(_) => {}
        }
    }
    if later.policy() == RecordPolicy::Required {
        ops::require_records(state)?;
        // With a stored value, the migration of an old backup cannot lift the requirement again.
        state.set_counter(Counter::AdmitsFirstUse, 0);
    }
    Ok(())
}
