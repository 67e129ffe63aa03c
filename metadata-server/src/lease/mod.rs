//! The leader's lease rules. They decide which session holds which lease, which leases are recalled, when a mutation
//! may be proposed, and when the leader stops waiting for a client's response. The specification is
//! `docs/design/leases.md`.
//!
//! The module is pure: it does not depend on tokio, a clock, randomness or the iteration order of a hash map. The
//! caller passes the time as `now` (the leader's CLOCK_BOOTTIME). Actions that the caller must take are returned or
//! collected as [`Output`]s. The lease table tracks only shared leases. Exclusive leases are in the replicated state,
//! and the caller passes in their holders.
//!
//! The table is not durable, so a new leader starts with an empty table and does not know which leases exist. The new
//! leader therefore delays mutations until all leases from previous leaders are invalid. These leases become invalid
//! when they expire, or earlier if every session confirms the new lease epoch (the version of the session's shared
//! leases).

mod background_changes;
mod contention;
mod exclusive;
mod holders;
mod idle;
mod mutations;
mod partial_leases;
mod pending_mutation;
mod recall;
mod report;
mod rules;
mod session;
mod table;
#[cfg(test)]
mod tests;
mod turns;

pub use pending_mutation::{MutationId, Need, Readiness};
pub use report::{LeaseTotals, SessionLeases};
pub use rules::LeaseRules;
pub use table::{LeaseExpiry, LeaseTable, Output, Renewal};
