//! Settings for tests in real time that keep a slow or busy machine from causing timeouts and elections.

use std::time::Duration;

use cairn_meta::raft::GroupTimings;
use cairn_net::transport::quic::Tuning;

/// The longest wait for something that must happen. It only turns a hang into a failure.
pub(crate) const LIMIT: Duration = Duration::from_secs(30);

pub(crate) fn tuning() -> Tuning {
    Tuning { connect_timeout: LIMIT, idle_timeout: LIMIT, ..Tuning::default() }
}

pub(crate) fn timings() -> GroupTimings {
    GroupTimings {
        election_min: Duration::from_millis(1200),
        election_max: Duration::from_millis(1600),
        propose_timeout: LIMIT,
        stall_timeout: LIMIT,
        cache_bytes: 8 << 20,
        ..GroupTimings::default()
    }
}
