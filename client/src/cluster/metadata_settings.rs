//! The server addresses and timeouts that a client of the metadata group uses.

use std::time::Duration;

use cairn_net::membership::KnownServers;
use cairn_proto::limits;

/// The settings for a client's communication with the metadata group.
#[derive(Clone, Debug)]
pub struct MetadataClientSettings {
    /// The addresses of the metadata servers, in any order. There must be at least one.
    pub servers: KnownServers,
    /// The host and mount point, as displayed to administrators.
    pub client: String,
    /// The timeout of one attempt at one server.
    pub attempt_timeout: Duration,
    /// The timeout of a whole call, including retries.
    pub call_timeout: Duration,
}

impl MetadataClientSettings {
    /// Creates settings with the timeouts from [`cairn_proto::limits`].
    pub fn new(servers: impl Into<KnownServers>, client: String) -> Self {
        Self {
            servers: servers.into(),
            client,
            attempt_timeout: limits::ATTEMPT_TIMEOUT,
            call_timeout: limits::CALL_TIMEOUT,
        }
    }
}
