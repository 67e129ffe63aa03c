//! The end of a session's idle period. An idle session does not renew its leases; see `docs/design/leases.md`.

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, LeaseGeneration, TableEpoch};
use crate::protocol::write_reserve::ReserveShare;

/// The response to a client that has been idle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Woken {
    /// The inodes whose shared leases have ended. The client must drop them before it uses any lease.
    pub lost: Vec<InodeId>,
    /// The lease epoch. If it is not the client's, the client must drop all its shared leases before it uses any lease.
    pub leases: LeaseGeneration,
    /// The time for which shared leases are valid, in milliseconds. It is 0 if no lease was renewed.
    pub shared_lease_ms: u32,
    /// The time for which exclusive leases are valid, in milliseconds.
    pub exclusive_lease_ms: u32,
    /// The cluster's time.
    pub time: Timestamp,
    /// The epoch of the newest partition table.
    pub table: TableEpoch,
    /// The client's share of the write reserve.
    pub reserve: Option<ReserveShare>,
}
