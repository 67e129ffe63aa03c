//! The guards under which a file's registrations and exclusive lease change, and the wait for the end of a release.

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;

use super::file_inner::FileInner;
use super::file_state::FileState;
use crate::lease::{FileLease, LeaseEvent, ReleasePhase};

/// Keeps a release in one phase. Dropping it locks the file, ends the phase and wakes the calls that wait.
#[must_use]
pub(crate) struct Releasing {
    pub(crate) file: Arc<FileState>,
    phase: ReleasePhase,
}

impl Releasing {
    /// Begins a phase under the lock that the decision to release was made under. `inner` belongs to `file`.
    pub(crate) fn begin(file: &Arc<FileState>, inner: &mut FileInner, phase: ReleasePhase) -> Self {
        inner.exclusive_lease.apply(LeaseEvent::Begin(phase));
        Self { file: file.clone(), phase }
    }
}

impl Drop for Releasing {
    fn drop(&mut self) {
        self.file.lock().exclusive_lease.apply(LeaseEvent::End(self.phase));
        self.file.phase_ended.notify_waiters();
    }
}

/// The right to request or release a file's registrations, and to request its exclusive lease.
pub(crate) struct Registering {
    /// The release of the lease, which ends with the registration for writing. It is dropped before the lock.
    pub(crate) sending: Option<Releasing>,
    pub(crate) file: Arc<FileState>,
    _lock: OwnedMutexGuard<()>,
}

impl FileState {
    /// Begins a phase of a release.
    pub(crate) fn begin_phase(self: &Arc<Self>, phase: ReleasePhase) -> Releasing {
        Releasing::begin(self, &mut self.lock(), phase)
    }

    /// Waits until no other task requests or releases a registration.
    pub(crate) async fn lock_registrations(self: &Arc<Self>) -> Registering {
        Registering { _lock: self.registering.clone().lock_owned().await, sending: None, file: self.clone() }
    }

    /// Returns `None` if another task is requesting or releasing a registration.
    pub(crate) fn try_lock_registrations(self: &Arc<Self>) -> Option<Registering> {
        Some(Registering { _lock: self.registering.clone().try_lock_owned().ok()?, sending: None, file: self.clone() })
    }

    /// Waits while a release `stops` the caller. Returns whether it had to wait.
    pub(crate) async fn wait_while(&self, stops: fn(&FileLease) -> bool) -> bool {
        let mut waited = false;
        loop {
            let mut ended = std::pin::pin!(self.phase_ended.notified());
            ended.as_mut().enable();
            if !stops(&self.lock().exclusive_lease) {
                return waited;
            }
            waited = true;
            ended.await;
        }
    }
}
