//! Everything that knows about formats other than the newest. A format is stored as the cluster's feature level.
//!
//! The state is flushed only now and then, so after a kill the newest changes exist only as commands in the Raft log.
//! The log records no outcomes, and the members have applied different parts of it. Each member therefore applies the
//! old commands by the rules of their format, and the migration follows them in the same log. The leader proposes
//! [`next_step`] until there is none, and serves nobody meanwhile.

pub(crate) mod defrag_scan;
pub(crate) mod name_index;
pub(crate) mod raise;
mod recount;
pub(crate) mod rules;
pub(crate) mod steps;
pub(crate) mod unavailable;
pub(crate) mod usage_count;
pub mod way_back;

pub use rules::{FORMAT, check_state, format};
pub use steps::{Progress, STEP_RECORDS, Step, next_step, progress};
