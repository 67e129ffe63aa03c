//! The parts of keep-alive messages that divide the chunk servers' write reserve among clients. A client reports how
//! much space it uses and wants, and the leader returns the size of the client's space reservation.

use serde::{Deserialize, Serialize};

/// A client's use of the write reserve, which it reports with each keep-alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveReport {
    /// A number that increases with every keep-alive of the session. A retry uses the same number. It lets the leader
    /// ignore a duplicate that arrives late.
    pub number: u64,
    /// An upper bound on the bytes that the client has acknowledged but not committed, from now until it receives the
    /// response.
    pub held: u64,
    /// The number of bytes that the client would like to reserve.
    pub wanted: u64,
    /// The client has encountered full disks. It buffers no writes until the leader reports free space.
    pub full: bool,
}

/// A client's share of the write reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveShare {
    /// The number of bytes that the client may acknowledge before they are committed.
    pub granted: u64,
    /// Enough disks are full that some blocks may not reach a write quorum without using the reserve.
    pub full: bool,
}

/// The overall state of the write reserve, for administrators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveStatus {
    /// The total number of bytes that clients may reserve. None until all disks have reported to the leader.
    pub budget_bytes: Option<u64>,
    /// The total number of bytes currently reserved for clients.
    pub granted_bytes: u64,
    /// The leader reserves no space for clients because too many disks are full.
    pub full: bool,
    /// The number of clients that have encountered full disks.
    pub full_mounts: u32,
}
