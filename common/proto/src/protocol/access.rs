//! Grants, which define what a client's certificate authorizes. This module also defines the report that shows each
//! session's certificate and network address.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, SessionId};

/// The ID of the user and group `nobody`. A new file gets this ID if the client's grant does not cover the requested
/// owner or group.
pub const NOBODY: u32 = 65_534;

/// The access that a client's certificate authorizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The directory that the client sees as the root of the file system.
    pub folder: InodeId,
    /// The client cannot change anything.
    pub read_only: bool,
    /// The first and the last user ID or group ID that the client may act as. If the range includes 0, the client has
    /// root privileges.
    pub users: (u32, u32),
}

impl Grant {
    /// Unrestricted access, which applies to a certificate for which no grant was set.
    pub const ALL: Self = Self { folder: InodeId::ROOT, read_only: false, users: (0, u32::MAX) };

    /// Returns whether the client may act as this user or group.
    pub fn speaks_for(&self, user: u32) -> bool {
        (self.users.0..=self.users.1).contains(&user) || user == NOBODY
    }

    /// Returns whether the client has root privileges.
    pub fn has_root(&self) -> bool {
        self.users.0 == 0
    }
}

/// A grant from the point of view of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownGrant {
    /// The grant. Its directory is always the root inode, because the client sees that directory as the root.
    pub grant: Grant,
    /// Whether the granted directory is below the real root. If so, files can be moved out of the granted directory.
    pub is_subdirectory: bool,
}

impl KnownGrant {
    /// The grant that a client assumes until it has fetched its actual grant.
    pub const ALL: Self = Self { grant: Grant::ALL, is_subdirectory: false };
}

/// The grant of a certificate, as reported to an administrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantStatus {
    /// The name in the certificate.
    pub certificate: String,
    /// The grant, or None if the certificate authorizes no access.
    pub grant: Option<Grant>,
    /// The slash-separated path of the granted directory, or None if the directory no longer exists.
    pub path: Option<Vec<u8>>,
}

/// The certificate and the address that a session belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOrigin {
    /// The session.
    pub session: SessionId,
    /// The name in the certificate that opened the session. It is `None` if no name was recorded.
    pub certificate: Option<String>,
    /// The address from which the current leader last received a message of the client.
    pub address: Option<SocketAddr>,
    /// The time at which the session was opened.
    pub opened: Timestamp,
}
