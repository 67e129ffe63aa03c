//! The limits of connections, and the metric that counts how often they are reached.

use std::time::Duration;

use cairn_runtime::telemetry::metric_names::S3_LIMITS;

/// The maximum size of the request line and the headers of a request.
pub const MAX_HEADER_BYTES: usize = 32 << 10;
/// The maximum number of headers in a request.
pub const MAX_HEADERS: usize = 256;
/// How long running requests may continue after the signal to stop.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits that an administrator can set.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of open connections.
    pub connections: usize,
    /// The time for the TLS handshake, and the time for the headers of each request. The latter starts when the
    /// previous response has been sent, so it also limits how long an unused connection stays open.
    pub header_timeout: Duration,
    /// How long a client may send nothing of a body, or accept nothing of a response.
    pub idle_timeout: Duration,
}

/// A limit that ends a connection.
#[derive(Clone, Copy)]
pub(super) enum Limit {
    Connections,
    HeaderSize,
    HeaderTime,
    IdleTime,
}

impl Limit {
    /// Counts a connection that has reached this limit.
    pub(super) fn count(self) {
        let limit = match self {
            Self::Connections => "connections",
            Self::HeaderSize => "header_size",
            Self::HeaderTime => "header_time",
            Self::IdleTime => "idle_time",
        };
        metrics::counter!(S3_LIMITS, "limit" => limit).increment(1);
    }
}
