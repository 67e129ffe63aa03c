//! `cairnctl replicas …`: shows and sets the replication factor of directories. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use std::fmt;

use cairn_admin::cluster_report::bytes;
use cairn_proto::ids::PoolId;
use cairn_proto::limits::MAX_REPLICAS;
use cairn_proto::pools::DiskLabel;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::Typed;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::folder_replicas::ReplicasReport;
use cairn_proto::protocol::plan::Change;
use cairn_proto::storage_class::StorageClass;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::plan::Preview;
use crate::admin::{AdminClient, POLL_INTERVAL, path_bytes};
use crate::error::ControlError;
use crate::output::progress::Progress;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};
use crate::{output, snapshots};

const LIST: &str = "list the replication factors";
/// The warning about a directory with one replica.
const ONE_REPLICA: &str =
    "with one replica, files are unreadable while their chunk server is down, and are lost if their disk fails";

/// `cairnctl replicas …`
#[derive(Subcommand)]
pub(crate) enum ReplicasCommand {
    /// Set the replication factor for the files in a directory and its subdirectories.
    ///
    /// The cluster converts existing files to the new replication factor in the background. The disk label of the
    /// directory's own class stays.
    #[command(after_help = examples(&[
        ("Keep two replicas of temporary data", "cairnctl replicas set /scratch 2"),
        ("Keep five replicas, and wait until they exist", "cairnctl replicas set --wait /archive 5"),
    ]))]
    Set {
        #[command(flatten)]
        folder: DirectoryArguments,
        /// The number of replicas. Each replica is stored on a different chunk server.
        #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_REPLICAS)))]
        replicas: u8,
    },
    /// Make a directory inherit the replication factor of its parent again.
    #[command(after_help = examples(&[("Remove the setting of a directory", "cairnctl replicas unset /scratch")]))]
    Unset(DirectoryArguments),
    /// List the directories that have their own replication factor.
    ///
    /// The command also shows the progress of converting existing files to a changed replication factor.
    #[command(after_help = examples(&[("Show all settings", "cairnctl replicas list")]))]
    List(Listing),
}

/// The directory whose replication factor or class is changed.
#[derive(Args)]
pub(crate) struct DirectoryArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path on a mount or from the cluster's root.
    path: ClusterPath,
    /// Wait until all existing data that is due has been converted. If you press Ctrl-C, the command exits but the
    /// cluster continues to convert the data.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    preview: Preview,
}

/// The parts of a class that a command names.
#[derive(Clone, Copy)]
pub(super) struct NewClass {
    /// The replication factor or the code.
    pub(super) pool: PoolId,
    pub(super) label: Option<Option<DiskLabel>>,
    pub(super) after_s: Option<u32>,
}

impl NewClass {
    /// Takes the other parts from the present class. Its delay ends if there is nothing left to delay.
    fn complete(self, present: Option<StorageClass>) -> StorageClass {
        let pool = self.pool.with_label(self.label.unwrap_or(present.and_then(|class| class.pool.label())));
        let delay = present.filter(|_| pool.needs_classes()).map_or(0, |class| class.after_s);
        StorageClass { pool, after_s: self.after_s.unwrap_or(delay) }
    }
}

#[derive(Serialize)]
struct ReplicasView {
    default: u8,
    folders: Vec<DirectoryView>,
    /// The cluster checks files and directories for data that is stored with an outdated replication factor. At least
    /// this many remain to be checked.
    pending: u64,
    converted_bytes: u64,
    waits_for: Option<String>,
    /// The number of snapshots in the cluster. Data that only snapshots reference is not converted.
    snapshots: u64,
}

#[derive(Serialize)]
struct DirectoryView {
    folder: String,
    replicas: u8,
}

impl fmt::Display for ReplicasView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for DirectoryView { folder, replicas } in &self.folders {
            writeln!(f, "{replicas}  {}", Printable(folder))?;
        }
        if self.folders.iter().all(|view| view.folder != "/") {
            writeln!(f, "{}  (all other files)", self.default)?;
        }
        match self.pending {
            0 if self.snapshots > 0 => writeln!(f, "all live files have been converted to their replication factor")?,
            0 => writeln!(f, "all data has been converted to its replication factor")?,
            pending => writeln!(
                f,
                "conversion in progress: {}, plus the contents of any such directory",
                output::quantity(pending, "file or directory remains", "files and directories remain")
            )?,
        }
        if self.snapshots > 0 {
            writeln!(
                f,
                "snapshots keep the earlier replication factor for data that only they reference, and for all their \
                 data if the factor was lowered; see `cairnctl snapshot list`"
            )?;
        }
        self.waits_for.iter().try_for_each(|reason| writeln!(f, "part of the conversion is waiting: {reason}"))
    }
}

/// Runs a `replicas` command.
pub(crate) async fn run(command: &ReplicasCommand) -> Result<(), ControlError> {
    match command {
        ReplicasCommand::Set { folder, replicas } => change(folder, Some(*replicas)).await,
        ReplicasCommand::Unset(folder) => change(folder, None).await,
        ReplicasCommand::List(Listing { target, json }) => {
            let client = target.client()?;
            let view = view_of(client.request(LIST, &typed!(AdminRequest::Replicas)).await?);
            show(&client, view, *json).await
        }
    }
}

async fn change(folder: &DirectoryArguments, replicas: Option<u8>) -> Result<(), ControlError> {
    let class = replicas.map(|replicas| NewClass { pool: PoolId::with_replicas(replicas), label: None, after_s: None });
    let request = |path, class: Option<StorageClass>| match class.is_some_and(|class| class.pool.needs_classes()) {
        true => typed!(AdminRequest::SetClass { path, class }),
        false => typed!(AdminRequest::SetReplicas { folder: path, replicas }),
    };
    let Some(client) = folder.change("change the replication factor", class, request).await? else { return Ok(()) };
    show(&client, fetch_view(&client).await?, false).await
}

impl DirectoryArguments {
    /// Gives the directory a class, with the request that `request` builds from the path and the class. Returns the
    /// client, or `None` if the change was only previewed.
    pub(super) async fn change(
        &self,
        what: &'static str,
        class: Option<NewClass>,
        request: impl FnOnce(Vec<u8>, Option<StorageClass>) -> Typed<AdminRequest, ()>,
    ) -> Result<Option<AdminClient>, ControlError> {
        let client = self.target.client()?;
        let path = path_bytes(&self.path.resolve(Scope::Administrator(&client), Reading::Directory).await?);
        let class = match class {
            Some(class) => Some(class.complete(own_class(&client, what, &path).await?)),
            None => None,
        };
        if !self.preview.show(&client, Change::Class(path.clone(), class)).await? {
            return Ok(None);
        }
        client.request(what, &request(path, class)).await?;
        if class.is_some_and(|class| class.pool.replicas() == Some(1)) {
            output::line(ONE_REPLICA);
        }
        if self.wait {
            wait_for_conversion(&client).await?;
        }
        Ok(Some(client))
    }
}

/// Returns the class that a directory has of its own.
async fn own_class(
    client: &AdminClient,
    what: &'static str,
    path: &[u8],
) -> Result<Option<StorageClass>, ControlError> {
    let mut classes = client.request(what, &typed!(AdminRequest::Classes)).await?.directories.into_iter();
    // The report has an empty path for the root.
    let path = path.strip_suffix(b"/").unwrap_or(path);
    Ok(classes.find(|(listed, _)| listed == path).map(|(_, class)| class))
}

/// Waits until everything that is due has been converted, and shows the progress.
async fn wait_for_conversion(client: &AdminClient) -> Result<(), ControlError> {
    let mut view = fetch_view(client).await?;
    let (mut progress, mut converted, mut reported) = (Progress::new(), 0, None);
    progress.step("copying");
    while view.pending > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let before = std::mem::replace(&mut view, fetch_view(client).await?);
        // The counter restarts from zero when the leader changes.
        converted += view.converted_bytes.saturating_sub(before.converted_bytes);
        let pending = output::quantity(view.pending, "file or directory", "files and directories");
        progress.detail(&format!("{} done, {pending} remaining", bytes(converted)));
        if view.waits_for == before.waits_for && view.waits_for != reported {
            reported.clone_from(&view.waits_for);
            reported.iter().for_each(|reason| progress.note(&format!("part of the conversion is waiting: {reason}")));
        }
    }
    progress.finish();
    Ok(())
}

/// Adds the number of snapshots to the view, and prints it.
async fn show(client: &AdminClient, view: ReplicasView, json: bool) -> Result<(), ControlError> {
    output::show(&ReplicasView { snapshots: snapshots::count(client).await?, ..view }, json);
    Ok(())
}

async fn fetch_view(client: &AdminClient) -> Result<ReplicasView, ControlError> {
    client.follow(LIST, &typed!(AdminRequest::Replicas)).await.map(view_of)
}

fn view_of(ReplicasReport { default, folders, pending, converted_bytes, waits_for }: ReplicasReport) -> ReplicasView {
    let view = |(path, replicas): (Vec<u8>, u8)| DirectoryView { folder: output::directory_text(&path), replicas };
    let folders = folders.into_iter().map(view).collect();
    ReplicasView { default, folders, pending, converted_bytes, waits_for, snapshots: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finished_conversion_does_not_cover_snapshots() {
        let view =
            ReplicasView { default: 3, folders: vec![], pending: 0, converted_bytes: 0, waits_for: None, snapshots: 0 };
        assert_eq!(view.to_string(), "3  (all other files)\nall data has been converted to its replication factor\n");
        let folders = vec![DirectoryView { folder: "/".to_owned(), replicas: 3 }];
        let text = ReplicasView { snapshots: 1, folders, ..view }.to_string();
        assert!(text.starts_with("3  /\n") && !text.contains("other files"), "{text}");
        assert!(!text.contains("all data") && text.contains("snapshots keep the earlier replication factor"), "{text}");
    }
}
