//! The rules of leases, as the leader keeps them: who holds what, from whom it is recalled, when a mutation may be
//! proposed, when the leader stops waiting for an answer. The specification is `docs/design/leases.md`.
//!
//! Pure: no tokio, no clock, no randomness, no hash-map order. Every input carries `now` (the leader's
//! CLOCK_BOOTTIME); what must be done is returned or gathered in [`Output`]s. The table knows shared
//! leases only: exclusive ones are in the replicated state, and the caller says who has one.
//!
//! It promises nothing about durability: a new leader begins with an empty table, and waits.

mod background_changes;
mod contention;
mod holders;
mod mutations;
mod pending_mutation;
mod recall;
mod report;
mod rules;
mod session;
mod table;
#[cfg(test)]
mod tests;

pub use pending_mutation::{MutationId, Need, Readiness};
pub use report::{LeaseTotals, SessionLeases};
pub use rules::LeaseRules;
pub use table::{LeaseExpiry, LeaseTable, Output, Renewal};
