//! The invariants that must hold in every run, one per file. Some are checked while the servers apply commands
//! (`observer`), and the others when the run is over.

pub(crate) mod appended_records;
pub(crate) mod bounded_waiting;
pub(crate) mod contested_files;
pub(crate) mod copies;
pub(crate) mod dependency_closure;
pub(crate) mod durable_blocks;
pub(crate) mod durable_log;
pub(crate) mod ended_sessions;
pub(crate) mod equal_states;
pub(crate) mod exclusive_locks;
pub(crate) mod healthy_clients;
pub(crate) mod markers;
pub(crate) mod old_copies;
pub(crate) mod prompt_recalls;
pub(crate) mod rewritten_files;
pub(crate) mod silent_clients;
