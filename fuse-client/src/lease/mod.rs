//! What the mount may answer from its own memory: the rules of leases on the mount's side. Pure: time
//! comes in as a [`LeaseTime`](cairn_common::client::LeaseTime), nothing is sent from here, and every
//! table is bounded. Small enough to be cloned into a model.
//!
//! The promise: whatever is answered from here was true at some moment between the request and the
//! answer, however late, doubled or overtaken the messages were that brought it, as long as the
//! leader's side keeps the other half of `docs/design/leases.md`.

mod cached_inode;
mod delegations;
mod exclusive_lease;
mod fact;
mod in_flight_mutations;
mod in_flight_requests;
mod lease_cache;
mod listing;
mod local_mutation;
mod logged_mutation;
#[cfg(test)]
mod tests;
mod unsent_accesses;

pub use cached_inode::KnownName;
pub use delegations::Delegations;
pub use exclusive_lease::{ExclusiveLease, Grant};
pub use fact::Fact;
pub use in_flight_requests::InFlightRequest;
pub use lease_cache::{CacheLimits, KernelCached, LeaseCache};
pub use listing::{ListingEntries, ListingEntry, NAME_HASHES, WholeListing, by_name_hash};
pub use local_mutation::{LocalMutation, MutationScope, NameEffect};
pub use logged_mutation::{Circumstances, InUse, LoggedMutation};
