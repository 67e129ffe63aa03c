//! Timeouts that a test sets through the environment, so that it does not have to wait for a real session to expire.
//! Tests run the same program that is packaged, so the override is read at run time.

use std::time::Duration;

use super::options::ServiceTimings;
use crate::lease::LeaseRules;

/// The environment variable. Its value is a list such as `session_ms=4000,exclusive_lease_ms=3000`. All metadata
/// servers of a cluster need the same value, because a new leader waits for the leases of the previous one to expire.
pub const TEST_TIMEOUTS: &str = "CAIRN_TEST_TIMEOUTS";

/// The reason why the value of [`TEST_TIMEOUTS`] is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TestTimeoutsError {
    /// An entry has the wrong form.
    #[error("{0:?} is not of the form NAME=MILLISECONDS")]
    Malformed(String),
    /// An entry has an unknown name.
    #[error("{0:?} is not a timeout name; the valid names are session_ms, lease_ms and exclusive_lease_ms")]
    UnknownName(String),
    /// The exclusive lease duration is too short. It must exceed the shared lease duration, because an exclusive lease
    /// includes a shared lease.
    #[error("the exclusive lease ({exclusive:?}) must be longer than the shared lease ({shared:?})")]
    ExclusiveLeaseTooShort {
        /// The duration of exclusive leases.
        exclusive: Duration,
        /// The duration of shared leases.
        shared: Duration,
    },
    /// The lease timeout or the session timeout is too short, so a client could still use a lease at its end.
    #[error("the timeout ({timeout:?}) must be longer than the exclusive lease with its margin ({lease:?})")]
    TimeoutTooShort {
        /// The shorter of the two timeouts.
        timeout: Duration,
        /// The duration of exclusive leases, including the leader's safety margin.
        lease: Duration,
    },
}

impl ServiceTimings {
    /// Returns the default timings with the overrides in a value of [`TEST_TIMEOUTS`].
    ///
    /// # Errors
    /// If the value is malformed, or if a lease could outlive its session.
    pub fn with_test_timeouts(list: &str) -> Result<Self, TestTimeoutsError> {
        Self::default().overridden_by(list)
    }

    /// Like [`Self::with_test_timeouts`], but starts with these timings.
    ///
    /// # Errors
    /// If the value is malformed, or if a lease could outlive its session.
    pub fn overridden_by(self, list: &str) -> Result<Self, TestTimeoutsError> {
        let mut timings = self;
        for entry in list.split(',') {
            let malformed = || TestTimeoutsError::Malformed(entry.to_owned());
            let (name, value) = entry.split_once('=').ok_or_else(malformed)?;
            let timeout = match name {
                "session_ms" => &mut timings.session_timeout,
                "lease_ms" => &mut timings.lease_timeout,
                "exclusive_lease_ms" => &mut timings.leases.exclusive,
                _ => return Err(TestTimeoutsError::UnknownName(name.to_owned())),
            };
            // The protocol carries timeouts as 32-bit numbers of milliseconds.
            *timeout = Duration::from_millis(value.parse::<u32>().map_err(|_| malformed())?.into());
        }
        let LeaseRules { shared, exclusive, .. } = timings.leases;
        if exclusive <= shared {
            return Err(TestTimeoutsError::ExclusiveLeaseTooShort { exclusive, shared });
        }
        let (timeout, lease) = (timings.lease_timeout(), LeaseRules::counted(exclusive));
        if timeout <= lease {
            return Err(TestTimeoutsError::TimeoutTooShort { timeout, lease });
        }
        Ok(timings)
    }
}
