//! What a leader remembers about changes of the access list.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// A metadata server that has joined counts as a member for this long. `cairnctl join` waits as long for it to start.
const JOINING_FOR: Duration = Duration::from_secs(600);

/// The leader's state for changes of the access list.
#[derive(Default)]
pub(crate) struct KeyChanges {
    /// Held from the check of a change until it is applied.
    pub(crate) lock: tokio::sync::Mutex<()>,
    /// Metadata servers that have their certificates, but are not members yet.
    joining: parking_lot::Mutex<BTreeMap<String, Instant>>,
}

impl KeyChanges {
    /// Notes that a metadata server has got its certificate.
    pub(crate) fn is_joining(&self, name: &str) {
        self.joining.lock().insert(name.to_owned(), Instant::now());
    }

    /// Notes that it has become a member.
    pub(crate) fn has_entered(&self, name: &str) {
        self.joining.lock().remove(name);
    }

    /// Returns the names of the metadata servers that are about to become members.
    pub(crate) fn joining(&self) -> BTreeSet<String> {
        let mut joining = self.joining.lock();
        joining.retain(|_, since| since.elapsed() < JOINING_FOR);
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
        tokio::time::advance(JOINING_FOR - Duration::from_secs(1)).await;
        assert_eq!(changes.joining(), BTreeSet::from(["b".to_owned()]));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(changes.joining().is_empty());
    }
}
