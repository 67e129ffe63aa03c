//! `cairnctl snapshot …`: creates, lists, deletes, schedules and copies snapshots of directories.

mod copies;
mod interval;
mod requests;
mod view;

use std::path::{Path, PathBuf};

use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::{SnapshotId, SnapshotUuid};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::snapshots::{
    Schedule, SnapshotRequest, SnapshotStatus, SnapshotsOf, check_name, name_for_time,
};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};

use self::requests::Leader;
pub(crate) use self::requests::count;
use self::view::{DirectoryView, SnapshotView, schedule_text};
use crate::admin::path_bytes;
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// `cairnctl snapshot …`
#[derive(Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Create a read-only snapshot of a directory and everything below it.
    ///
    /// Clients first store the changes that they have buffered. If a client does not respond, the command waits about
    /// 10 seconds, and the snapshot lacks that client's buffered changes. The snapshot appears as `DIR/.snapshots/NAME`.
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
    /// The cluster reclaims the space in the background.
    #[command(after_help = examples(&[
        ("Delete a snapshot by its name", "cairnctl snapshot delete /home before-upgrade"),
        ("Delete a snapshot of a directory that has been removed", "cairnctl snapshot delete --id 4711"),
    ]))]
    Delete(DeleteArguments),
    /// Create and delete the snapshots of a directory automatically.
    ///
    /// The schedule replaces any earlier schedule of the directory, and needs at least one retention rule. It deletes
    /// every scheduled snapshot that no rule keeps, but never a manual one. No snapshot is created while the directory
    /// is unchanged.
    #[command(after_help = examples(&[
        (
            "Create a snapshot every 10 minutes, and keep fewer of them as they age",
            "cairnctl snapshot schedule /home --every 10m --keep-last 12 --hourly 24 --daily 30",
        ),
        ("Remove the schedule, and keep its snapshots", "cairnctl snapshot schedule /home --off"),
    ]))]
    Schedule(ScheduleArguments),
    #[command(flatten)]
    Copy(copies::CopyCommand),
}

/// `cairnctl snapshot create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path from the root of the Cairn file system.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The name of the snapshot [default: the time in UTC, such as 2027-01-04_120000]
    #[arg(value_parser = parse_name)]
    name: Option<String>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// `cairnctl snapshot list`
#[derive(Args)]
pub(crate) struct ListArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path from the root of the Cairn file system [default: all directories]
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// `cairnctl snapshot delete`
#[derive(Args)]
pub(crate) struct DeleteArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path from the root of the Cairn file system. Required unless `--id` is given.
    #[arg(value_name = "DIR", required_unless_present = "id")]
    directory: Option<PathBuf>,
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

/// `cairnctl snapshot schedule`
#[derive(Args)]
pub(crate) struct ScheduleArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path from the root of the Cairn file system.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The time between two snapshots, as a number followed by s, m, h, d or w. Required unless `--off` is given.
    #[arg(long, value_name = "INTERVAL", value_parser = interval::parse, required_unless_present = "off")]
    every: Option<u64>,
    /// Remove the schedule. Its snapshots remain.
    #[arg(long, conflicts_with_all = ["every", "keep_last", "hourly", "daily", "weekly", "monthly"])]
    off: bool,
    /// Keep the N newest snapshots.
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Retention rules")]
    keep_last: u32,
    /// Keep the newest snapshot of each of the last N hours that have one.
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Retention rules")]
    hourly: u32,
    /// Keep the newest snapshot of each of the last N days that have one. Days begin at midnight UTC.
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Retention rules")]
    daily: u32,
    /// Keep the newest snapshot of each of the last N weeks that have one. Weeks begin on Monday.
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Retention rules")]
    weekly: u32,
    /// Keep the newest snapshot of each of the last N months that have one.
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Retention rules")]
    monthly: u32,
}

/// Runs a `snapshot` command.
pub(crate) async fn run(command: &SnapshotCommand) -> Result<(), ControlError> {
    match command {
        SnapshotCommand::Create(arguments) => create(arguments).await,
        SnapshotCommand::List(arguments) => list(arguments).await,
        SnapshotCommand::Delete(arguments) => delete(arguments).await,
        SnapshotCommand::Schedule(arguments) => schedule(arguments).await,
        SnapshotCommand::Copy(command) => copies::run(command).await,
    }
}

async fn create(CreateArguments { target, directory, name, json }: &CreateArguments) -> Result<(), ControlError> {
    let (client, what) = (target.client()?, "create a snapshot");
    let name = name.clone().unwrap_or_else(|| name_for_time(SystemClock.wall()));
    let request = typed!(SnapshotRequest::Create { path: path_bytes(directory), name, uuid: SnapshotUuid::random() });
    let view = SnapshotView::of(Leader::find(&client).await?.request(what, &request).await?);
    output::show_as(&view, *json, format!("created {} of {}", view.title(), path_text(directory)));
    Ok(())
}

async fn list(ListArguments { target, directory, json }: &ListArguments) -> Result<(), ControlError> {
    let client = target.client()?;
    let mut leader = Leader::find(&client).await?;
    let mut found = match directory {
        Some(directory) => vec![leader.snapshots(SnapshotsOf::Path(path_bytes(directory))).await?],
        None => leader.all().await?,
    };
    found.sort_by(|(a, _), (b, _)| (a.path.is_none(), &a.path).cmp(&(b.path.is_none(), &b.path)));
    let views: Vec<_> = found.into_iter().map(DirectoryView::of).collect();
    if views.is_empty() && !json {
        output::line("there are no snapshots and no schedules");
    }
    output::write_list(&views, *json, DirectoryView::text);
    Ok(())
}

async fn delete(arguments: &DeleteArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let mut leader = Leader::find(&client).await?;
    let snapshot = select(&mut leader, arguments).await?;
    leader.request("delete the snapshot", &typed!(SnapshotRequest::Delete(snapshot.id))).await?;
    let view = SnapshotView::of(snapshot);
    let text = format!("deleted {}; the cluster reclaims its space in the background", view.title());
    output::show_as(&view, arguments.json, text);
    Ok(())
}

/// Looks up the snapshot to delete. The leader would also acknowledge the deletion of a snapshot that does not exist.
async fn select(leader: &mut Leader<'_>, arguments: &DeleteArguments) -> Result<SnapshotStatus, ControlError> {
    let (found, wanted) = if let (Some(directory), Some(name)) = (&arguments.directory, &arguments.name) {
        let (_, snapshots) = leader.snapshots(SnapshotsOf::Path(path_bytes(directory))).await?;
        let found = snapshots.into_iter().find(|snapshot| snapshot.name == *name);
        (found, format!("{name:?} of {}", path_text(directory)))
    } else {
        let id = SnapshotId(arguments.id.expect("the parser requires an ID if there is no name"));
        let mut snapshots = leader.all().await?.into_iter().flat_map(|(_, snapshots)| snapshots);
        (snapshots.find(|snapshot| snapshot.id == id), format!("with the ID {id}"))
    };
    found.ok_or(ControlError::NoSnapshot { wanted })
}

async fn schedule(arguments: &ScheduleArguments) -> Result<(), ControlError> {
    let ScheduleArguments { ref target, ref directory, every, keep_last, hourly, daily, weekly, monthly, .. } =
        *arguments;
    let schedule = every.map(|every_s| Schedule { every_s, keep_last, hourly, daily, weekly, monthly });
    schedule.iter().try_for_each(Schedule::check).map_err(|reason| ControlError::BadSchedule { reason })?;
    let (client, request) =
        (target.client()?, typed!(SnapshotRequest::SetSchedule { path: path_bytes(directory), schedule }));
    Leader::find(&client).await?.request("change the snapshot schedule", &request).await?;
    output::line(match schedule {
        Some(schedule) => format!("scheduled snapshots of {} {}", path_text(directory), schedule_text(&schedule)),
        None => format!("{} has no schedule now; its snapshots remain until you delete them", path_text(directory)),
    });
    Ok(())
}

fn parse_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

fn path_text(path: &Path) -> String {
    Printable(&path.to_string_lossy()).to_string()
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
        for line in [
            "create",
            "create /a b/c",
            "create /a ..",
            "delete",
            "delete /a",
            "delete /a --id 1",
            "delete /a b --id 1",
            "schedule /a",
            "schedule /a --daily 1",
            "schedule /a --every 10 --daily 1",
            "schedule /a --off --every 1h",
            "schedule /a --off --keep-last 1",
        ] {
            assert!(!parses(line), "{line}");
        }
    }
}
