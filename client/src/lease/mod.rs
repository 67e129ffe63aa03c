//! The client's side of the lease rules, which decide what the client may serve from memory. The code is pure: it
//! receives the time as a [`LeaseTime`](crate::cluster::LeaseTime), sends no messages, and keeps every table bounded.
//! The state is small enough for a model checker to clone.
//!
//! Every result that this module serves was true at some point between the application's request and the reply. This
//! holds even if messages are delayed, duplicated or reordered. The guarantee requires that the leader follows its side
//! of the rules in `docs/design/leases.md`.

mod cached_inode;
mod delegations;
mod entry_credit;
mod fact;
mod file_lease;
mod in_flight_mutations;
mod in_flight_requests;
mod kernel_records;
mod large_writes;
mod last_attributes;
mod lease_cache;
mod listing;
mod local_mutation;
mod logged_mutation;
mod looks;
mod name_ranges;
mod payback;
mod prefix;
#[cfg(test)]
mod release_tests;
#[cfg(test)]
mod tests;
mod turn;
mod unsent_accesses;

pub use cached_inode::KnownName;
pub use delegations::DelegatedInodes;
pub use fact::Fact;
pub use file_lease::{FileLease, LeaseEvent, ReleasePhase};
pub use in_flight_requests::InFlightRequest;
pub use kernel_records::KernelCached;
pub use large_writes::UnbufferedWrite;
pub use last_attributes::LastAttributes;
pub use lease_cache::{CacheLimits, LeaseCache};
pub use listing::{ListingEntries, ListingEntry, NAME_HASHES, WholeListing, by_name_hash};
pub use local_mutation::{LocalMutation, MutationScope, NameEffect, NamesBefore};
pub use logged_mutation::{Circumstances, InUse, LoggedMutation, moved_bytes};
pub use looks::Looks;
pub use payback::Payback;
pub use prefix::Prefix;
pub use turn::{FileLocking, Turn};
