//! Decides which disks store each partition. Pure functions compute the new owners from the disks and the old table.
//! They do no I/O, and do not depend on tokio, a clock, randomness or the iteration order of a hash map. The leader
//! computes the table, and Raft replicates it.
//!
//! The algorithm has three parts, based on published work:
//! - *Choice*: Weighted rendezvous hashing (Thaler & Ravishankar, "Using name-based mappings to increase hit rates",
//!   1998; weights as -w/ln(h), Schindelhauer & Schomaker, 2005) chooses a failure domain, then a node in that domain,
//!   then a disk of that node. A candidate's weight is its fair share minus its current load, so the load stays even
//!   while the table is being filled.
//! - *Bound*: No disk has more than [`CAP`] times its fair share (Mirrokni, Thorup & Zadimoghaddam, "Consistent hashing
//!   with bounded loads", 2018), or less than [`FLOOR`] times its fair share.
//! - *Stickiness*: An owner in the old table stays unless its disk is gone, a placement rule forbids it, or the bounds
//!   require a move. As a result, partitions move only when necessary.

mod assignment;
mod balance;
mod eligibility;
mod plan;
mod pools;
mod rendezvous;
mod shards;
mod size_limit;
mod tolerance;
mod topology;

pub use assignment::{assign, assign_and_count};
pub use eligibility::{may_drain, weighted_for};
pub use plan::plan;
pub use pools::{plan_pool, settle};
pub use shards::plan_shards;
pub use size_limit::{Plan, fit, lacks_owner};
pub use tolerance::{spare_groups, tolerated};
pub use topology::PlacementDisk;

/// No disk owns more than this multiple of its fair share of replicas (rounded up).
pub const CAP: f64 = 1.05;
/// No disk owns less than this multiple of its fair share of replicas (rounded down).
pub const FLOOR: f64 = 0.95;
