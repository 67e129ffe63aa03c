//! What slows a client down without the leader's knowledge: the chunk servers that it cannot reach, and its rate limits.
//! A client that has neither reports nothing.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::ChunkNodeId;

/// The maximum number of unreachable servers that one report names.
pub const MAX_UNREACHABLE: usize = 64;
/// The interval at which a client repeats its report while it cannot reach a server.
pub const UNREACHABLE_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of the request with which a client finds out whether it can reach a server.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The rate limits of a mount, each for one second. 0 means that there is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rates {
    /// The bytes that applications may read.
    pub read_bytes: u64,
    /// The bytes that applications may write.
    pub write_bytes: u64,
    /// The changes other than writes that applications may make.
    pub operations: u64,
}

/// The condition of one client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCondition {
    /// The chunk servers to which the client gets no connection, at most [`MAX_UNREACHABLE`].
    pub unreachable: Vec<ChunkNodeId>,
    /// The client's rate limits.
    pub limits: Rates,
}
