//! Serves the directories `.snapshots` and `.cairn-trash`, and their contents.

pub(super) mod snapshot_entries;
pub(super) mod snapshot_names;
pub(super) mod snapshot_reads;
