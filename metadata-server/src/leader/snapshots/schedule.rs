//! The worker that creates scheduled snapshots and deletes the expired ones. It recalls no lease, because a client that
//! is briefly unreachable would delay the snapshot or lose that lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshots::{Schedule, name_for_time};

use super::{creation, retention};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, NewSnapshot};
use crate::namespace::snapshots::catalog;

/// Examines each scheduled directory once in each of its intervals.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// The schedule of each directory, and the interval in which it was last carried out.
    examined: BTreeMap<InodeId, (Schedule, i64)>,
}

impl Worker for Scheduler {
    const NAME: &'static str = "snapshot-schedule";
    const TASK: &'static str = "create and expire scheduled snapshots";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, .. }: &Term) -> Result<Next, Failure> {
        let schedules = BTreeMap::from_iter(catalog::schedules(&*context.group.view()).map_err(broken)?);
        self.examined.retain(|directory, _| schedules.contains_key(directory));
        let mut outcome = Ok(Next::Idle);
        for (directory, schedule) in schedules {
            let now = context.group.clock().now();
            let due = (schedule, interval_of(&schedule, now));
            if self.examined.get(&directory) == Some(&due) {
                continue;
            }
            // Old snapshots expire even if no new one can be created, and one directory must not hold up the others.
            let created = create_if_changed(context, directory, &schedule, now).await;
            match created.and(expire(context, directory, &schedule).await) {
                Ok(()) => drop(self.examined.insert(directory, due)),
                Err(error) => outcome = Err(Failure::new(format!("directory {directory}: {error}"))),
            }
        }
        outcome
    }
}

/// Returns the number of the schedule's interval that contains a time.
fn interval_of(schedule: &Schedule, time: Timestamp) -> i64 {
    time.seconds.div_euclid(i64::try_from(schedule.every_s).unwrap_or(i64::MAX))
}

async fn create_if_changed(
    context: &Arc<Context>,
    directory: InodeId,
    schedule: &Schedule,
    now: Timestamp,
) -> Result<(), ServiceError> {
    let (shared, schedule, name) = (context.clone(), *schedule, name_for_time(now));
    let new = read_state(move || {
        let view = shared.group.view();
        let snapshots = catalog::snapshots_of(&*view, directory)?;
        let is_due = match snapshots.iter().rfind(|snapshot| snapshot.is_scheduled) {
            _ if snapshots.iter().any(|snapshot| snapshot.name == name) => false,
            // A previous leader may have created the snapshot of this interval.
            Some(last) if interval_of(&schedule, last.created) == interval_of(&schedule, now) => false,
            Some(last) => catalog::has_changed_since(&*view, directory, last.id)?,
            None => true,
        };
        Ok(is_due.then(|| NewSnapshot {
            directory,
            name,
            uuid: SnapshotUuid::random(),
            is_scheduled: true,
            manager: None,
        }))
    });
    if let Some(new) = new.await? {
        creation::create(context, new).await?;
    }
    Ok(())
}

async fn expire(context: &Arc<Context>, directory: InodeId, schedule: &Schedule) -> Result<(), ServiceError> {
    let shared = context.clone();
    let snapshots = read_state(move || catalog::snapshots_of(&*shared.group.view(), directory)).await?;
    for snapshot in retention::expired(schedule, &snapshots) {
        // An administrator may change or remove the schedule while many snapshots are being deleted.
        if catalog::schedule_of(&*context.group.view(), directory).map_err(broken)? != Some(*schedule) {
            break;
        }
        context.propose(Action::DeleteSnapshot { snapshot }).await?;
    }
    Ok(())
}
