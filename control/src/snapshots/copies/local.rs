//! `cairnctl snapshot diff`, `clone` and `rollback`, which stay within one cluster.

use std::path::PathBuf;

use cairn_proto::ids::SnapshotId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_runtime::boxed;
use cairn_transfer::{Difference, Directory, SessionHold};
use clap::Args;
use serde::Serialize;

use super::configs::ClientOptions;
use super::display::{CopyView, Done, path_text, with_progress};
use super::location::Location;
use super::site::Site;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading};

/// `cairnctl snapshot diff`
#[derive(Args)]
pub(crate) struct DiffArguments {
    /// The directory, given as a path on a mount or from the client's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// The name of the snapshot to compare from.
    old: String,
    /// The name of the snapshot to compare to.
    new: String,
    #[command(flatten)]
    options: ClientOptions,
}

/// `cairnctl snapshot clone`
#[derive(Args)]
pub(crate) struct CloneArguments {
    /// The directory, given as a path on a mount or from the client's root. Required unless `--id` is given.
    #[arg(value_name = "DIR", required_unless_present = "id")]
    directory: Option<ClusterPath>,
    /// The name of the snapshot. Required unless `--id` is given.
    #[arg(required_unless_present = "id")]
    name: Option<String>,
    /// The directory that becomes the copy. Required unless `--to` is given.
    #[arg(required_unless_present = "to")]
    destination: Option<ClusterPath>,
    /// The ID that `cairnctl snapshot list` shows. Required unless a directory and a name are given.
    #[arg(long, conflicts_with_all = ["directory", "name"], requires = "to")]
    id: Option<u64>,
    /// The directory that becomes the copy. Required unless it follows the name of the snapshot.
    #[arg(long, value_name = "DIR", conflicts_with = "destination")]
    to: Option<ClusterPath>,
    /// The directory to copy, given as a path within the snapshot.
    #[arg(long, value_name = "DIR", default_value = ".")]
    path: PathBuf,
    #[command(flatten)]
    options: ClientOptions,
}

/// `cairnctl snapshot rollback`
#[derive(Args)]
pub(crate) struct RollbackArguments {
    /// The directory, given as a path on a mount or from the client's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// The name of the snapshot.
    name: String,
    #[command(flatten)]
    options: ClientOptions,
}

/// A difference as it is printed.
#[derive(Serialize)]
pub(super) struct DifferenceView {
    /// One of "added", "removed", "renamed" and "modified".
    change: &'static str,
    path: String,
    /// The former path of a renamed file.
    from: Option<String>,
    directory: bool,
    inode: u64,
    /// The link count of a modified inode.
    links: Option<u32>,
}

impl DifferenceView {
    pub(super) fn of(Difference { old, new, kind, is_modified, inode, links }: Difference) -> Self {
        let (change, path, from) = match (old, new) {
            (old, None) => ("removed", old.unwrap_or_default(), None),
            (None, Some(new)) => (if is_modified { "modified" } else { "added" }, new, None),
            (Some(old), Some(new)) => ("renamed", new, Some(path_text(&old))),
        };
        Self { change, path: path_text(&path), from, directory: kind == NodeKind::Directory, inode: inode.0, links }
    }

    pub(super) fn text(&self) -> String {
        let shown = |path| format!("{}{}", Printable(path), if self.directory { "/" } else { "" });
        match (self.change, &self.from) {
            (_, Some(from)) => format!("R {} -> {}", shown(from), shown(&self.path)),
            ("added", _) => format!("+ {}", shown(&self.path)),
            ("removed", _) => format!("- {}", shown(&self.path)),
            _ => format!("M {}", shown(&self.path)),
        }
    }
}

#[boxed(?Send)]
pub(super) async fn diff(arguments: &DiffArguments) -> Result<(), ControlError> {
    let location = Location::local(arguments.directory.typed())?;
    let differences = Site::with(arguments.options.load()?, None, async |site| {
        let path = location.read(&site.client, Reading::Directory).await?;
        let directory = Directory::open(&site.client, path).await?;
        let (old, new) = (directory.snapshot(&arguments.old).await?, directory.snapshot(&arguments.new).await?);
        let (old, new) = (directory.at(old.id), directory.at(new.id));
        let hold = SessionHold::take(&[&old, &new], "part of a running comparison").await?;
        let differences = cairn_transfer::diff(&old, &new).await;
        hold.release().await;
        Ok(differences?)
    })
    .await
    .map_err(|error| ControlError::failed(format!("cannot compare the snapshots of {location}"), error))?;
    let views = Vec::from_iter(differences.into_iter().map(DifferenceView::of));
    output::write_list(&views, arguments.options.json, DifferenceView::text);
    Ok(())
}

#[boxed(?Send)]
pub(super) async fn clone(arguments: &CloneArguments) -> Result<(), ControlError> {
    let CloneArguments { directory, name, destination, id, to, path, options } = arguments;
    let to = Location::local(destination.as_ref().or(to.as_ref()).expect("the parser requires a destination").typed())?;
    let from = directory.as_ref().map(|path| Location::local(path.typed())).transpose()?;
    let view = Site::with(options.load()?, None, async |site| {
        let whole = if let (Some(from), Some(name)) = (&from, name) {
            let path = from.read(&site.client, Reading::Directory).await?;
            let directory = Directory::open(&site.client, path).await?;
            directory.at(directory.snapshot(name).await?.id)
        } else {
            site.tree_by_id(SnapshotId(id.expect("the parser requires an ID if there is no name"))).await?
        };
        let source = whole.subtree(path).await?;
        to.read(&site.client, Reading::Destination).await?;
        let copy = async |to: &Directory| {
            with_progress(async |progress| cairn_transfer::clone(&source, to, progress).await).await
        };
        Ok(CopyView::new(name.clone(), site.fill(&to, copy).await?, None, Some(site.place(&to))))
    })
    .await
    .map_err(|error| {
        let source = from.as_ref().map_or_else(|| "the snapshot".to_owned(), Location::to_string);
        ControlError::failed(format!("cannot clone {source} to {to}"), error)
    })?;
    view.show(Done::Cloned, options.json);
    Ok(())
}

#[boxed(?Send)]
pub(super) async fn roll_back(arguments: &RollbackArguments) -> Result<(), ControlError> {
    let location = Location::local(arguments.directory.typed())?;
    let view = Site::with(arguments.options.load()?, None, async |site| {
        let path = location.read(&site.client, Reading::Directory).await?;
        let directory = Directory::open(&site.client, path).await?;
        let (id, admin) = (directory.snapshot(&arguments.name).await?.id, site.admin());
        let (preserved, amount) =
            with_progress(async |progress| cairn_transfer::roll_back(&directory, id, admin, progress).await).await?;
        let mut view = CopyView::new(Some(arguments.name.clone()), amount, None, Some(site.place(&location)));
        view.preserved = Some(preserved);
        Ok(view)
    })
    .await
    .map_err(|error| ControlError::failed(format!("cannot roll back {location}"), error))?;
    view.show(Done::RolledBack, arguments.options.json);
    Ok(())
}
