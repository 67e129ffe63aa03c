//! The `Joining` service, which provides certificates and the access list to programs of every role. A machine that has
//! a join token uses this service to request its first certificates. The leader responds, and other servers redirect
//! the caller with `NotLeader`.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{MetadataNodeId, TokenId};
use crate::protocol::access::Grant;
use crate::protocol::access_list::{AccessChanges, AccessPage, AccessVersion};
use crate::protocol::join_token::TokenSecret;
use crate::protocol::{Role, Service};

/// A request to the `Joining` service. The response is a [`JoiningReply`] or a `ServiceError`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoiningRequest {
    /// Asks which programs a token is valid for.
    Look {
        /// The token's secret.
        secret: TokenSecret,
    },
    /// Requests a certificate for each program that the token is valid for. This consumes one use of the token.
    Join {
        /// The token's secret.
        secret: TokenSecret,
        /// The role of each program, its name in the cluster, and its public key.
        programs: Vec<(Role, String, Vec<u8>)>,
    },
    /// Renews the certificate of this connection.
    Renew {
        /// The public key of the certificate that is being renewed.
        public_key: Vec<u8>,
    },
    /// Fetches a page of the access list if the list differs from the caller's. A server that is not the leader returns
    /// a page only if the server's list is newer than the caller's.
    AccessList {
        /// The version that the caller has.
        known: AccessVersion,
        /// The index of the first entry.
        from: u64,
    },
    /// Asks whether the clients that join with a token become S3 gateways.
    IsForGateways {
        /// The token's secret.
        secret: TokenSecret,
    },
    /// Waits until the access list differs from the caller's, and fetches the differences. Only the leader responds.
    AccessChanges {
        /// The version that the caller has.
        known: AccessVersion,
        /// How long the leader waits for the list to change, in milliseconds.
        wait_ms: u32,
    },
    /// Offers the leader the list that a chunk server has kept, which it needs after a restore or a recovery. The first
    /// page has no entries.
    OfferAccessList {
        /// The index of the page's first entry.
        from: u64,
        /// A page of the list.
        page: AccessPage,
    },
}

crate::requests! {
    JoiningRequest => JoiningReply in Service::Joining;
    Look -> TokenTerms: { Terms(terms) => terms }
    Join -> Joined: { Joined(joined) => *joined }
    Renew -> String: { Renewed { certificate } => certificate }
    AccessList -> Option<AccessPage>: { AccessList(page) => page }
    IsForGateways -> bool: { IsForGateways(is_for_gateways) => is_for_gateways }
    AccessChanges -> Option<AccessChanges>: { AccessChanges(changes) => changes }
    OfferAccessList -> Option<u64>: { WantedFrom(index) => index }
}

/// The response to a [`JoiningRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoiningReply {
    /// The terms of the token.
    Terms(TokenTerms),
    /// The machine has joined the cluster.
    Joined(Box<Joined>),
    /// The renewed certificate.
    Renewed {
        /// The certificate in PEM format.
        certificate: String,
    },
    /// A page of the access list. None means that the caller's list is current.
    AccessList(Option<AccessPage>),
    /// Whether the token is for gateways.
    IsForGateways(bool),
    /// The changes of the access list. None means that the caller's list is current.
    AccessChanges(Option<AccessChanges>),
    /// The index of the next entry that the leader wants of an offered list. None means that it needs no more.
    WantedFrom(Option<u64>),
}

/// The certificates and addresses that a machine needs to take part in the cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    /// The certificates of the CAs that the cluster's members trust, in PEM format.
    pub authorities: String,
    /// One certificate per program, in PEM format and in the order of the request.
    pub certificates: Vec<String>,
    /// Addresses of all metadata servers.
    pub metadata: Vec<SocketAddr>,
    /// This field is set only if a metadata server joins. It contains a new node ID for that server, the certificate of
    /// the joining CA, and the private key of the joining CA. Metadata servers use that CA to sign the certificates of
    /// joining machines.
    pub metadata_server: Option<(MetadataNodeId, String, String)>,
}

impl fmt::Debug for Joined {
    /// Omits the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Joined").field("metadata", &self.metadata).finish_non_exhaustive()
    }
}

/// The terms under which machines can join with a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenTerms {
    /// The roles that the token is valid for, without duplicates.
    pub roles: Vec<Role>,
    /// The number of machines that may still join with the token.
    pub uses: u32,
    /// The token's expiry time, according to the cluster's clock.
    pub until: Timestamp,
    /// The grant of a client that joins with the token.
    pub grant: Grant,
}

/// A token that can still be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenStatus {
    /// The token.
    pub token: TokenId,
    /// The terms of the token.
    pub terms: TokenTerms,
    /// The slash-separated path of the granted directory, or None if the directory no longer exists.
    pub path: Option<Vec<u8>>,
}
