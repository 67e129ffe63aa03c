//! Shows the storage classes and the disk labels, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added, but are never renamed.

use std::fmt;

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::pools::DiskLabel;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::classes::{ClassReport, LabelReport};
use cairn_proto::protocol::folder_replicas::ReplicasReport;
use cairn_proto::storage_class::StorageClass;
use cairn_proto::typed;
use serde::Serialize;

use crate::admin::{AdminClient, BUSY_TIMEOUT};
use crate::error::ControlError;
use crate::output;
use crate::snapshots::interval;

#[derive(Serialize)]
pub(super) struct ClassesView {
    /// The class of the files that are not below any of the directories.
    default: ClassView,
    directories: Vec<ClassView>,
    labels: Vec<LabelView>,
    /// At least this many files and directories remain to be converted now.
    pending: u64,
    waits_for: Option<String>,
    /// Whether `waiting_bytes` is exact. If not, it is a lower bound.
    counted: bool,
    pub(super) has_backups: bool,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct ClassView {
    directory: Option<String>,
    class: String,
    disks: &'static str,
    after_s: u32,
    /// How many more chunk servers may fail, or null until disks are assigned to the class.
    tolerated_servers: Option<u8>,
    /// The same for failure domains.
    tolerated_domains: Option<u8>,
    /// The data that is still replicated and will be converted, in all directories with this class and label.
    waiting_bytes: u64,
}

#[derive(Serialize)]
struct LabelView {
    label: &'static str,
    disks: Vec<u32>,
    servers: u32,
    capacity_bytes: u64,
    free_bytes: u64,
}

impl ClassesView {
    pub(super) async fn fetch(client: &AdminClient) -> Result<Self, ControlError> {
        let what = "list the storage classes";
        let (_, status) = client.status(BUSY_TIMEOUT).await?;
        let classes = client.request(what, &typed!(AdminRequest::Classes)).await?;
        let replicas = client.request(what, &typed!(AdminRequest::Replicas)).await?;
        Ok(Self::of(&classes, replicas, status.under_replicated_blocks))
    }

    fn of(report: &ClassReport, ReplicasReport { pending, waits_for, .. }: ReplicasReport, degraded: u64) -> Self {
        let mut warnings = Vec::new();
        if degraded > 0 {
            warnings.push(format!(
                "{} replicas or shards, so fewer servers may fail than shown; `cairnctl status` shows the repair",
                output::quantity(degraded, "block lacks", "blocks lack")
            ));
        }
        let mut view = |directory, class: StorageClass| {
            let pool = report.pools.iter().find(|known| known.pool == class.last_pool(report.default));
            let (tolerated, label) = (pool.and_then(|pool| pool.tolerated), class.pool.label());
            let servers = report.labels.iter().find(|known| known.label == label).map_or(0, |known| known.servers);
            let (needed, disks) = (class.pool.width(report.default), DiskLabel::word(label));
            let warning = format!(
                "the class {class} needs {needed} chunk servers that have a disk with the label {disks}, but has \
                 only {servers}, so disks with other labels are used too"
            );
            if servers < needed.into()
                && report.labels.iter().any(|other| other.label != label && other.servers > 0)
                && !warnings.contains(&warning)
            {
                warnings.push(warning);
            }
            ClassView {
                directory,
                class: class.to_string(),
                disks,
                after_s: class.after_s,
                tolerated_servers: tolerated.map(|(servers, _)| servers),
                tolerated_domains: tolerated.map(|(_, domains)| domains),
                waiting_bytes: pool.map_or(0, |pool| pool.waiting_bytes),
            }
        };
        let directories =
            report.directories.iter().map(|(path, class)| view(Some(output::directory_text(path)), *class));
        let directories = directories.collect();
        let default = view(None, StorageClass::with_replicas(report.default));
        let labels = report.labels.iter().map(LabelView::of).collect();
        let (counted, has_backups) = (report.is_complete, report.has_backups);
        Self { default, directories, labels, pending, waits_for, counted, has_backups, warnings }
    }
}

impl LabelView {
    fn of(report: &LabelReport) -> Self {
        let LabelReport { label, servers, capacity_bytes, free_bytes, .. } = *report;
        let disks = report.disks.iter().map(|disk| disk.0).collect();
        Self { label: DiskLabel::word(label), disks, servers, capacity_bytes, free_bytes }
    }
}

impl fmt::Display for ClassesView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "CLASS  DISKS  AFTER  MAY FAIL               WAITING      DIRECTORY")?;
        for view in self.directories.iter().chain([&self.default]) {
            let after = if view.after_s == 0 { "-".to_owned() } else { interval::text(view.after_s.into()) };
            let tolerated = match view.tolerated_servers.zip(view.tolerated_domains) {
                Some((servers, domains)) => {
                    format!("{}, {}", counted(servers.into(), "server"), counted(domains.into(), "domain"))
                }
                None => "(being placed)".to_owned(),
            };
            let waiting = format!("{}{}", if self.counted { "" } else { ">" }, bytes(view.waiting_bytes));
            let directory = Printable(view.directory.as_deref().unwrap_or("(all other files)"));
            writeln!(
                f,
                "{:<5}  {:<5}  {after:<5}  {tolerated:<21}  {waiting:<11}  {directory}",
                view.class, view.disks
            )?;
        }
        for LabelView { label, disks, servers, capacity_bytes, free_bytes } in
            self.labels.iter().filter(|_| self.labels.len() > 1)
        {
            let (disks, servers) = (counted(disks.len() as u64, "disk"), counted((*servers).into(), "server"));
            writeln!(
                f,
                "label {label}: {disks} on {servers}, {} of {} free",
                bytes(*free_bytes),
                bytes(*capacity_bytes)
            )?;
        }
        if self.pending > 0 {
            let pending = output::quantity(self.pending, "file or directory remains", "files and directories remain");
            writeln!(f, "conversion in progress: {pending}, plus the contents of any such directory")?;
            writeln!(
                f,
                "data that is not converted yet still has its former class, and tolerates as many failures as before"
            )?;
        }
        self.waits_for.iter().try_for_each(|reason| writeln!(f, "part of the conversion is waiting: {reason}"))?;
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::PoolId;
    use cairn_proto::protocol::classes::PoolReport;

    use super::*;

    fn shown(is_complete: bool, degraded: u64) -> String {
        let pools = vec![PoolReport { pool: PoolId::DEFAULT, tolerated: Some((2, 1)), waiting_bytes: 2048 }];
        let (directories, labels) = (Vec::new(), Vec::new());
        let report = ClassReport { default: 3, directories, pools, labels, is_complete, has_backups: false };
        let replicas =
            ReplicasReport { default: 3, folders: Vec::new(), pending: 0, converted_bytes: 0, waits_for: None };
        ClassesView::of(&report, replicas, degraded).to_string()
    }

    #[test]
    fn an_incomplete_count_is_shown_as_a_lower_bound() {
        assert!(shown(true, 0).contains(" 2.0 KiB") && shown(false, 0).contains(" >2.0 KiB"));
    }

    #[test]
    fn the_tolerated_failures_do_not_hold_for_blocks_that_await_repair() {
        assert!(shown(true, 0).contains("2 servers, 1 domain") && !shown(true, 0).contains("warning"));
        assert!(shown(true, 1).contains("warning: 1 block lacks replicas or shards, so fewer servers may fail"));
    }
}
