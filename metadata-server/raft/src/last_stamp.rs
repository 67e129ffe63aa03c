//! Finds the timestamp of the newest commands in the Raft log. After a restart, the state contains only the commands up
//! to its last flush, so the log may hold the only recent timestamp. Without the timestamp from the log, a server whose
//! clock is wrong could use the wrong time until the log has been applied.

use std::io;

use cairn_proto::clock::{HybridClock, Timestamp};
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::types::TypeConfig;

/// The number of entries to examine at the end of the log. The last entry is not enough, because elections append
/// entries that contain no commands.
const EXAMINED_ENTRIES: u64 = 64;

/// Passes the newest timestamp at the end of the log to the clock.
pub(super) async fn observe(clock: &HybridClock, log: &mut impl RaftLogStorage<TypeConfig>) -> io::Result<()> {
    if let Some(newest) = newest(log).await? {
        clock.observe(newest);
    }
    Ok(())
}

/// Returns the newest timestamp at the end of the log, if there is one.
async fn newest(log: &mut impl RaftLogStorage<TypeConfig>) -> io::Result<Option<Timestamp>> {
    let state = log.get_log_state().await?;
    let Some(last) = state.last_log_id else { return Ok(None) };
    let first = state.last_purged_log_id.map_or(0, |purged| purged.index + 1);
    let from = last.index.saturating_sub(EXAMINED_ENTRIES - 1).max(first);
    if from > last.index {
        return Ok(None);
    }
    let entries = log.get_log_reader().await.try_get_log_entries(from..=last.index).await?;
    let stamp = |entry: &<TypeConfig as openraft::RaftTypeConfig>::Entry| -> Option<Timestamp> {
        match &entry.payload {
            EntryPayload::Normal(batch) => batch.commands().ok()?.last().map(|command| command.time),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        }
    };
    Ok(entries.iter().filter_map(stamp).max())
}
