//! Turns the state from a backup into the initial state of a new group.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::MetadataNodeId;
use cairn_proto::tunables::tunables;

use super::state::State;
use super::{backups, cluster, lost_ids, ops, suspension};
use crate::storage::{StorageError, Transaction};

/// Ends all sessions, [suspends](suspension) access, and advances the counters past every ID that the lost group may
/// have allocated after the backup. `lineage` is that of the backup. Returns a node ID for the first member of the new
/// group.
pub fn start_new_group(tx: &mut Transaction<'_>, now: Timestamp, lineage: u64) -> Result<MetadataNodeId, StorageError> {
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
    suspension::begin(state, lineage, true)?;
    lost_ids::skip(state, 1)?;
    let node = ops::allocate_metadata_node(state)?;
    command.finish().map(|()| node)
}
