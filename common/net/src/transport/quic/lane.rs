//! Chooses which of the connections to a server carries a request. This module performs no I/O.

use cairn_proto::protocol::{Role, Service};

use super::tuning::{Side, Tuning};

/// If the payload of a Raft message exceeds this many bytes, the message does not use the connection that carries
/// heartbeats.
const RAFT_BULK_BYTES: usize = 256 << 10;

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
}
