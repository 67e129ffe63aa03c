//! The failures that have lost changes to one file. Each handle remembers how many of them it has reported.

use cairn_proto::protocol::FsError;

use super::unreported_losses::is_loss;
use crate::cluster::ClientError;
use crate::handover::Failure;

/// The number of a file's failures, and the most recent one.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    count: u64,
    last: Option<ClientError>,
    /// The number of failures that the mount's unreported losses include.
    noted: u64,
    /// The number of failures at the time when root cleared the losses. They no longer stop a handle.
    cleared: u64,
}

impl Failures {
    pub(super) fn record(&mut self, error: ClientError) {
        // A call that meets a timeout is repeated, which would hide the loss.
        let error = if matches!(error, ClientError::TimedOut { .. }) { FsError::Io.into() } else { error };
        (self.count, self.last) = (self.count + 1, Some(error));
    }

    /// Records a failure from an earlier session or process, which only the existing handles still have to report.
    pub(crate) fn inherit(&mut self, error: ClientError) {
        self.record(error);
        self.noted += 1;
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Lets the open handles make changes again. Each of them still has to report the failures.
    pub(crate) fn clear(&mut self) {
        self.cleared = self.count;
    }

    /// Restores what root has cleared in an earlier process.
    pub(crate) fn clear_to(&mut self, cleared: u64) {
        self.cleared = cleared.min(self.count);
    }

    /// Returns the number of failures that have been cleared.
    pub(crate) fn cleared(&self) -> u64 {
        self.cleared
    }

    /// Returns the most recent failure if there have been more than `count`.
    pub(crate) fn since(&self, count: u64) -> Option<ClientError> {
        self.last.as_ref().filter(|_| self.count > count).cloned()
    }

    /// Returns the error for a handle that has reported `count` failures. `has_loss` means that the mount's unreported
    /// losses concern the handle. They may be older than this state.
    pub(super) fn to_report(&self, count: u64, has_loss: bool) -> Option<ClientError> {
        (has_loss || self.count > count).then(|| self.last.clone().unwrap_or(FsError::Io.into()))
    }

    /// Returns true once for a loss that the mount's unreported losses do not include.
    pub(super) fn take_new_loss(&mut self) -> bool {
        std::mem::replace(&mut self.noted, self.count) != self.count && self.last.as_ref().is_none_or(is_loss)
    }

    /// Returns the most recent failure in the form that a successor reads.
    pub(super) fn save_last(&self) -> Option<Failure> {
        self.last.clone().map(|error| match error {
            ClientError::Fs(error) => Failure::Fs(error),
            ClientError::SessionEnded { session } => Failure::SessionEnded(session),
            ClientError::Refused { reason } => Failure::Refused(reason),
            other => Failure::Other(other.to_string()),
        })
    }

    /// Restores what a predecessor has saved.
    pub(super) fn restore(count: u64, last: Option<Failure>) -> Self {
        let last = last.map(|failure| match failure {
            Failure::Fs(error) => ClientError::Fs(error),
            Failure::SessionEnded(session) => ClientError::SessionEnded { session },
            Failure::Refused(reason) => ClientError::Refused { reason },
            Failure::Other(reason) => ClientError::Protocol { reason },
        });
        Self { count, last, noted: count, cleared: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_of_this_session_is_new_and_only_once() {
        let mut failures = Failures::default();
        failures.inherit(FsError::Conflict.into());
        assert!(!failures.take_new_loss());
        failures.record(FsError::QuotaExceeded.into());
        assert!(!failures.take_new_loss(), "a refusal loses nothing that was acknowledged");
        failures.record(FsError::Stale.into());
        assert_eq!([failures.take_new_loss(), failures.take_new_loss()], [true, false]);
        let mut restored = Failures::restore(failures.count(), failures.save_last());
        assert!(!restored.take_new_loss());
        assert_eq!([restored.since(2), restored.since(3)], [Some(FsError::Stale.into()), None]);
    }

    #[test]
    fn a_loss_is_never_reported_as_a_timeout() {
        let mut failures = Failures::default();
        failures.record(ClientError::TimedOut { what: "write", waited: Default::default(), tried: String::new() });
        assert_eq!(failures.since(0), Some(FsError::Io.into()));
    }

    #[test]
    fn a_loss_that_is_older_than_the_state_is_an_io_error() {
        let failures = Failures::default();
        assert_eq!([failures.to_report(0, true), failures.to_report(0, false)], [Some(FsError::Io.into()), None]);
    }
}
