//! Messages between the programs, one module a service. What a release sends keeps its bytes for ever:
//! new messages are variants appended to the enums, and belong to the newest [`WireVersion`]
//! (`docs/formats.md`).
//! File data never goes through the codec: it is the raw payload behind a message.

pub mod access;
pub mod access_list;
pub mod admin;
mod attributes;
pub mod availability;
pub mod backups;
pub mod block_gc;
pub mod block_report;
pub mod certificates;
pub mod chunk;
pub mod chunk_control;
pub mod errors;
pub mod folder_replicas;
pub mod joining;
mod lease_grant;
pub mod locks;
pub mod metadata;
mod mutation;
pub mod programs;
pub mod redundancy;
pub mod repair;
pub mod slow_disks;
mod unnested;
mod version;
pub mod weights;
pub mod write_reserve;
mod xattr_presence;

pub use errors::{FsError, ServiceError};
pub use version::{Versioned, WireVersion};

use serde::{Deserialize, Serialize};

/// What a connection's peer may be; part of its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// A metadata server.
    Metadata,
    /// A chunk server.
    Chunk,
    /// A mount.
    Mount,
    /// An administrator (`cairnctl`).
    Admin,
    /// Who has no certificate yet, and perhaps a token. No certificate says this.
    Guest,
}

impl Role {
    /// The word in certificates and messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Metadata => "metadata",
            Self::Chunk => "chunk",
            Self::Mount => "mount",
            Self::Admin => "admin",
            Self::Guest => "guest",
        }
    }

    /// The role of a word in a certificate, if it is one.
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Metadata, Self::Chunk, Self::Mount, Self::Admin].into_iter().find(|role| role.as_str() == word)
    }
}

/// What a request is addressed to; the first byte of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Service {
    /// Mounts to metadata servers: [`metadata`].
    Metadata,
    /// Chunk servers to metadata servers: [`chunk_control`].
    ChunkControl,
    /// Administrators to any server: [`admin`].
    Admin,
    /// Metadata servers among each other; messages live in `metadata-server/src/raft`.
    Raft,
    /// Mounts and chunk servers to chunk servers: [`chunk`].
    Chunk,
    /// Whoever needs a certificate to metadata servers: [`joining`].
    Joining,
}

impl Service {
    /// The byte in the frame.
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

    /// The service of a byte, if it is one.
    pub fn from_byte(byte: u8) -> Option<Self> {
        [Self::Metadata, Self::ChunkControl, Self::Admin, Self::Raft, Self::Chunk, Self::Joining]
            .into_iter()
            .find(|s| s.as_byte() == byte)
    }

    /// Whether a peer of this role may use the service at all (P8). The one place that says so.
    pub fn admits(self, role: Role) -> bool {
        match self {
            Self::Metadata => matches!(role, Role::Mount),
            Self::ChunkControl => matches!(role, Role::Chunk),
            // Metadata servers ask each other for their clocks; the handler refuses them the rest.
            Self::Admin => matches!(role, Role::Admin | Role::Metadata),
            Self::Raft => matches!(role, Role::Metadata),
            // The metadata leader asks a chunk server who it is; the handler refuses it the rest.
            Self::Chunk => matches!(role, Role::Mount | Role::Chunk | Role::Metadata),
            // A guest with a token; others renew what they have.
            Self::Joining => true,
        }
    }

    /// The role of the server that offers the service, or None if every server does.
    pub fn server_role(self) -> Option<Role> {
        match self {
            Self::Metadata | Self::ChunkControl | Self::Raft | Self::Joining => Some(Role::Metadata),
            Self::Chunk => Some(Role::Chunk),
            Self::Admin => None,
        }
    }
}
