//! `cairnctl snapshot schedule`.

use cairn_admin::snapshot_retention;
use cairn_proto::protocol::snapshots::{Schedule, SnapshotRequest, SnapshotsOf};
use cairn_proto::typed;
use cairn_runtime::boxed;
use clap::Args;

use super::connection::{Connection, path_text};
use super::interval;
use super::requests::Leader;
use super::view::schedule_text;
use crate::admin::path_bytes;
use crate::confirmation::Consent;
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::Target;

const CHANGE_SCHEDULE: &str = "change the snapshot schedule";

/// `cairnctl snapshot schedule`
#[derive(Args)]
pub(crate) struct ScheduleArguments {
    #[command(flatten)]
    target: Target,
    /// The directory, given as a path on a mount or from the cluster's root.
    #[arg(value_name = "DIR")]
    directory: ClusterPath,
    /// The time between two snapshots, such as 10m or "2 days". A new schedule needs it [default: unchanged]
    #[arg(long, value_name = "INTERVAL", value_parser = interval::parse)]
    every: Option<u64>,
    /// Remove the schedule. Its snapshots remain.
    #[arg(long, conflicts_with_all = ["every", "keep_last", "hourly", "daily", "weekly", "monthly"])]
    off: bool,
    /// Show how many snapshots the new rules would delete, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    /// Keep the N newest snapshots [default: unchanged]
    #[arg(long, value_name = "N", help_heading = "Retention rules")]
    keep_last: Option<u32>,
    /// Keep the newest snapshot of each of the last N hours that have one [default: unchanged]
    #[arg(long, value_name = "N", help_heading = "Retention rules")]
    hourly: Option<u32>,
    /// Keep the newest snapshot of each of the last N days that have one. Days begin at midnight UTC
    /// [default: unchanged]
    #[arg(long, value_name = "N", help_heading = "Retention rules")]
    daily: Option<u32>,
    /// Keep the newest snapshot of each of the last N weeks that have one. Weeks begin on Monday [default: unchanged]
    #[arg(long, value_name = "N", help_heading = "Retention rules")]
    weekly: Option<u32>,
    /// Keep the newest snapshot of each of the last N months that have one [default: unchanged]
    #[arg(long, value_name = "N", help_heading = "Retention rules")]
    monthly: Option<u32>,
}

impl ScheduleArguments {
    /// Returns the present schedule with the given options applied.
    fn applied_to(&self, present: Option<Schedule>) -> Result<Schedule, String> {
        let every_s = self.every.or(present.map(|present| present.every_s));
        let every_s = every_s.ok_or("the directory has no schedule yet; give its interval with --every")?;
        let old = present.unwrap_or(Schedule { every_s, keep_last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0 });
        let new = Schedule {
            every_s,
            keep_last: self.keep_last.unwrap_or(old.keep_last),
            hourly: self.hourly.unwrap_or(old.hourly),
            daily: self.daily.unwrap_or(old.daily),
            weekly: self.weekly.unwrap_or(old.weekly),
            monthly: self.monthly.unwrap_or(old.monthly),
        };
        new.check().map(|()| new)
    }
}

#[boxed(?Send)]
pub(super) async fn run(arguments: &ScheduleArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let directory = &arguments.directory.resolve(Scope::Administrator(&client), Reading::Directory).await?;
    let (mut leader, shown) = (Leader::find(&client).await?, path_text(directory));
    let request = typed!(SnapshotRequest::List(SnapshotsOf::Path(path_bytes(directory))));
    let (found, snapshots) = leader.request(CHANGE_SCHEDULE, &request).await?;
    let schedule = (!arguments.off).then(|| arguments.applied_to(found.schedule));
    let schedule = schedule.transpose().map_err(|reason| ControlError::BadSchedule { reason })?;
    let mut doomed = schedule.map(|new| snapshot_retention::expired(&new, &snapshots)).unwrap_or_default();
    let mut connection = Connection::Administrator(Leader::find(&client).await?);
    if !doomed.is_empty() {
        let holds = connection.holds(Some(found.directory)).await?;
        doomed.retain(|id| holds.iter().all(|hold| hold.id.snapshot != *id));
    }
    if let Some(old) = found.schedule.filter(|old| Some(*old) != schedule) {
        output::remark(format!("cairnctl: the present schedule is {}", schedule_text(&old)));
    }
    let loss = output::quantity(doomed.len() as u64, "scheduled snapshot", "scheduled snapshots");
    if arguments.dry_run {
        output::line(format!("this would delete {loss} of {shown}"));
        return Ok(());
    }
    match (found.schedule, schedule) {
        (Some(old), Some(new)) if shortens(&old, &new) => arguments
            .consent
            .require(format!("the new rules keep snapshots for less time, and delete {loss} at once"))?,
        (None, _) if !doomed.is_empty() => arguments.consent.require(format!("the new rules delete {loss}"))?,
        (None, Some(_)) => connection.check_visible(directory, &arguments.consent).await?,
        _ => {}
    }
    let request = typed!(SnapshotRequest::SetSchedule { path: path_bytes(directory), schedule });
    leader.request(CHANGE_SCHEDULE, &request).await?;
    output::line(match schedule {
        Some(schedule) => format!("scheduled snapshots of {shown} {}", schedule_text(&schedule)),
        None => format!("{shown} has no schedule now; its snapshots remain until you delete them"),
    });
    Ok(())
}

/// Returns whether a rule keeps fewer snapshots, or reaches less far back because they follow each other sooner.
fn shortens(old: &Schedule, new: &Schedule) -> bool {
    const DAY_S: u64 = 86_400;
    let rules = |it: &Schedule| {
        [(it.keep_last, 0), (it.hourly, 3600), (it.daily, DAY_S), (it.weekly, 7 * DAY_S), (it.monthly, 30 * DAY_S)]
            .map(|(count, period_s)| (count, it.every_s.max(period_s).saturating_mul(count.into())))
    };
    rules(old).into_iter().zip(rules(new)).any(|(old, new)| new.0 < old.0 || new.1 < old.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_count_or_a_shorter_reach_shortens_the_retention() {
        let old = Schedule { every_s: 600, keep_last: 12, hourly: 24, daily: 0, weekly: 0, monthly: 0 };
        for (new, is_shorter) in [
            (old, false),
            (Schedule { daily: 1, every_s: 601, ..old }, false),
            (Schedule { every_s: 300, keep_last: 24, ..old }, false),
            (Schedule { every_s: 300, keep_last: 23, ..old }, true),
            (Schedule { every_s: 86_400, keep_last: 11, ..old }, true),
            (Schedule { hourly: 0, daily: 30, ..old }, true),
        ] {
            assert_eq!(shortens(&old, &new), is_shorter, "{new:?}");
        }
        let hourly = |every_s| Schedule { every_s, keep_last: 0, ..old };
        assert_eq!([3600, 3601].map(|every_s| shortens(&hourly(every_s), &hourly(60))), [false, true]);
    }
}
