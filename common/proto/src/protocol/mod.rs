//! The messages that Cairn's programs exchange, with one module per service. Once a [`PROTOCOL`] is released, its
//! messages never change, and new ones are variants appended to the enums (see `docs/formats.md`). The table below each
//! enum of requests states the response to every request. Block data never passes through the codec: it follows the
//! message as a raw payload.

pub mod access;
pub mod access_list;
pub mod account;
pub mod admin;
pub(crate) mod attributes;
pub mod availability;
pub mod backups;
pub mod block_gc;
pub mod block_report;
pub mod catalog;
pub mod certificates;
pub mod chunk;
pub mod chunk_control;
pub mod classes;
pub mod client_condition;
mod cluster_status;
pub mod defrag;
pub mod errors;
pub mod folder_replicas;
pub mod holds;
pub mod idleness;
pub mod inspection;
pub mod join_token;
pub mod joining;
mod lease_grant;
mod lease_report;
pub mod load;
pub mod locks;
pub mod losses;
pub mod maintenance;
pub mod management;
pub mod metadata;
pub mod metadata_space;
mod mutation;
mod mutation_options;
pub mod plan;
pub mod programs;
pub mod progress;
pub mod publication;
mod query;
pub mod quotas;
pub mod redundancy;
pub mod refused_servers;
pub mod repair;
pub mod restores;
pub mod resumption;
pub mod revocation;
pub mod slow_disks;
pub mod snapshot_changes;
pub mod snapshot_health;
pub mod snapshots;
mod statfs;
pub mod status_report;
pub mod stops;
pub mod trash;
pub mod trash_risk;
mod typed;
mod unnested;
mod version;
pub mod waiting_work;
pub mod weights;
pub mod workers;
pub mod write_reserve;
mod xattr_presence;

pub use errors::{FsError, ServiceError};
pub use typed::{Expected, Request, ServiceRequest, Typed, UnexpectedReply};
pub use version::{PROTOCOL, Protocol, RELEASE};

use serde::{Deserialize, Serialize};

/// The role of a connection's peer. The role is part of the peer's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A metadata server.
    Metadata,
    /// A chunk server.
    Chunk,
    /// A client (`cairn-mount`).
    Mount,
    /// An administrator (`cairnctl`).
    Admin,
    /// A peer that has no certificate yet but may have a join token. No certificate contains this role.
    Guest,
}

impl Role {
    /// Returns the name of the role as it appears in certificates and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Metadata => "metadata",
            Self::Chunk => "chunk",
            Self::Mount => "mount",
            Self::Admin => "admin",
            Self::Guest => "guest",
        }
    }

    /// Parses the role name in a certificate. Returns None if it is not a role that a certificate can have.
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Metadata, Self::Chunk, Self::Mount, Self::Admin].into_iter().find(|role| role.as_str() == word)
    }
}

/// The service that a request is addressed to. It is encoded in the first byte of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Service {
    /// Requests from clients to metadata servers: [`metadata`].
    Metadata,
    /// Requests from chunk servers to metadata servers: [`chunk_control`].
    ChunkControl,
    /// Requests from administrators to metadata servers: [`admin`].
    Admin,
    /// Requests between metadata servers. The messages are defined in `metadata-server/raft/src`.
    Raft,
    /// Requests from clients, chunk servers and the metadata leader to chunk servers: [`chunk`].
    Chunk,
    /// Requests to metadata servers for certificates and the access list: [`joining`].
    Joining,
}

impl Service {
    /// Returns the byte that identifies the service in a frame.
    pub fn as_byte(self) -> u8 {
        match self {
            Self::Metadata => 1,
            Self::ChunkControl => 2,
            Self::Admin => 3,
            Self::Raft => 4,
            Self::Chunk => 5,
            Self::Joining => 6,
        }
    }

    /// Returns the service that a byte identifies, or None if there is no such service.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::Metadata, Self::ChunkControl, Self::Admin, Self::Raft, Self::Chunk, Self::Joining]
            .into_iter()
            .find(|s| s.as_byte() == byte)
    }

    /// Returns whether a peer with this role may use the service at all (guarantee P8 in `docs/guarantees.md`). No
    /// other code makes this decision.
    pub fn admits(self, role: Role) -> bool {
        match self {
            Self::Metadata => matches!(role, Role::Mount),
            Self::ChunkControl => matches!(role, Role::Chunk),
            // Metadata servers query each other's clocks and status, and a newly joined server adds itself to the Raft
            // group. The handler rejects all other `Admin` requests from metadata servers.
            Self::Admin => matches!(role, Role::Admin | Role::Metadata),
            Self::Raft => matches!(role, Role::Metadata),
            // The metadata leader asks chunk servers for their identity, directs garbage collection, and tells chunk
            // servers to copy blocks between pools. The handler rejects all other `Chunk` requests from metadata
            // servers.
            Self::Chunk => matches!(role, Role::Mount | Role::Chunk | Role::Metadata),
            // A guest joins with a token. Other peers renew their certificates and fetch the access list.
            Self::Joining => true,
        }
    }

    /// Returns the role of the servers that offer the service, or None if the service is not tied to one role.
    pub fn server_role(self) -> Option<Role> {
        match self {
            Self::Metadata | Self::ChunkControl | Self::Raft | Self::Joining => Some(Role::Metadata),
            Self::Chunk => Some(Role::Chunk),
            Self::Admin => None,
        }
    }
}
