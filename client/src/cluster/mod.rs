//! The client side of the cluster's services. [`metadata_client`] finds the leader and applies each mutation exactly
//! once. [`chunk_client`] writes blocks to a quorum and fails over between replicas when reading.

mod acknowledgments;
pub mod block_read;
pub mod block_write;
mod channel;
pub mod chunk_client;
mod compat;
mod distances;
mod duplicates;
pub mod error;
mod first_owners;
mod forwarding;
mod get_queue;
mod hedges;
mod held;
mod idle_period;
mod idleness;
mod introduction;
pub mod lease_clock;
pub mod metadata_client;
mod metadata_settings;
pub mod put_content;
pub mod put_queue;
mod replica_read;
pub mod sender_memory;
pub mod server_health;
mod session;
mod session_tasks;
mod shard_read;
mod shard_write;
pub mod slot_pool;
pub mod space_reservation;
pub(crate) mod succession;
mod wakes;

pub use block_write::{Placed, PutTerms, SpaceAllowance};
pub use chunk_client::{ChunkClient, ChunkClientSettings, TableSource, VerifiedRange};
pub use error::ClientError;
pub(crate) use idleness::IdleCaches;
pub use lease_clock::{LeaseClock, LeaseTime};
pub use metadata_client::{MetadataClient, Reclaimed};
pub use metadata_settings::MetadataClientSettings;
pub use sender_memory::{NoCache, SenderMemory};
pub use session::{Answer, Changed, ClientEvent};
pub use space_reservation::{Charge, SpaceReservation};
