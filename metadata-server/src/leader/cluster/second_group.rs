//! Detects that the chunk servers' data does not belong to this metadata group. The group then serves no clients and
//! deletes nothing. There are two cases:
//!
//! - A majority of the metadata servers lost their data and were formatted again while the other metadata servers were
//!   down. The formatted servers then formed a new, empty group. The leader detects this when a chunk server reports
//!   blocks although the group has never had a partition table.
//! - The cluster was restored or recovered, and the former metadata servers have returned. Each restore or recovery
//!   increases a number called the [lineage](crate::raft::lineage). The leader of the former servers sees that the
//!   chunk servers' access lists have a newer lineage than its own. The leader reacts only if a majority of the chunk
//!   servers report the newer lineage. An attacker who steals the key of one chunk server therefore cannot stop the
//!   cluster with a false report.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use cairn_proto::ids::TableEpoch;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk_control::DiskReport;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::errors::unavailable;

/// The time within which running chunk servers find a new leader.
const FIRST_LINEAGE_WAIT: Duration = Duration::from_secs(1);

const SUPERSEDED: &str = "the chunk servers follow a metadata group that was restored or recovered later than this \
     one, so this group serves no requests. Stop these metadata servers. If you have just restored them, restore again \
     while the chunk servers run (see \"After a restore or a recovery\" in docs/operations/backup.md)";

/// What the chunk servers' reports reveal about whether their data belongs to this metadata group.
pub(crate) struct SecondGroup {
    /// The reason why the group must not serve requests. It is set once the group is known to be a new, empty group.
    empty: OnceLock<String>,
    /// The chunk servers that have reported their lineage. The flag is true if the server's lineage is newer than this
    /// group's.
    lineages: watch::Sender<BTreeMap<String, bool>>,
    /// The number of chunk servers that follow this group, minus the number that follow a newer group.
    support: AtomicI64,
    /// The time at which this server became the leader.
    began: Instant,
}

impl Default for SecondGroup {
    fn default() -> Self {
        let lineages = watch::Sender::default();
        Self { empty: OnceLock::new(), lineages, support: AtomicI64::new(0), began: Instant::now() }
    }
}

impl SecondGroup {
    /// Checks a chunk server's disk reports against the current epoch of the partition table.
    pub(crate) fn check_disks(
        &self,
        table: TableEpoch,
        server: &str,
        disks: &[DiskReport],
    ) -> Result<(), ServiceError> {
        if table == TableEpoch(0) && disks.iter().any(|disk| disk.blocks > 0) {
            self.empty.get_or_init(|| {
                let reason = format!(
                    "{server} has blocks of this cluster, but the metadata servers have no record of them: their \
                     data directories were wiped or are not mounted, so they have formed an empty group. Stop all \
                     metadata servers, bring back the data directories of a majority of them, and start them again. \
                     Until then, the cluster serves no requests and changes no blocks"
                );
                tracing::error!("{reason}");
                reason
            });
        }
        self.check()
    }

    /// Records whether a chunk server has seen a newer lineage than this group's. The lineage increases with each
    /// restore or recovery of the metadata servers.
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

    /// Waits until a chunk server has reported its lineage, but only at the start of a leader's term. The cluster may
    /// have been restored from a backup, which makes this group's namespace outdated. Without this wait, a client could
    /// connect before the chunk servers and read the outdated namespace.
    pub(crate) async fn wait_for_first_lineage(&self) {
        let mut lineages = self.lineages.subscribe();
        let shown = lineages.wait_for(|lineages| !lineages.is_empty());
        let _ = tokio::time::timeout_at(self.began + FIRST_LINEAGE_WAIT, shown).await;
    }

    /// Returns whether a majority of the chunk servers follow this group. Only servers that have reported their lineage
    /// are counted.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.support.load(Ordering::Relaxed) > 0
    }

    /// Returns an error if a majority of the chunk servers follow a newer metadata group. Only servers that have
    /// reported their lineage are counted.
    pub(crate) fn check_not_superseded(&self) -> Result<(), ServiceError> {
        match self.support.load(Ordering::Relaxed) {
            0.. => Ok(()),
            _ => Err(unavailable(SUPERSEDED)),
        }
    }

    /// Returns an error if this group must not serve requests.
    pub(crate) fn check(&self) -> Result<(), ServiceError> {
        match self.empty.get() {
            Some(reason) => Err(unavailable(reason)),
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
