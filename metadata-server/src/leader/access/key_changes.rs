//! The leader's in-memory state for changes to the access list.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The maximum time for which a joining metadata server is treated as a member before it actually enters the group.
/// `cairnctl join` waits equally long for the server to start.
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);

/// The leader's state for changes of the access list.
#[derive(Default)]
pub(crate) struct KeyChanges {
    changing: tokio::sync::Mutex<()>,
    /// Metadata servers that have their certificates, but are not members yet.
    joining: parking_lot::Mutex<BTreeMap<String, Instant>>,
}

/// Excludes other changes of the access list until it is dropped.
pub(crate) struct Changing<'k> {
    _guard: tokio::sync::MutexGuard<'k, ()>,
}

impl KeyChanges {
    /// Waits for other changes. The result must live from the validation of a change until the change is applied.
    pub(crate) async fn lock(&self) -> Changing<'_> {
        Changing { _guard: self.changing.lock().await }
    }

    /// Records that a metadata server has received its certificate.
    pub(crate) fn is_joining(&self, name: &str) {
        self.joining.lock().insert(name.to_owned(), Instant::now());
    }

    /// Records that a joining metadata server has become a member.
    pub(crate) fn has_entered(&self, name: &str) {
        self.joining.lock().remove(name);
    }

    /// Returns the names of the metadata servers that are about to become members.
    pub(crate) fn joining(&self) -> BTreeSet<String> {
        let mut joining = self.joining.lock();
        joining.retain(|_, since| since.elapsed() < JOIN_TIMEOUT);
        joining.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_joining_server_counts_until_it_enters_or_its_time_is_over() {
        let changes = KeyChanges::default();
        ["a", "b"].iter().for_each(|name| changes.is_joining(name));
        changes.has_entered("a");
        tokio::time::advance(JOIN_TIMEOUT - Duration::from_secs(1)).await;
        assert_eq!(changes.joining(), BTreeSet::from(["b".to_owned()]));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(changes.joining().is_empty());
    }
}
