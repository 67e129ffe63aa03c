//! `cairnctl trash purge`. A client finds the entries, and an administrator destroys them.

use std::path::PathBuf;

use cairn_admin::cluster_report::quantity;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::trash::TrashAdminRequest;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;
use cairn_transfer::trash::select_for_purge;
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
    if view.remaining_files > 0 {
        let files = quantity(view.remaining_files, "file is still open or has", "files are still open or have");
        text += &format!("\n{files} another name, possibly in the trash, so that data remains");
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
        Some(path) => path.read(scope, Reading::LocalEntry, !dry_run).await?,
        None => PathBuf::from("/"),
    };
    let selected = select_for_purge(&site.client, &path, arguments.id).await.map_err(refusal)?;
    let (path, entries) = (text_of(&path), selected.entries.len() as u64);
    // A mistyped path must not look as if a file had been destroyed.
    if entries == 0 {
        return Err(refusal(format!("nothing matches at or below {}; see `cairnctl trash list`", Printable(&path))));
    }
    if !dry_run {
        let (mut leader, mut progress, mut done) = (Leader::find(admin).await?, Progress::new(), 0);
        progress.step("purging");
        for batch in selected.entries.chunks(tunables().leases_per_message) {
            leader.request("purge the trash", &typed!(TrashAdminRequest::Purge(batch.to_vec()))).await?;
            done += batch.len() as u64;
            progress.part(done, entries, None);
        }
        progress.finish();
    }
    Ok(PurgedView { dry_run, path, entries, bytes: selected.bytes, remaining_files: selected.remaining_files })
}

fn refusal(reason: impl ToString) -> ControlError {
    ControlError::failed("cannot purge the trash", reason)
}
