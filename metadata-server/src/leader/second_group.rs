//! Notices that this group is not the one that the chunk servers' data belongs to. It then serves nobody and deletes nothing.
//!
//! - Most metadata servers have lost their data and were formatted again while the others were off, so they have founded an
//!   empty group. A chunk server that has blocks shows it, because the group never had a partition table.
//! - The cluster was restored or recovered, and the former servers have come back. The chunk servers show it with the
//!   [lineage](crate::raft::lineage) of their access lists. The majority decides, so that one stolen key stops nothing.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use cairn_common::ids::TableEpoch;
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::chunk_control::DiskReport;
use tokio::sync::watch;
use tokio::time::Instant;

/// Chunk servers that are running have found a new leader within this time.
const FIRST_LINEAGE_WAIT: Duration = Duration::from_secs(1);

const SUPERSEDED: &str = "the chunk servers follow a metadata group that was restored or recovered later than this one, so \
                          this one serves nobody. Stop these metadata servers. If they were just restored, restore again \
                          with --access-list (\"After a restore or a recovery\" in docs/operations.md)";

/// What the chunk servers have shown about this group.
pub(crate) struct SecondGroup {
    /// Why the group must serve nobody, once it is known to be an empty one.
    empty: OnceLock<String>,
    /// The chunk servers that have shown their lineage, and whether it is a later one.
    lineages: watch::Sender<BTreeMap<String, bool>>,
    /// How many more of them follow this group than a later one.
    support: AtomicI64,
    /// When this leadership began.
    began: Instant,
}

impl Default for SecondGroup {
    fn default() -> Self {
        let lineages = watch::Sender::default();
        Self { empty: OnceLock::new(), lineages, support: AtomicI64::new(0), began: Instant::now() }
    }
}

impl SecondGroup {
    /// Takes in what a chunk server reports while the table has this epoch.
    pub(crate) fn look(&self, table: TableEpoch, server: &str, disks: &[DiskReport]) -> Result<(), ServiceError> {
        if table == TableEpoch(0) && disks.iter().any(|disk| disk.blocks > 0) {
            self.empty.get_or_init(|| {
                let reason = format!(
                    "{server} has blocks of this cluster, of which the metadata servers know nothing: their data folders \
                     were wiped or are not mounted, and they have founded an empty group. Stop them all, bring the data \
                     folders of most of them back, and start them again. Until then nothing is served and no block is \
                     touched"
                );
                tracing::error!("{reason}");
                reason
            });
        }
        self.check()
    }

    /// Records whether a chunk server knows a later lineage than this group's.
    pub(crate) fn note_lineage(&self, server: &str, is_later: bool) {
        self.lineages.send_if_modified(|lineages| {
            if lineages.insert(server.to_owned(), is_later) == Some(is_later) {
                return false;
            }
            let support = lineages.values().map(|is_later| if *is_later { -1 } else { 1 }).sum();
            if self.support.swap(support, Ordering::Relaxed) >= 0 && support < 0 {
                tracing::error!("{SUPERSEDED}");
            }
            true
        });
    }

    /// Waits until a chunk server has shown its lineage, but only at the beginning of a leadership. Otherwise a client that
    /// is faster than the chunk servers could read a superseded namespace.
    pub(crate) async fn wait_for_first_lineage(&self) {
        let mut lineages = self.lineages.subscribe();
        let shown = lineages.wait_for(|lineages| !lineages.is_empty());
        let _ = tokio::time::timeout_at(self.began + FIRST_LINEAGE_WAIT, shown).await;
    }

    /// Returns whether most of the chunk servers that have shown their lineage follow this group.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.support.load(Ordering::Relaxed) > 0
    }

    /// Returns an error if most of them follow a later group.
    pub(crate) fn check_not_superseded(&self) -> Result<(), ServiceError> {
        match self.support.load(Ordering::Relaxed) {
            0.. => Ok(()),
            _ => Err(ServiceError::Unavailable { reason: SUPERSEDED.to_owned() }),
        }
    }

    /// An error if this group must serve nobody.
    pub(crate) fn check(&self) -> Result<(), ServiceError> {
        match self.empty.get() {
            Some(reason) => Err(ServiceError::Unavailable { reason: reason.clone() }),
            None => self.check_not_superseded(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_of_the_chunk_servers_decides_whether_the_group_was_superseded() {
        let group = SecondGroup::default();
        let after = |server, is_later| {
            group.note_lineage(server, is_later);
            (group.check().is_ok(), group.is_confirmed())
        };
        assert!(group.check().is_ok() && !group.is_confirmed());
        assert_eq!(after("a", true), (false, false));
        assert_eq!(after("b", false), (true, false));
        assert_eq!(after("a", true), (true, false), "each server counts once");
        assert_eq!(after("c", false), (true, true));
        assert_eq!(after("b", true), (false, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_waits_briefly_for_the_first_chunk_server() {
        let wait = FIRST_LINEAGE_WAIT;
        for (delay, waited) in [(wait / 2, wait / 2), (wait * 2, wait)] {
            let group = SecondGroup::default();
            let chunk_server = async {
                tokio::time::sleep(delay).await;
                group.note_lineage("a", true);
            };
            let client = async {
                group.wait_for_first_lineage().await;
                group.began.elapsed()
            };
            assert_eq!(tokio::join!(client, chunk_server).0, waited);
        }
    }
}
