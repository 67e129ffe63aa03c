//! Service `Joining`: certificates and the access list, for programs of every role. A machine that has a token asks for its
//! first certificates. The leader answers (`NotLeader` redirects). Since `cairn/2`.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::identity::TokenSecret;
use crate::ids::{MetadataNodeId, TokenId};
use crate::protocol::access::Grant;
use crate::protocol::access_list::{AccessPage, AccessVersion};
use crate::protocol::{Role, Versioned, WireVersion};

/// A request for certificates. Answered by [`JoiningReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoiningRequest {
    /// Which programs a token is for. Answer: `Terms`.
    Look {
        /// The token's.
        secret: TokenSecret,
    },
    /// A certificate for each program that the token is for. Uses it once. Answer: `Joined`.
    Join {
        /// The token's.
        secret: TokenSecret,
        /// The programs, their names in the cluster, and their public keys.
        programs: Vec<(Role, String, Vec<u8>)>,
    },
    /// Renews the certificate of this connection. Answer: `Renewed`.
    Renew {
        /// The key of that certificate.
        public_key: Vec<u8>,
    },
    // From here on: cairn/3.
    /// Fetches a page of the access list if it differs from the caller's. A server that is not the leader answers only if
    /// its list is newer. Answer: `AccessList`.
    AccessList {
        /// The version that the caller has.
        known: AccessVersion,
        /// The index of the first entry.
        from: u64,
        /// The leader waits this long for a change.
        wait_ms: u32,
    },
}

impl Versioned for JoiningRequest {
    fn wire_version(&self) -> WireVersion {
        match self {
            Self::Look { .. } | Self::Join { .. } | Self::Renew { .. } => WireVersion::V2,
            Self::AccessList { .. } => WireVersion::V3,
        }
    }
}

/// Answer to a [`JoiningRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoiningReply {
    /// What the token is for.
    Terms(TokenTerms),
    /// Welcome.
    Joined(Box<Joined>),
    /// A certificate.
    Renewed {
        /// PEM.
        certificate: String,
    },
    // From here on: cairn/3.
    /// A page of the access list. None means that the caller's list is current.
    AccessList(Option<AccessPage>),
}

/// What a machine needs to be a part of the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// Certificates of the authorities that members trust, PEM.
    pub authorities: String,
    /// A certificate for each program, in the order of the request, PEM.
    pub certificates: Vec<String>,
    /// Addresses of all metadata servers.
    pub metadata: Vec<SocketAddr>,
    /// For a metadata server: its number, never used before, and certificate and key of the authority with which the
    /// metadata servers let others join.
    pub metadata_server: Option<(MetadataNodeId, String, String)>,
}

impl fmt::Debug for Joined {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Joined").field("metadata", &self.metadata).finish_non_exhaustive()
    }
}

/// What a token lets a machine do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTerms {
    /// The programs that it is for, each once.
    pub roles: Vec<Role>,
    /// How many machines may still join with it.
    pub uses: u32,
    /// Until when, by the cluster's time.
    pub until: Timestamp,
    /// What a mount that joins with it may see.
    pub grant: Grant,
}

/// A token that can still be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenStatus {
    /// The token.
    pub token: TokenId,
    /// What it is for.
    pub terms: TokenTerms,
    /// Path of the granted folder, bytes between slashes; None: it is gone.
    pub path: Option<Vec<u8>>,
}
