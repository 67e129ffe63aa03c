//! The lineage of a group counts how often the cluster was started again from a backup or from one surviving server.
//!
//! After a restore or a recovery, the servers of the old group may return with their data and elect their own leader.
//! To tell the groups apart, the Raft terms are divided into ranges, one for each lineage. Each restore or recovery
//! starts the new group at the first term of the next range. A group in a later range supersedes every group in an
//! earlier range. The lineage follows from the term, so it does not need to be stored. A group can also reach the next
//! range through ordinary elections. That is harmless, because the group then supersedes only its own former leaders.

use std::io;
use std::path::Path;

use cairn_proto::printable::ShellPath;
use cairn_runtime::durable_file;

/// The number of terms in a lineage.
const TERMS: u64 = 1 << 20;
/// The name of a marker file in the data directory. When a server learns that a newer group has replaced its own group,
/// the server writes the reason to this file. The server refuses to start while the file exists.
const SUPERSEDED_FILE: &str = "SUPERSEDED";

/// Returns the lineage that a term belongs to.
pub fn of(term: u64) -> u64 {
    term / TERMS
}

/// Returns the first term of the lineage that follows `lineage`.
pub(super) fn first_term_after(lineage: u64) -> u64 {
    lineage.saturating_add(1).saturating_mul(TERMS)
}

/// Returns the error message for a server whose group has been superseded. `successor` is a metadata server of the
/// newer group, which was restored or recovered later.
pub(super) fn superseded_message(data: &Path, successor: &str) -> String {
    format!(
        "this metadata server was superseded: the cluster was restored or recovered without it, and {successor} \
         belongs to the new group. This server's data is unchanged, but the server must not run. Disable its systemd \
         unit, or move {} elsewhere and add the server again (see \"After a restore or a recovery\" in \
         docs/operations/backup.md)",
        ShellPath(data)
    )
}

/// Writes the marker file that prevents this server from starting again. The marker works even while the newer group is
/// down and cannot reject this server.
pub(super) fn mark_superseded(data: &Path, reason: &str) -> io::Result<()> {
    durable_file::write(&data.join(SUPERSEDED_FILE), reason.as_bytes()).map_err(io::Error::other)
}

/// Returns the reason if the server with this data directory was superseded.
pub(super) fn superseded(data: &Path) -> io::Result<Option<String>> {
    match durable_file::read_to_string(&data.join(SUPERSEDED_FILE)) {
        Ok(reason) => Ok(Some(reason)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_lineage_starts_after_every_term_of_the_former_one() {
        assert_eq!([0, TERMS - 1, TERMS].map(of), [0, 0, 1]);
        assert_eq!(of(first_term_after(3) - 1), 3);
        assert_eq!(of(first_term_after(3)), 4);
    }
}
