//! Addresses and time limits of a client of the metadata group.

use std::time::Duration;

use super::known_servers::KnownServers;
use crate::limits;

/// How a client talks to the metadata group.
#[derive(Clone, Debug)]
pub struct MetadataClientSettings {
    /// Addresses of the metadata servers, any order; at least one.
    pub servers: KnownServers,
    /// Host and mount point, for people.
    pub client: String,
    /// One attempt at one server.
    pub attempt_timeout: Duration,
    /// A whole call.
    pub call_timeout: Duration,
    /// Renewal of the session.
    pub keep_alive: Duration,
}

impl MetadataClientSettings {
    /// The limits of [`crate::limits`].
    pub fn new(servers: impl Into<KnownServers>, client: String) -> Self {
        Self {
            servers: servers.into(),
            client,
            attempt_timeout: limits::ATTEMPT_TIMEOUT,
            call_timeout: limits::CALL_TIMEOUT,
            keep_alive: limits::KEEP_ALIVE_INTERVAL,
        }
    }
}
