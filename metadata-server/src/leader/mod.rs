//! The leader's in-memory state and background work. [`background`] starts and stops the [`workers`] when the
//! leadership changes. [`leadership`] contains the state for one term. That state is not replicated: the next leader
//! rebuilds it from the replicated state and from the reports of servers and clients. The next leader can safely repeat
//! any of the work.

pub(crate) mod access;
pub(crate) mod background;
pub(crate) mod cluster;
pub(crate) mod configured_timeouts;
pub(crate) mod context;
pub(crate) mod defrag;
pub(crate) mod gc;
pub(crate) mod large_batches;
pub(crate) mod leadership;
pub(crate) mod migration;
pub(crate) mod options;
pub(crate) mod planner;
pub(crate) mod quotas;
pub(crate) mod read_queue;
pub(crate) mod recent_reports;
pub(crate) mod refused_servers;
pub(crate) mod replication;
pub(crate) mod sessions;
pub(crate) mod snapshots;
pub(crate) mod space;
pub(crate) mod stopped_mounts;
pub(crate) mod test_timeouts;
pub(crate) mod trash;
pub(crate) mod workers;
