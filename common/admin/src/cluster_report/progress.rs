//! Reports how long the oldest entry of a metadata server has waited, as text and as JSON. The JSON field names are a
//! stable interface: fields may be added but never renamed.

use cairn_proto::protocol::progress::{MemberProgress, STALLED_MS};
use serde::Serialize;

/// The waits of one metadata server, in milliseconds. A value is null if it is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ProgressView {
    /// The server's data directory.
    pub data_directory: Option<String>,
    /// How long the oldest write to the Raft log has waited to be synced.
    pub sync_wait_ms: Option<u64>,
    /// How long the oldest committed entry has waited to be applied.
    pub apply_wait_ms: Option<u64>,
    /// How long the leader has waited for the server to acknowledge an entry.
    pub acknowledgment_wait_ms: Option<u64>,
}

/// Returns a wait in seconds if it is long enough to be a problem.
fn overdue(wait_ms: Option<u64>) -> Option<u64> {
    wait_ms.filter(|wait| *wait >= STALLED_MS).map(|wait| wait / 1000)
}

impl ProgressView {
    pub(super) fn of(member: &MemberProgress) -> Self {
        let own = member.own.as_ref();
        Self {
            data_directory: own.map(|own| own.directory.clone()),
            sync_wait_ms: own.map(|own| own.sync_wait_ms),
            apply_wait_ms: own.map(|own| own.apply_wait_ms),
            acknowledgment_wait_ms: member.acknowledgment_wait_ms,
        }
    }

    /// Describes what the server is waiting for, if it has stalled.
    pub(super) fn stall(&self) -> Option<String> {
        let directory = self.data_directory.as_ref()?;
        let sync =
            overdue(self.sync_wait_ms).map(|wait| format!("a write has waited {wait} s for the disk of {directory}"));
        sync.or_else(|| {
            let wait = overdue(self.apply_wait_ms)?;
            Some(format!("a change has waited {wait} s to be applied to the state in {directory}"))
        })
    }

    /// Returns for how many seconds the leader has waited for the server, if that is too long.
    pub(super) fn late_seconds(&self) -> Option<u64> {
        overdue(self.acknowledgment_wait_ms)
    }

    /// Returns whether the server stores new entries in time, and so helps to commit them.
    pub(super) fn stores(&self) -> bool {
        overdue(self.sync_wait_ms.max(self.acknowledgment_wait_ms)).is_none()
    }

    /// Returns whether the server applies entries in time, without which it cannot serve as the leader.
    pub(super) fn applies(&self) -> bool {
        overdue(self.apply_wait_ms).is_none()
    }
}
