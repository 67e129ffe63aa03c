//! Chooses which of the connections to a server carries a request. This module performs no I/O.

use cairn_proto::protocol::Service;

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
    /// Returns the lane of a request. The counter `turn` distributes file data over `bulk` connections.
    pub(super) fn of(service: Service, payload_bytes: usize, bulk: u8, turn: usize) -> Self {
        match service {
            Service::Raft if payload_bytes > RAFT_BULK_BYTES => Self::RaftBulk,
            Service::Raft => Self::Raft,
            Service::Metadata | Service::ChunkControl | Service::Admin | Service::Joining => Self::Metadata,
            // The remainder always fits into a u8.
            Service::Chunk => Self::Bulk((turn % usize::from(bulk.max(1))) as u8),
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
        assert_eq!(Lane::of(Service::Raft, 0, 2, 5), Lane::Raft);
        assert_eq!(Lane::of(Service::Raft, 1 << 20, 2, 5), Lane::RaftBulk);
        assert_eq!(Lane::of(Service::Admin, 0, 2, 5), Lane::Metadata);
        assert_eq!(Lane::of(Service::Chunk, 0, 2, 5), Lane::Bulk(1));
        assert_eq!(Lane::of(Service::Chunk, 0, 0, 5), Lane::Bulk(0));
    }
}
