//! Chooses which of the connections to a server carries a request. This module performs no I/O.

use std::collections::HashMap;
use std::net::SocketAddr;

use cairn_proto::protocol::{Role, Service};
use cairn_runtime::throughput::Throughput;
use parking_lot::Mutex;

use super::tuning::{Side, Tuning};

/// If the payload of a Raft message exceeds this many bytes, the message does not use the connection that carries
/// heartbeats.
const RAFT_BULK_BYTES: usize = 256 << 10;
/// File data may use this many connections to a server however little of it there is.
const USUAL_BULK_LANES: u64 = 4;
/// A further connection is allowed if the others carry this many bytes per second each.
const BUSY_LANE_BYTES: u64 = 100 << 20;

/// Decides how many connections to each server may carry file data. Only heavy traffic gets more than four, because each
/// costs a handshake, a descriptor and a buffer. A small server also gives only six a full window.
pub(super) struct BulkLanes {
    most: u64,
    traffic: Mutex<HashMap<SocketAddr, Throughput>>,
}

impl BulkLanes {
    pub(super) fn new(most: usize) -> Self {
        Self { most: most as u64, traffic: Mutex::default() }
    }

    /// Counts the payloads of a finished request.
    pub(super) fn moved(&self, server: SocketAddr, bytes: usize) {
        if self.most > USUAL_BULK_LANES && bytes > 0 {
            self.traffic.lock().entry(server).or_default().add(bytes as u64);
        }
    }

    pub(super) fn allowed(&self, server: SocketAddr) -> u8 {
        let measured = || self.traffic.lock().get_mut(&server).map_or(0, |traffic| traffic.add(0));
        let rate = if self.most > USUAL_BULK_LANES { measured() } else { 0 };
        let wanted = USUAL_BULK_LANES.max(rate / BUSY_LANE_BYTES + 1);
        u8::try_from(wanted.min(self.most)).unwrap_or(u8::MAX)
    }
}

/// A lane is a separate connection to the same server. Requests in one lane do not wait for requests in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    /// Heartbeats, votes and log entries.
    Raft,
    /// Large Raft messages, such as snapshots.
    RaftBulk,
    /// Requests of the `Metadata`, `ChunkControl`, `Admin` and `Joining` services.
    Metadata,
    /// One of several connections for file data.
    Bulk(u8),
}

impl Lane {
    /// Returns the lane of a request. File data takes the first of `bulk` lanes that is not in use, so a process that
    /// sends one request at a time needs one connection. If all are in use, the counter `turn` chooses.
    pub(super) fn of(
        service: Service,
        payload_bytes: usize,
        (bulk, turn): (u8, usize),
        is_in_use: impl Fn(Self) -> bool,
    ) -> Self {
        match service {
            Service::Raft if payload_bytes > RAFT_BULK_BYTES => Self::RaftBulk,
            Service::Raft => Self::Raft,
            Service::Metadata | Service::ChunkControl | Service::Admin | Service::Joining => Self::Metadata,
            Service::Chunk => {
                // The remainder always fits into a u8.
                let in_turn = Self::Bulk((turn % usize::from(bulk.max(1))) as u8);
                (0..bulk).map(Self::Bulk).find(|lane| !is_in_use(*lane)).unwrap_or(in_turn)
            }
        }
    }

    /// Returns how a process with this role watches the lane's connection. The metadata servers and the administrators
    /// have few connections to metadata servers, and send requests that must not be repeated. They therefore keep
    /// checking that these connections are alive.
    pub(super) fn side(self, role: Role) -> Side {
        match (role, self) {
            (Role::Admin, _) | (Role::Metadata, Self::Raft | Self::RaftBulk | Self::Metadata) => Side::PingingClient,
            _ => Side::QuietClient,
        }
    }

    /// Returns the settings of the lane's connection. The metadata leader has a connection to every chunk server, but
    /// transfers no file data.
    pub(super) fn tuning(self, role: Role, usual: &Tuning) -> Tuning {
        match (role, self) {
            (Role::Metadata, Self::Bulk(_)) => usual.clone().with_small_buffers(),
            _ => usual.clone(),
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::RaftBulk => "raft_bulk",
            Self::Metadata => "metadata",
            Self::Bulk(_) => "bulk",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_do_not_share_with_data() {
        assert_eq!(Lane::of(Service::Raft, 0, (2, 5), |_| true), Lane::Raft);
        assert_eq!(Lane::of(Service::Raft, 1 << 20, (2, 5), |_| true), Lane::RaftBulk);
        assert_eq!(Lane::of(Service::Admin, 0, (2, 5), |_| true), Lane::Metadata);
        assert_eq!(Lane::of(Service::Chunk, 0, (2, 5), |_| true), Lane::Bulk(1));
        assert_eq!(Lane::of(Service::Chunk, 0, (0, 5), |_| true), Lane::Bulk(0));
    }

    #[test]
    fn a_further_connection_for_data_is_used_only_while_the_others_are() {
        let lane = |in_use: u8| Lane::of(Service::Chunk, 0, (4, 7), |lane| matches!(lane, Lane::Bulk(n) if n < in_use));
        assert_eq!([0, 1, 4].map(lane), [0, 1, 3].map(Lane::Bulk));
    }

    #[tokio::test(start_paused = true)]
    async fn only_heavy_traffic_to_a_server_gets_more_than_four_connections() {
        let [busy, other] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        for (most, mib, allowed) in [(1, 4000, 1), (16, 399, 4), (16, 400, 5), (16, 4000, 16)] {
            let lanes = BulkLanes::new(most);
            lanes.moved(busy, mib << 20);
            assert_eq!((lanes.allowed(busy), lanes.allowed(other)), (allowed, allowed.min(4)));
            tokio::time::advance(std::time::Duration::from_secs(20)).await;
            assert_eq!(lanes.allowed(busy), allowed.min(4));
        }
    }
}
