//! The tasks that every Cairn process performs to remain a member of the cluster. A process tracks the metadata servers
//! and their leader, renews its certificate, and keeps its copies of the access list and the partition table up to
//! date.

mod access_follower;
mod known_servers;
pub mod leader;
pub mod leader_route;
mod leader_search;
mod renewal;
pub mod table_cache;

pub use access_follower::{ACCESS_POLL_MS, follow_access_list};
pub use known_servers::KnownServers;
pub use leader::{Leader, Round};
pub use leader_search::LeaderSearch;
pub use renewal::{RENEWED, keep_renewed};
