//! `cairnctl trash purge`. A client finds the entries, and an administrator destroys them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_admin::cluster_report::{quantity, some_of};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::trash::TrashAdminRequest;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;
use cairn_transfer::trash::{Purge, select_for_purge};
use clap::Args;
use serde::Serialize;

use super::text::{amount, text_of};
use crate::admin::AdminClient;
use crate::admin::connect::connect;
use crate::error::ControlError;
use crate::output;
use crate::output::progress::Progress;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::snapshots::copies::configs::ClientOptions;
use crate::snapshots::copies::site::Site;
use crate::snapshots::requests::Leader;

/// `cairnctl trash purge`
#[derive(Args)]
pub(crate) struct PurgeArguments {
    /// An existing or a removed path, on a mount or from the cluster's root. Required unless `--id` is given.
    #[arg(required_unless_present = "id")]
    path: Option<ClusterPath>,
    /// Destroy only the entry with this ID, and all that was ever removed below it [default: all]
    #[arg(long)]
    id: Option<u64>,
    /// Show how much would be destroyed, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: ClientOptions,
}

/// The result of a purge.
#[derive(Serialize)]
struct PurgedView {
    dry_run: bool,
    path: String,
    entries: u64,
    bytes: u64,
    /// The number of files that remain, because they are open or have another existing or removed name.
    remaining_files: u64,
    /// The number of entries that stay in the directory of a purged file.
    other_entries: u64,
    /// The paths of those whose names contain the file's name.
    similar: Vec<String>,
    /// The snapshots that may contain the files, as `DIRECTORY/.snapshots/NAME`.
    snapshots: Vec<String>,
    /// The number of retained metadata backups that may contain the files.
    backups: u64,
}

impl PurgedView {
    /// Returns a line for each kind of place in which the data may remain.
    fn remarks(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.remaining_files > 0 {
            let files = quantity(self.remaining_files, "file is still open or has", "files are still open or have");
            lines.push(format!("{files} another name, possibly in the trash, so that data remains"));
        }
        if self.other_entries > 0 {
            let mut others = quantity(self.other_entries, "other entry", "other entries");
            if !self.similar.is_empty() {
                others += &format!(", including {}", Printable(&some_of(&self.similar)));
            }
            lines.push(format!("its directory has {others}; purge the directory to destroy an editor's copies too"));
        }
        if !self.snapshots.is_empty() {
            let snapshots = some_of(&self.snapshots);
            lines.push(format!("the data may remain in snapshots until you delete them: {}", Printable(&snapshots)));
        }
        if self.backups > 0 {
            let backups = quantity(self.backups, "metadata backup", "metadata backups");
            lines.push(format!("the data may remain in {backups}; see `cairnctl meta backups`"));
        }
        lines
    }
}

/// Returns whether no file outlasts the purge.
#[boxed(?Send)]
pub(super) async fn run(arguments: &PurgeArguments) -> Result<bool, ControlError> {
    let mut configs = arguments.options.load()?;
    let admin = configs.admin.take().ok_or_else(|| refusal("only an administrator can; specify --config FILE"))?;
    let admin = connect(&admin.identity, admin.metadata)?;
    let view = Site::with(configs, None, async |site| purge(arguments, site, &admin).await).await?;
    let (verb, total) = (if view.dry_run { "would purge" } else { "purged" }, amount(view.entries, view.bytes));
    let mut text = match arguments.id {
        Some(id) => format!("{verb} the removal with the ID {id}: {total}"),
        None => format!("{verb} the trash of {}: {total}", Printable(&view.path)),
    };
    for line in view.remarks() {
        text += &format!("\n{line}");
    }
    output::show_as(&view, arguments.options.json, text);
    Ok(view.remaining_files == 0)
}

async fn purge(arguments: &PurgeArguments, site: &Site, admin: &AdminClient) -> Result<PurgedView, ControlError> {
    // Such a client knows its root by another number than the administrator, whose request would thus miss entries.
    if site.client.is_in_subdirectory() {
        return Err(refusal("the client is confined to a directory; specify another one with --client-config FILE"));
    }
    let (scope, dry_run) = (Scope::Client(&site.client), arguments.dry_run);
    let path = match &arguments.path {
        Some(path) => path.resolve(scope, Reading::Removed).await?,
        None => PathBuf::from("/"),
    };
    let selected = select_for_purge(&site.client, &path, arguments.id).await.map_err(refusal)?;
    let (path, entries) = (text_of(&path), selected.entries.len() as u64);
    // A mistyped path must not look as if a file had been destroyed.
    if entries == 0 {
        return Err(refusal(format!("nothing matches at or below {}; see `cairnctl trash list`", Printable(&path))));
    }
    let mut leader = Leader::find(admin).await?;
    let (snapshots, backups) = copies(&mut leader, &selected).await?;
    if !dry_run {
        let (mut progress, mut done) = (Progress::new(), 0);
        progress.step("purging");
        for batch in selected.entries.chunks(tunables().leases_per_message) {
            leader.request("purge the trash", &typed!(TrashAdminRequest::Purge(batch.to_vec()))).await?;
            done += batch.len() as u64;
            progress.part(done, entries, None);
        }
        progress.finish();
    }
    let Purge { bytes, remaining_files, neighbors, .. } = selected;
    let (other_entries, similar) = (neighbors.entries, neighbors.similar.iter().map(text_of).collect());
    Ok(PurgedView { dry_run, path, entries, bytes, remaining_files, other_entries, similar, snapshots, backups })
}

/// Returns the snapshots of the files' place and lifetime, and the number of backups, which also contain the trash.
#[boxed(?Send)]
async fn copies(leader: &mut Leader<'_>, selected: &Purge) -> Result<(Vec<String>, u64), ControlError> {
    let ((created, removed), mut names) = (selected.lifetime, Vec::new());
    for (directory, snapshots) in leader.all().await? {
        let Some(path) = directory.path.map(|path| Path::new("/").join(OsStr::from_bytes(&path))) else { continue };
        if selected.top.starts_with(&path) || path.starts_with(&selected.top) {
            let within = snapshots.iter().filter(|snapshot| (created..=removed).contains(&snapshot.created));
            names.extend(within.map(|snapshot| text_of(path.join(".snapshots").join(&snapshot.name))));
        }
    }
    let (backups, _) = leader.request("list backups", &typed!(AdminRequest::Backups)).await?;
    Ok((names, backups.iter().filter(|backup| backup.made >= created).count() as u64))
}

fn refusal(reason: impl ToString) -> ControlError {
    ControlError::failed("cannot purge the trash", reason)
}
