//! What certificates may do, and who has sessions.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, SessionId};

/// Who acts where a mount's user may not: files that are made on its behalf are nobody's.
pub const NOBODY: u32 = 65_534;

/// What a mount's certificate opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// A folder of the cluster, which the mount sees as the root.
    pub folder: InodeId,
    /// Nothing can be changed.
    pub read_only: bool,
    /// The first and the last number of the users, and groups, that the mount may speak for. With 0 among them it has
    /// root's rights.
    pub users: (u32, u32),
}

impl Grant {
    /// What a certificate opens that nothing is said of.
    pub const ALL: Self = Self { folder: InodeId::ROOT, read_only: false, users: (0, u32::MAX) };

    /// Whether the mount may speak for a user or group.
    pub fn speaks_for(&self, user: u32) -> bool {
        (self.users.0..=self.users.1).contains(&user) || user == NOBODY
    }

    /// Whether the mount may do what root may.
    pub fn has_root(&self) -> bool {
        self.users.0 == 0
    }
}

/// A grant as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownGrant {
    /// The grant. Its folder is always the root, as the client sees it.
    pub grant: Grant,
    /// Whether that folder is below the real root, so that files can be moved out of it.
    pub is_subdirectory: bool,
}

impl KnownGrant {
    /// What a client assumes until it knows better.
    pub const ALL: Self = Self { grant: Grant::ALL, is_subdirectory: false };
}

/// What a certificate was granted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantStatus {
    /// The name in the certificate.
    pub certificate: String,
    /// None: it opens nothing.
    pub grant: Option<Grant>,
    /// Path of the folder, bytes between slashes; None: it is gone.
    pub path: Option<Vec<u8>>,
}

/// Where a session comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionOrigin {
    /// The session.
    pub session: SessionId,
    /// The name in the certificate that has opened it; None: it is older than the feature level that records it.
    pub certificate: Option<String>,
    /// Where the mount was heard last under this leader.
    pub address: Option<SocketAddr>,
    /// Since when.
    pub opened: Timestamp,
}
