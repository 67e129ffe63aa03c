//! A file's registration with the cluster in one open mode, and the references that need it.

use std::time::Duration;

use tokio::time::Instant;

/// The state of one registration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Registration {
    is_registered: bool,
    /// Whether the leader may have registered this client as a reader while removing the file's last name. The client
    /// must release such a registration, but must not rely on it, because the removal may have failed.
    may_be_registered: bool,
    usage: Usage,
    /// Whether the registration is on the list of the task that releases idle registrations.
    is_queued: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum Usage {
    #[default]
    Never,
    /// The number of references, which are the file's handles and the opens that are in progress.
    By(u32),
    IdleSince(Instant),
}

impl Registration {
    /// Returns whether the cluster has recorded the file as open in this mode.
    pub(crate) fn is_registered(&self) -> bool {
        self.is_registered
    }

    /// Returns whether applications have the file open in this mode, or are opening it.
    pub(crate) fn is_used(&self) -> bool {
        matches!(self.usage, Usage::By(_))
    }

    /// Returns whether the file is open in this mode without the cluster's knowledge.
    pub(crate) fn is_missing(&self) -> bool {
        self.is_used() && !self.is_registered
    }

    /// Returns whether the client must send a release after the last reference has been dropped.
    pub(crate) fn needs_release(&self) -> bool {
        self.is_registered || self.may_be_registered
    }

    /// Records that the cluster has the registration.
    pub(crate) fn confirm(&mut self) {
        self.is_registered = true;
    }

    /// Records that the leader may register this client as a reader, because the file is losing its last name.
    pub(crate) fn suspect(&mut self) {
        self.may_be_registered = true;
    }

    pub(super) fn add_reference(&mut self) {
        self.usage = Usage::By(if let Usage::By(count) = self.usage { count + 1 } else { 1 });
    }

    pub(super) fn drop_reference(&mut self) {
        debug_assert!(self.is_used(), "a reference is dropped once");
        self.usage = match self.usage {
            Usage::By(count @ 2..) => Usage::By(count - 1),
            _ => Usage::IdleSince(Instant::now()),
        };
    }

    /// Records that the registration goes on the list of idle registrations. Returns false if it is there already.
    pub(crate) fn enqueue(&mut self) -> bool {
        !std::mem::replace(&mut self.is_queued, true)
    }

    /// Reverses [`Self::enqueue`], and returns for how long the registration has been idle, unless it is used again.
    /// `restarts` means that the time counts from now.
    pub(crate) fn dequeue(&mut self, restarts: bool) -> Option<Duration> {
        self.is_queued = false;
        let Usage::IdleSince(since) = &mut self.usage else { return None };
        *since = if restarts { Instant::now() } else { *since };
        Some(since.elapsed())
    }

    /// Prepares a release, and returns whether two are needed. That is so if the leader may have registered this
    /// client, and the client has also registered the file itself.
    pub(crate) fn begin_release(&mut self) -> bool {
        // While the file counts as registered, a new open waits for the end of the release and then registers it again.
        std::mem::take(&mut self.may_be_registered) && std::mem::replace(&mut self.is_registered, true)
    }

    /// Records that the release is stored or logged.
    pub(super) fn end_release(&mut self) {
        self.is_registered = false;
    }

    /// Returns what a successor needs, which passes it to [`Self::restore`].
    pub(super) fn save(self) -> (bool, bool) {
        (self.is_registered, self.may_be_registered)
    }

    pub(super) fn restore(&mut self, saved: (bool, bool)) {
        (self.is_registered, self.may_be_registered) = saved;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registration_is_idle_after_its_last_reference() {
        let mut registration = Registration::default();
        registration.add_reference();
        registration.add_reference();
        registration.drop_reference();
        assert!(registration.is_missing() && registration.dequeue(false).is_none());
        registration.drop_reference();
        assert_eq!([registration.enqueue(), registration.enqueue()], [true, false]);
        assert!(!registration.is_used() && registration.dequeue(false).is_some());
        assert!(registration.enqueue());
    }

    #[test]
    fn a_file_that_both_sides_may_have_registered_is_released_twice() {
        for (before, is_twice) in [((true, false), false), ((false, true), false), ((true, true), true)] {
            let mut registration = Registration::default();
            registration.restore(before);
            assert!(registration.needs_release());
            assert_eq!((registration.begin_release(), registration.save()), (is_twice, (true, false)));
        }
    }
}
