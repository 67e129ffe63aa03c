//! `cairnctl snapshot hold`, `holds` and `release`. The JSON field names are a stable interface.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::holds::{Hold, HoldId, HoldMode, HoldRequest, NewHolds, check_tag};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::boxed;
use clap::Args;
use serde::Serialize;

use super::ListArguments;
use super::connection::{Connection, Selection, Wanted};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading};

/// `cairnctl snapshot hold`
#[derive(Args)]
pub(crate) struct HoldArguments {
    #[command(flatten)]
    selection: Selection,
    /// The directory, given as a path on a mount or from the cluster's root. Required unless `--id` is given.
    #[arg(value_name = "DIR", required_unless_present = "id")]
    directory: Option<ClusterPath>,
    /// The name of the snapshot. Required unless `--id` is given.
    #[arg(required_unless_present = "id")]
    name: Option<String>,
    /// The ID that `cairnctl snapshot list` shows. Required unless a directory and a name are given.
    #[arg(long, conflicts_with_all = ["directory", "name"])]
    id: Option<u64>,
    /// A text that tells this hold apart from the certificate's other holds on the snapshot.
    #[arg(long, default_value = "manual", value_parser = parse_tag)]
    tag: String,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// `cairnctl snapshot release`
#[derive(Args)]
pub(crate) struct ReleaseArguments {
    #[command(flatten)]
    selection: Selection,
    /// The directory, given as a path on a mount or from the cluster's root. Required unless `--id` or `--holder` is
    /// given.
    #[arg(value_name = "DIR", required_unless_present_any = ["id", "holder"], requires = "name")]
    directory: Option<ClusterPath>,
    /// The name of the snapshot. Required unless `--id` or `--holder` is given.
    #[arg(required_unless_present_any = ["id", "holder"])]
    name: Option<String>,
    /// The ID of the snapshot, in place of a directory and a name [default: none]
    #[arg(long, conflicts_with_all = ["directory", "name"])]
    id: Option<u64>,
    /// Release only the holds of the certificate with this name [default: those of all holders]
    #[arg(long, value_name = "NAME")]
    holder: Option<String>,
    /// Release only the holds with this tag [default: those with any tag]
    #[arg(long)]
    tag: Option<String>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// A hold as it is printed.
#[derive(Serialize)]
struct HoldView {
    snapshot_id: u64,
    /// The name of the snapshot.
    snapshot: String,
    /// The directory of the snapshot.
    inode: u64,
    /// The path of the directory, or null if the directory has been removed or lies outside the client's grant.
    path: Option<String>,
    #[serde(skip)]
    is_for_client: bool,
    holder: String,
    /// Whether the holder is an administrator.
    administrator: bool,
    tag: String,
    description: String,
    /// The time at which the hold was placed, in seconds since 1970.
    since_s: i64,
    /// The session with which the hold ends, or null for a lasting hold.
    session: Option<u64>,
}

impl HoldView {
    fn of(Hold { id, directory, name, description, since }: Hold, path: Option<&[u8]>, is_for_client: bool) -> Self {
        let HoldId { snapshot, holder, session, tag } = id;
        Self {
            snapshot_id: snapshot.0,
            snapshot: name,
            inode: directory.0,
            path: path.map(output::directory_text),
            is_for_client,
            holder: holder.name,
            administrator: holder.is_administrator,
            tag,
            description,
            since_s: since.seconds,
            session: session.map(|session| session.0),
        }
    }

    fn text(&self) -> String {
        let Self { snapshot_id, snapshot, holder, tag, description, .. } = self;
        let directory = match &self.path {
            Some(path) => path.clone(),
            None if self.is_for_client => format!("directory {} (removed, or outside the grant)", self.inode),
            None => format!("removed directory {}", self.inode),
        };
        let since = Timestamp { seconds: self.since_s, nanos: 0 };
        let kind = self.session.map_or_else(|| format!("tag \"{tag}\""), |id| format!("until session {id} ends"));
        let purpose = if description.is_empty() { String::new() } else { format!(": {description}") };
        let text = format!("{snapshot} (ID {snapshot_id}) of {directory}, by {holder} since {since}, {kind}{purpose}");
        Printable(&text).to_string()
    }
}

#[boxed(?Send)]
pub(super) async fn hold(arguments: &HoldArguments) -> Result<(), ControlError> {
    let HoldArguments { selection, directory, name, id, tag, json } = arguments;
    let wanted = Wanted::of(directory.as_ref(), name.as_deref(), *id).expect("the parser requires a snapshot");
    let place = async |connection: &mut Connection<'_>| {
        let (within, mut view) = connection.find(&wanted).await?;
        let (snapshot, description) = (SnapshotId(view.id), String::new());
        let new = NewHolds { snapshots: vec![snapshot], tag: tag.clone(), description, mode: HoldMode::Add };
        let placed = connection.about_holds("hold the snapshot", typed!(HoldRequest::Place { new, within })).await?;
        placed.map_err(|reason| ControlError::failed("cannot hold the snapshot", reason))?;
        view.holds = connection.holds(Some(within)).await?.iter().filter(|hold| hold.id.snapshot == snapshot).count();
        Ok(view)
    };
    let view = selection.with(place).await?;
    output::show_as(&view, *json, format!("{} is held with the tag \"{}\"", view.title(), Printable(tag)));
    Ok(())
}

#[boxed(?Send)]
pub(super) async fn list(arguments: &ListArguments) -> Result<(), ControlError> {
    let find = async |connection: &mut Connection<'_>| {
        let directory = match &arguments.directory {
            Some(path) => {
                let path = path.resolve(connection.scope(), Reading::Directory).await?;
                connection.directories(Some(&path)).await?.first().map(|found| InodeId(found.inode))
            }
            None => None,
        };
        let holds = connection.holds(directory).await?;
        views_of(connection, holds).await
    };
    let views = arguments.selection.with(find).await?;
    if views.is_empty() && !arguments.json {
        output::line("there are no holds");
    }
    output::write_list(&views, arguments.json, HoldView::text);
    Ok(())
}

#[boxed(?Send)]
pub(super) async fn release(arguments: &ReleaseArguments) -> Result<(), ControlError> {
    let ReleaseArguments { selection, directory, name, id, holder, tag, json } = arguments;
    let release = async |connection: &mut Connection<'_>| {
        // An ID needs no lookup, so a client can also release its hold on a snapshot that it can no longer see.
        let (directory, snapshot) = match Wanted::of(directory.as_ref(), name.as_deref(), None) {
            Some(wanted) => connection.find(&wanted).await.map(|(inode, found)| (Some(inode), Some(found.id)))?,
            None => (None, *id),
        };
        let mut holds = connection.holds(directory).await?;
        holds.retain(|Hold { id, .. }| {
            snapshot.is_none_or(|snapshot| snapshot == id.snapshot.0)
                && holder.as_ref().is_none_or(|holder| *holder == id.holder.name)
                && tag.as_ref().is_none_or(|tag| *tag == id.tag)
        });
        if holds.is_empty() {
            let reason = "no hold matches the arguments; `cairnctl snapshot holds` lists those that you can release";
            return Err(ControlError::failed("nothing was released", reason));
        }
        let ids = Vec::from_iter(holds.iter().map(|hold| hold.id.clone()));
        let (what, views) = ("release holds", views_of(connection, holds).await?);
        for page in ids.chunks(tunables().holds_per_message) {
            connection.about_holds(what, typed!(HoldRequest::Release(page.to_vec()))).await?;
        }
        Ok(views)
    };
    let views = selection.with(release).await?;
    output::write_list(&views, *json, |view| format!("released the hold on {}", view.text()));
    Ok(())
}

/// Returns the views of holds, ordered by the paths of their directories.
async fn views_of(connection: &mut Connection<'_>, holds: Vec<Hold>) -> Result<Vec<HoldView>, ControlError> {
    let directories = Vec::from_iter(BTreeSet::from_iter(holds.iter().map(|hold| hold.directory)));
    let paths = BTreeMap::from_iter(directories.iter().copied().zip(connection.paths(&directories).await?));
    let is_for_client = matches!(connection, Connection::Client(_));
    let view = |hold: Hold| {
        let path = paths[&hold.directory].as_deref();
        HoldView::of(hold, path, is_for_client)
    };
    let mut views = Vec::from_iter(holds.into_iter().map(view));
    views.sort_by(|a, b| (a.path.is_none(), &a.path).cmp(&(b.path.is_none(), &b.path)));
    Ok(views)
}

fn parse_tag(text: &str) -> Result<String, String> {
    check_tag(text).map(|()| text.to_owned())
}
