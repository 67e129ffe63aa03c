//! Planned work on servers. The messages are part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// The longest maintenance that one request can set, in seconds.
pub const MAX_MAINTENANCE_S: u64 = 7 * 86_400;

/// A server that an administrator may stop at any moment. It counts as stopped when other servers are checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// The name of the server.
    pub server: String,
    /// The seconds until the maintenance ends.
    pub left_s: u64,
    /// Whether another failure endangers the server's data, so that the repair does not wait for the maintenance.
    pub is_overridden: bool,
}
