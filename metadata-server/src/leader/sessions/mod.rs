//! The leader's state for client sessions: their activity and expiry, leases, lock waits and space reservations.

pub(crate) mod activity;
pub(crate) mod client_conditions;
pub(crate) mod client_names;
pub(crate) mod client_releases;
pub(crate) mod expiry;
pub(crate) mod idle_records;
pub(crate) mod leases;
pub(crate) mod load_watch;
pub(crate) mod lock_waits;
pub(crate) mod mutation_fence;
pub(crate) mod outage_watch;
pub(crate) mod outages;
pub(crate) mod parked;
pub(crate) mod release_checks;
pub(crate) mod reserve;
pub(crate) mod reserve_budget;
pub(crate) mod session_end;
pub(crate) mod transitions;
pub(crate) mod turn_queues;
