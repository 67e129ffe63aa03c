//! Shows the storage classes and the disk labels, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added, but are never renamed.

use std::fmt;

use cairn_admin::cluster_report::{StoredDataView, bytes, counted, least_tolerated, table};
use cairn_proto::ids::PoolId;
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::classes::{ClassReport, LabelReport, StoredData};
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
    /// The classes that no directory has, but in which snapshots, backups or unconverted files still have data.
    former_classes: Vec<ClassView>,
    /// What holds for all data.
    stored_data: StoredDataView,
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
    /// How many more chunk servers may fail, or null if that is unknown, or until disks are assigned to the class.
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
        let (classes, stored) = (typed!(AdminRequest::Classes), typed!(AdminRequest::StoredData));
        // The leader waits for the reports of the chunk servers before it answers any of these.
        let (status, classes, stored) =
            tokio::join!(client.status(BUSY_TIMEOUT), client.request(what, &classes), client.request(what, &stored));
        let (degraded, classes, stored) = (status?.1.under_replicated_blocks, classes?, stored?);
        let replicas = client.request(what, &typed!(AdminRequest::Replicas)).await?;
        Ok(Self::of(&classes, &stored, replicas, degraded))
    }

    fn of(report: &ClassReport, stored: &StoredData, replicas: ReplicasReport, degraded: u64) -> Self {
        let ReplicasReport { pending, waits_for, .. } = replicas;
        let (stored_data, mut warnings) = (StoredDataView::of(stored, report.default), Vec::new());
        if !stored.have_reported {
            let caveat = "a chunk server has not reported yet, so these figures may be wrong; run the command again";
            warnings.push(caveat.to_owned());
        }
        if degraded > 0 {
            let blocks = output::quantity(degraded, "block lacks", "blocks lack");
            warnings.push(format!("{blocks} replicas or shards; `cairnctl status` shows the repair"));
        }
        warnings.extend(stored_data.pools.iter().filter_map(|pool| stored_data.confinement(pool)));
        let find = |pool: PoolId| report.pools.iter().find(|known| known.pool == pool);
        let mut view = |directory, class: StorageClass, first: PoolId| {
            let (pool, label) = (find(class.last_pool(report.default)), class.pool.label());
            // Small files and the ends of large files stay in the first pool.
            let tolerated = least_tolerated([find(first), pool].map(|pool| pool?.tolerated));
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
        let directories = report
            .directories
            .iter()
            .map(|(path, class)| view(Some(output::directory_text(path)), *class, class.first_pool(report.default)));
        let directories: Vec<ClassView> = directories.collect();
        let root = report.directories.iter().find(|(path, _)| output::directory_text(path) == "/");
        let root = root.map_or(StorageClass::with_replicas(report.default), |(_, class)| *class);
        let default = view(None, root, root.first_pool(report.default));
        let former = stored_data.pools.iter().filter(|stored| !stored.has_class);
        let former = former.map(|stored| StorageClass { pool: stored.pool, after_s: 0 });
        let former_classes = former.map(|class| view(None, class, class.last_pool(report.default))).collect();
        let rows =
            || directories.iter().chain([&default]).filter_map(|row| row.tolerated_servers.zip(row.tolerated_domains));
        let is_weaker = |(servers, domains): (u8, u8)| rows().any(|row| servers < row.0 || domains < row.1);
        if stored_data.pools.iter().any(|pool| pool.has_blocks && pool.tolerated.is_some_and(is_weaker)) {
            // The leader does not report which directories use the blocks of a pool.
            let warning = "if snapshots, backups or hard links keep some of a directory's data in a weaker class, the \
                           directory's row does not cover that data";
            warnings.push(warning.to_owned());
        }
        let labels = report.labels.iter().map(LabelView::of).collect();
        let (counted, has_backups) = (report.is_complete, report.has_backups);
        Self {
            default,
            directories,
            former_classes,
            stored_data,
            labels,
            pending,
            waits_for,
            counted,
            has_backups,
            warnings,
        }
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
        let mut rows = vec![["CLASS", "DISKS", "AFTER", "MAY FAIL", "WAITING", "DIRECTORY"].map(str::to_owned)];
        let is_unknown = self.stored_data.pools.iter().any(|pool| pool.tolerated.is_none());
        let has_root = self.directories.iter().any(|view| view.directory.as_deref() == Some("/"));
        let present =
            self.directories.iter().chain((!has_root).then_some(&self.default)).map(|view| (view, "(all other files)"));
        let former = self.former_classes.iter().map(|view| (view, "(snapshots, backups or unconverted files)"));
        for (view, users) in present.chain(former) {
            let after = if view.after_s == 0 { "-".to_owned() } else { interval::text(view.after_s.into()) };
            let tolerated = match view.tolerated_servers.zip(view.tolerated_domains) {
                Some((servers, domains)) => {
                    format!("{}, {}", counted(servers.into(), "server"), counted(domains.into(), "domain"))
                }
                None if is_unknown => "(unknown)".to_owned(),
                None => "(being placed)".to_owned(),
            };
            let waiting = format!("{}{}", if self.counted { "" } else { ">" }, bytes(view.waiting_bytes));
            let directory = view.directory.as_deref().unwrap_or(users).to_owned();
            rows.push([view.class.clone(), view.disks.to_owned(), after, tolerated, waiting, directory]);
        }
        writeln!(f, "{}", table(rows, &[]).join("\n"))?;
        writeln!(f, "may fail for all data, including snapshots and backups: {}", self.stored_data)?;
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
    use cairn_proto::pools::Code;
    use cairn_proto::protocol::classes::{PoolReport, StoredPool};

    use super::*;

    /// Shows a 4+2 directory whose small files are in one failure domain, and a snapshot that has one replica.
    fn shown(is_complete: bool, have_reported: bool, degraded: u64) -> String {
        let (coded, single) = (PoolId::with_code(Code::ALL[1]), PoolId::with_replicas(1));
        let all = [(PoolId::DEFAULT, Some((2, 0))), (single, Some((0, 0))), (coded, Some((1, 1)))];
        let pools = all.map(|(pool, tolerated)| PoolReport { pool, tolerated, waiting_bytes: 2048 }).into();
        let (directories, labels) = (vec![(b"/d".to_vec(), StorageClass { pool: coded, after_s: 0 })], Vec::new());
        let report = ClassReport { default: 3, directories, pools, labels, is_complete, has_backups: false };
        let pools = all.map(|(pool, tolerated)| StoredPool {
            pool,
            has_blocks: true,
            has_class: pool != single,
            tolerated,
            missing_servers: 0,
            missing_labelled_servers: 0,
            confined_domains: None,
        });
        let stored = StoredData { pools: pools.into(), have_reported, lost_backup_blocks: 0 };
        let replicas =
            ReplicasReport { default: 3, folders: Vec::new(), pending: 0, converted_bytes: 0, waits_for: None };
        ClassesView::of(&report, &stored, replicas, degraded).to_string()
    }

    #[test]
    fn an_incomplete_count_is_shown_as_a_lower_bound() {
        assert!(shown(true, true, 0).contains(" 2.0 KiB") && shown(false, true, 0).contains(" >2.0 KiB"));
    }

    #[test]
    fn small_files_and_snapshots_count() {
        let text = shown(true, true, 0);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].starts_with("4+2") && lines[1].contains("1 server, 0 domains"), "{text}");
        assert!(
            lines[3].starts_with("1 ") && lines[3].contains("0 servers") && lines[3].contains("snapshots"),
            "{text}"
        );
        assert!(text.contains("0 chunk servers, or 0 failure domains\nwarning: if snapshots, backups"), "{text}");
    }

    #[test]
    fn repairs_and_uncertain_figures_have_warnings() {
        assert!(shown(true, true, 1).contains("warning: 1 block lacks replicas or shards"));
        assert!(shown(true, false, 0).contains("warning: a chunk server has not reported"));
    }
}
