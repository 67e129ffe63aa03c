//! The timeouts for clients that an administrator sets with flags or in the configuration.

use std::time::Duration;

use cairn_proto::limits::{EXCLUSIVE_LEASE, LEASE_TIMEOUT, SESSION_TIMEOUT};
use cairn_runtime::config::NodeConfig;

use super::options::ServiceTimings;

/// The longest timeout, in seconds. The protocol carries the session timeout as a 32-bit number of milliseconds.
const MAX_SECONDS: u64 = 7 * 24 * 3600;

/// A timeout that is outside of its range.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the {name} timeout is {seconds} s, but must be {least} to {MAX_SECONDS} s because {reason}; set \
     `{name}_timeout_s` in the configuration or --{name}-timeout-s"
)]
pub struct TimeoutError {
    name: &'static str,
    seconds: u64,
    least: u64,
    reason: &'static str,
}

impl ServiceTimings {
    /// Returns the default timings with the timeouts of a configuration.
    ///
    /// # Errors
    /// If a timeout is outside of its range, which may depend on the other timeout.
    pub fn configured(config: &NodeConfig) -> Result<Self, TimeoutError> {
        Self::with_seconds([config.lease_timeout_s, config.session_timeout_s])
    }

    fn with_seconds([lease, session]: [Option<u32>; 2]) -> Result<Self, TimeoutError> {
        // Only the leader's timeout grows. The leases themselves keep their duration, so a new leader knows when those
        // of its predecessor have run out, even if the two servers are configured differently.
        let least = (EXCLUSIVE_LEASE, "clients use an exclusive lease that long");
        let lease_timeout = checked("lease", lease, LEASE_TIMEOUT, least)?;
        let least = (lease_timeout, "it cannot be shorter than the lease timeout");
        let session_timeout = checked("session", session, SESSION_TIMEOUT, least)?;
        Ok(Self { lease_timeout, session_timeout, ..Self::default() })
    }
}

fn checked(
    name: &'static str,
    setting: Option<u32>,
    default: Duration,
    (least, reason): (Duration, &'static str),
) -> Result<Duration, TimeoutError> {
    let (seconds, least) = (setting.map_or(default.as_secs(), u64::from), least.as_secs());
    match (least..=MAX_SECONDS).contains(&seconds) {
        true => Ok(Duration::from_secs(seconds)),
        false => Err(TimeoutError { name, seconds, least, reason }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(settings: [Option<u32>; 2]) -> Result<[u64; 2], &'static str> {
        let timings = ServiceTimings::with_seconds(settings).map_err(|error| error.name)?;
        assert_eq!(timings.leases.exclusive, EXCLUSIVE_LEASE);
        Ok([timings.lease_timeout(), timings.session_timeout].map(|time| time.as_secs()))
    }

    #[test]
    fn each_timeout_has_a_default_and_a_range() {
        assert_eq!(seconds([None; 2]), Ok([45, 300]));
        for valid in [[10, 10], [60, 604_800]] {
            assert_eq!(seconds(valid.map(Some)), Ok(valid.map(u64::from)));
        }
        for (invalid, name) in [([9, 11], "lease"), ([12, 11], "session"), ([10, 604_801], "session")] {
            assert_eq!(seconds(invalid.map(Some)), Err(name));
        }
    }

    #[test]
    fn the_error_names_the_setting_that_must_change() {
        let error = ServiceTimings::with_seconds([Some(600), None]).unwrap_err().to_string();
        assert!(error.contains("is 300 s, but must be 600 to") && error.contains("--session-timeout-s"), "{error}");
    }
}
