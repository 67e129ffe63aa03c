//! The parts of keep-alive messages that divide the chunk servers' write reserve among clients. A client reports how
//! much space it uses and wants, and the leader returns the size of the client's space reservation.

use serde::{Deserialize, Serialize};

/// A client's use of the write reserve, which it reports with each keep-alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveReport {
    /// A number that increases with every keep-alive of the session. A retry uses the same number. The number lets the
    /// leader ignore a duplicate that arrives late.
    pub number: u64,
    /// An upper bound on the client's buffered bytes. These are bytes whose writes have returned to applications but
    /// are not committed yet. The bound holds until the client receives the response to this keep-alive.
    pub held: u64,
    /// The number of bytes that the client would like to reserve.
    pub wanted: u64,
    /// Whether the client has encountered full disks. Such a client buffers no writes until the leader reports free
    /// space.
    pub full: bool,
}

/// A client's share of the write reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveShare {
    /// The number of bytes that the client may buffer. A write of these bytes may return to the application before the
    /// data is committed.
    pub granted: u64,
    /// Whether too many disks are full. In that state, some blocks may reach their write quorum only by using the write
    /// reserve.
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
