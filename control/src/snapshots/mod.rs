//! `cairnctl snapshot …`: creates, lists, deletes, holds, schedules and copies snapshots of directories.

mod backup_health;
pub(crate) mod connection;
pub(crate) mod copies;
mod holds;
pub(crate) mod interval;
pub(crate) mod requests;
mod schedule;
mod session;
mod view;

use std::collections::BTreeMap;

use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::snapshots::{check_new_name, name_for_time};
use cairn_runtime::boxed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};

use self::connection::{Connection, Selection, Wanted, path_text};
pub(crate) use self::requests::count;
use self::view::{DirectoryView, SnapshotView};
use crate::confirmation::Consent;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading};

/// `cairnctl snapshot …`
#[derive(Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Create a read-only snapshot of a directory and everything below it.
    ///
    /// Clients first store the changes that they have buffered. If a client does not respond, the command waits until
    /// its leases expire, by default after 45 seconds, and the snapshot lacks that client's buffered changes. The snapshot
    /// appears as `DIR/.snapshots/NAME`. If a real entry named `.snapshots` would hide the first snapshot, the command asks.
    #[command(after_help = examples(&[
        ("Create a snapshot that is named after the current time", "cairnctl snapshot create /home"),
        ("Create a snapshot with a name", "cairnctl snapshot create /home before-upgrade"),
    ]))]
    Create(CreateArguments),
    /// List snapshots and schedules, and show how much the snapshots retain.
    #[command(after_help = examples(&[
        ("List the snapshots of all directories, including removed directories", "cairnctl snapshot list"),
        ("List the snapshots of one directory", "cairnctl snapshot list /home"),
    ]))]
    List(ListArguments),
    /// Delete a snapshot.
    ///
    /// The cluster reclaims the space in the background. A snapshot that has a hold cannot be deleted.
    #[command(after_help = examples(&[
        ("Delete a snapshot by its name", "cairnctl snapshot delete /home before-upgrade"),
        ("Delete a snapshot of a directory that has been removed", "cairnctl snapshot delete --id 4711"),
    ]))]
    Delete(DeleteArguments),
    /// Keep a snapshot from being deleted, until the hold is released.
    ///
    /// The hold belongs to the certificate that runs the command. A schedule skips held snapshots.
    #[command(after_help = examples(&[
        ("Keep a snapshot for an audit", "cairnctl snapshot hold /home 2027-01-04_120000 --tag audit"),
    ]))]
    Hold(holds::HoldArguments),
    /// List the holds on snapshots.
    ///
    /// A client sees only its own holds.
    #[command(after_help = examples(&[
        ("List all holds", "cairnctl snapshot holds"),
        ("List the holds on the snapshots of one directory", "cairnctl snapshot holds /home"),
    ]))]
    Holds(ListArguments),
    /// Release the holds that match all arguments.
    ///
    /// A client can release only its own holds. Without the hold of a transfer, a schedule may delete the snapshot on
    /// which the next transfer would be based.
    #[command(after_help = examples(&[
        ("Release one hold", "cairnctl snapshot release /home 2027-01-04_120000 --tag audit"),
        ("Release all holds of a machine that is gone", "cairnctl snapshot release --holder vault-mount"),
    ]))]
    Release(holds::ReleaseArguments),
    /// Create and delete the snapshots of a directory automatically.
    ///
    /// An omitted option keeps its value, and 0 removes a retention rule. The schedule needs at least one rule. It
    /// deletes every scheduled snapshot that no rule keeps, but never a manual or a held one. No snapshot is created
    /// while the directory is unchanged. If the new rules delete snapshots or keep them for less time, the command asks.
    #[command(after_help = examples(&[
        (
            "Create a snapshot every 10 minutes, and keep fewer of them as they age",
            "cairnctl snapshot schedule /home --every 10m --keep-last 12 --hourly 24 --daily 30",
        ),
        ("Remove the schedule, and keep its snapshots", "cairnctl snapshot schedule /home --off"),
    ]))]
    Schedule(schedule::ScheduleArguments),
    /// Report a problem if a directory stops receiving snapshots.
    ///
    /// Run this on the receiving cluster. `cairnctl status` and the alerts then report the directory if no transfer
    /// into it has succeeded within the given time. A transfer that finds the directory up to date counts too. Without
    /// this command, a directory that has received snapshots regularly and has no schedule is reported after 36 hours.
    #[command(after_help = examples(&[
        ("Expect a transfer every night", "cairnctl snapshot expect /home --within 26h"),
        ("Expect no further transfers", "cairnctl snapshot expect /home --off"),
    ]))]
    Expect(backup_health::ExpectArguments),
    #[command(flatten)]
    Copy(copies::CopyCommand),
}

/// `cairnctl snapshot create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    selection: Selection,
    /// The directory, given as a path on a mount or from the cluster's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// The name of the snapshot [default: the time in UTC, such as 2027-01-04_120000]
    #[arg(value_parser = parse_name)]
    name: Option<String>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    consent: Consent,
}

/// `cairnctl snapshot list` and `holds`
#[derive(Args)]
pub(crate) struct ListArguments {
    #[command(flatten)]
    selection: Selection,
    /// The directory, given as a path on a mount or from the cluster's root [default: all directories]
    #[arg(value_name = "DIR")]
    directory: Option<ClusterPath>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// `cairnctl snapshot delete`
#[derive(Args)]
pub(crate) struct DeleteArguments {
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
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs a `snapshot` command.
pub(crate) async fn run(command: &SnapshotCommand) -> Result<(), ControlError> {
    match command {
        SnapshotCommand::Create(arguments) => create(arguments).await,
        SnapshotCommand::List(arguments) => list(arguments).await,
        SnapshotCommand::Delete(arguments) => delete(arguments).await,
        SnapshotCommand::Hold(arguments) => holds::hold(arguments).await,
        SnapshotCommand::Holds(arguments) => holds::list(arguments).await,
        SnapshotCommand::Release(arguments) => holds::release(arguments).await,
        SnapshotCommand::Schedule(arguments) => schedule::run(arguments).await,
        SnapshotCommand::Expect(arguments) => backup_health::expect(arguments).await,
        SnapshotCommand::Copy(command) => copies::run(command).await,
    }
}

#[boxed(?Send)]
async fn create(arguments: &CreateArguments) -> Result<(), ControlError> {
    let CreateArguments { selection, directory, name, json, consent } = arguments;
    let name = name.clone().unwrap_or_else(|| name_for_time(SystemClock.wall()));
    let create = async |connection: &mut Connection<'_>| {
        let directory = directory.resolve(connection.scope(), Reading::Directory).await?;
        connection.check_visible(&directory, consent).await?;
        Ok((SnapshotView::of(connection.create(&directory, name).await?), directory))
    };
    let (view, directory) = selection.with(create).await?;
    output::show_as(&view, *json, format!("created {} of {}", view.title(), path_text(&directory)));
    Ok(())
}

#[boxed(?Send)]
async fn list(arguments: &ListArguments) -> Result<(), ControlError> {
    let ListArguments { selection, directory, json } = arguments;
    let find = async |connection: &mut Connection<'_>| {
        let directory = match directory {
            Some(path) => Some(path.resolve(connection.scope(), Reading::Directory).await?),
            None => None,
        };
        let (mut views, mut holds) = (connection.directories(directory.as_deref()).await?, BTreeMap::new());
        let only = views.first().filter(|_| directory.is_some()).map(|only| InodeId(only.inode));
        for hold in connection.holds(only).await? {
            *holds.entry(hold.id.snapshot.0).or_insert(0) += 1;
        }
        for snapshot in views.iter_mut().flat_map(|view| &mut view.snapshots) {
            snapshot.holds = holds.get(&snapshot.id).copied().unwrap_or(0);
        }
        views.sort_by(|a, b| (a.path.is_none(), &a.path).cmp(&(b.path.is_none(), &b.path)));
        let mut listed = Vec::new();
        for view in views {
            let health = match connection {
                Connection::Administrator(leader) => backup_health::of(leader, InodeId(view.inode)).await?,
                Connection::Client(_) => Default::default(),
            };
            listed.push(backup_health::WithHealth { view, health });
        }
        Ok(listed)
    };
    let views = selection.with(find).await?;
    if views.is_empty() && !json {
        output::line("there are no snapshots and no schedules");
    }
    output::write_list(&views, *json, |listed| listed.text(DirectoryView::text));
    Ok(())
}

#[boxed(?Send)]
async fn delete(arguments: &DeleteArguments) -> Result<(), ControlError> {
    let DeleteArguments { selection, directory, name, id, json } = arguments;
    let wanted = Wanted::of(directory.as_ref(), name.as_deref(), *id).expect("the parser requires a snapshot");
    let delete = async |connection: &mut Connection<'_>| {
        // The leader would also acknowledge the deletion of a snapshot that does not exist.
        let (_, view) = connection.find(&wanted).await?;
        connection.delete(SnapshotId(view.id)).await.map(|()| view)
    };
    let view = selection.with(delete).await?;
    let text = format!("deleted {}; the cluster reclaims its space in the background", view.title());
    output::show_as(&view, *json, text);
    Ok(())
}

fn parse_name(text: &str) -> Result<String, String> {
    check_new_name(text, SnapshotUuid::random()).map(|()| text.to_owned())
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    fn parses(line: &str) -> bool {
        let command = SnapshotCommand::augment_subcommands(Command::new("snapshot").no_binary_name(true));
        command.try_get_matches_from(line.split(' ')).is_ok()
    }

    #[test]
    fn incomplete_and_contradictory_arguments_are_rejected() {
        for line in ["create /a", "list", "delete /a b", "delete --id 1", "schedule /a --off", "schedule /a --every 1h"]
        {
            assert!(parses(line), "{line}");
        }
        for line in
            ["hold /a b", "hold --id 1 --tag c", "holds", "release /a b", "release --id 1", "release --holder k"]
        {
            assert!(parses(line), "{line}");
        }
        for line in [
            "hold /a",
            "hold /a b --tag=",
            "release",
            "release --tag c",
            "release /a --holder k",
            "create /a receiving-start",
            "create",
            "create /a b/c",
            "create /a ..",
            "delete",
            "delete /a",
            "delete /a --id 1",
            "delete /a b --id 1",
            "schedule /a --every 10 --daily 1",
            "schedule /a --off --every 1h",
            "schedule /a --off --keep-last 1",
        ] {
            assert!(!parses(line), "{line}");
        }
    }
}
