//! The advice on how to free space, which follows from what holds it.

use crate::cluster_report::account::HeldView;
use crate::cluster_report::report::Report;
use crate::cluster_report::text::counted;

/// Describes what frees the space of blocks, beginning with what frees the most.
pub(super) fn remedies(report: &Report) -> String {
    let Some(account) = &report.account else {
        return "delete files, and the snapshots and metadata backups that contain them".to_owned();
    };
    let has_snapshots = report.snapshots.is_some_and(|snapshots| snapshots.exist());
    let keeping = match (has_snapshots, account.backup_count > 0) {
        (false, false) => "",
        (true, false) => " that no snapshot contains",
        (false, true) => " that no metadata backup contains",
        (true, true) => " that no snapshot or metadata backup contains",
    };
    let with_size = |remedy: String, held: Option<HeldView>, (before, after): (&str, &str)| {
        let size = held.map_or(0, |held| held.data_bytes);
        (size, if size > 0 { format!("{remedy} ({before}{}{after})", account.size(size)) } else { remedy })
    };
    let mut remedies = vec![with_size(format!("delete files{keeping}"), account.files, ("all files take ", ""))];
    let retained = ("this frees up to ", " of deleted data");
    if has_snapshots {
        let remedy = format!("delete snapshots with {}", report.command("snapshot delete DIR NAME"));
        remedies.push(with_size(remedy, account.snapshots, retained));
    }
    if account.backup_count > 0 {
        let (list, forget) = (report.command("meta backups"), report.command("meta forget ID"));
        let backups = counted(account.backup_count, "metadata backup");
        remedies.push(with_size(format!("give up the {backups} in {list} with {forget}"), account.backups, retained));
    }
    if account.trash.is_some_and(|trash| trash.data_bytes > 0) {
        let remedy = format!("empty the trash now with {}", report.command("trash purge /"));
        remedies.push(with_size(remedy, account.trash, ("this frees ", "")));
    }
    remedies.sort_by_key(|(size, _)| std::cmp::Reverse(*size));
    Vec::from_iter(remedies.into_iter().map(|(_, remedy)| remedy)).join(", or ")
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::snapshots::SnapshotSummary;

    use super::*;
    use crate::cluster_report::account::tests::account;
    use crate::cluster_report::{AccountView, SnapshotsView};

    fn advice(mib: [u64; 4], snapshots: u64, backups: u64) -> String {
        let snapshots = Some(SnapshotsView::of(SnapshotSummary { snapshots, ..SnapshotSummary::default() }));
        remedies(&Report { account: Some(AccountView::of(&account(mib, backups))), snapshots, ..Report::default() })
    }

    #[test]
    fn the_advice_begins_with_what_frees_the_most() {
        assert_eq!(advice([95, 0, 0, 0], 0, 0), "delete files (all files take 95.0 MiB)");
        let expected = "give up the 1 metadata backup in `cairnctl meta backups` with `cairnctl meta forget ID` (this \
                        frees up to 130.0 MiB of deleted data), or delete files that no metadata backup contains (all \
                        files take 95.0 MiB)";
        assert_eq!(advice([95, 0, 130, 0], 0, 1), expected);
        let text = advice([95, 130, 0, 5], 1, 0);
        assert!(text.starts_with("delete snapshots") && text.ends_with("purge /` (this frees 5.0 MiB)"), "{text}");
        assert!(!text.contains("backup"), "{text}");
    }

    #[test]
    fn a_backup_is_named_before_anything_is_deleted_and_when_the_account_is_unknown() {
        assert!(advice([95, 0, 0, 0], 0, 2).ends_with("with `cairnctl meta forget ID`"));
        assert!(remedies(&Report::default()).contains("metadata backups"));
    }
}
