//! The worker that creates scheduled snapshots and deletes the expired ones. It recalls no lease, because a client that
//! is briefly unreachable would delay the snapshot or lose that lease.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_admin::snapshot_retention;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, RequestId, SnapshotUuid};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshots::{Schedule, SnapshotStatus, name_for_time};
use futures::future::join_all;

use super::creation;
use super::progress::interval_of;
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, NewSnapshot};
use crate::namespace::holds;
use crate::namespace::snapshots::activity::ChangeSearch;
use crate::namespace::snapshots::catalog;
use crate::storage::{ReadView, StorageError};

/// The number of records after which the search for changes in one directory lets the other directories have their turn.
pub(super) const READS_PER_STEP: usize = 16_384;
/// The number of directories whose commands are proposed together, so that they share log entries.
const DIRECTORIES_AT_ONCE: usize = 64;
/// The shortest pause between two runs. The cluster's clock may stand still just before a full second.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// The pace while a search is unfinished.
const SEARCH_PACE: Next = Next::Throttled { factor: 4, min: MIN_PAUSE };

/// For each directory, the search for changes since its last scheduled snapshot.
type Searches = BTreeMap<InodeId, ChangeSearch>;

/// Examines each scheduled directory once in each of its intervals.
pub(crate) struct Scheduler {
    searches: Searches,
}

/// What a directory needs in the current interval.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    Snapshot,
    /// The search for changes is unfinished. A snapshot on suspicion could make an older, different one expire.
    Search,
    /// A manual snapshot has the name that belongs to the current second.
    OtherName,
}

impl Worker for Scheduler {
    const NAME: &'static str = "snapshot-schedule";
    const TASK: &'static str = "create and expire scheduled snapshots";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let schedules = BTreeMap::from_iter(catalog::schedules(&*context.group.view()).map_err(broken)?);
        let began = context.group.clock().now().seconds;
        leader.schedules.follow(&schedules, began);
        self.searches.retain(|directory, _| schedules.contains_key(directory));
        let due =
            Vec::from_iter(schedules.into_iter().filter(|(directory, _)| leader.schedules.is_due(*directory, began)));
        let (mut next, mut failure) = (None, None);
        for batch in due.chunks(DIRECTORIES_AT_ONCE) {
            let now = context.group.clock().now();
            let outcomes = self.carry_out(context, batch, now).await?;
            for (&(directory, _), outcome) in batch.iter().zip(outcomes) {
                match outcome {
                    Ok(Need::Nothing | Need::Snapshot) => leader.schedules.carried_out(directory, now.seconds),
                    Ok(Need::Search) => {
                        leader.schedules.searching(directory);
                        next = Some(SEARCH_PACE);
                    }
                    Ok(Need::OtherName) => {}
                    Err(error) => {
                        let cause = match error {
                            ServiceError::Invalid { reason } => reason,
                            other => other.to_string(),
                        };
                        let message = format!("directory {directory}: {cause}");
                        // The log gets each error once. The status shows it for as long as it lasts.
                        match leader.schedules.failed(directory, now.seconds, &cause) {
                            true => failure = failure.or(Some(Failure::expected(message))),
                            false => failure = Some(Failure::new(message)),
                        }
                    }
                }
            }
        }
        let next = next.unwrap_or_else(|| Next::After(pause(began, context.group.clock().now())));
        failure.map_or(Ok(next), Err)
    }
}

impl Scheduler {
    /// Creates the worker. From now on, a schedule that it does not carry out becomes overdue.
    pub(crate) fn new(Term { context, leader }: &Term) -> Self {
        leader.schedules.follow(&BTreeMap::new(), context.group.clock().now().seconds);
        Self { searches: BTreeMap::new() }
    }

    /// Returns what each directory has needed. The reads run one after another, so that long searches occupy only one
    /// thread, and the commands run concurrently.
    async fn carry_out(
        &mut self,
        context: &Context,
        batch: &[(InodeId, Schedule)],
        now: Timestamp,
    ) -> Result<Vec<Result<Need, ServiceError>>, ServiceError> {
        let (view, all, mut searches) = (context.group.view(), batch.to_vec(), std::mem::take(&mut self.searches));
        let (needs, searches) = read_state(move || {
            let needs = Vec::from_iter(all.into_iter().map(|one| examine(&*view, one, now, &mut searches)));
            Ok((needs, searches))
        })
        .await?;
        self.searches = searches;
        let creating =
            join_all(batch.iter().zip(needs).map(|(&(directory, _), need)| create(context, directory, need, now)));
        let created = creating.await;

        // Old snapshots expire even if no new one can be created.
        let (view, all) = (context.group.view(), batch.to_vec());
        let lists = read_state(move || {
            Ok(Vec::from_iter(all.into_iter().map(|(directory, _)| catalog::snapshots_of(&*view, directory))))
        })
        .await?;
        let expiring = join_all(batch.iter().zip(lists).map(|(&one, snapshots)| expire(context, one, snapshots)));
        let expired = expiring.await;
        Ok(created
            .into_iter()
            .zip(expired)
            .map(|(need, expired)| need.and_then(|need| expired.map(|()| need)))
            .collect())
    }
}

/// Returns the pause after a run that began in the second `began`. Intervals begin at full seconds, so a run begun
/// then has the most time to finish within its interval.
fn pause(began: i64, now: Timestamp) -> Duration {
    let left = Timestamp { seconds: began.saturating_add(1), nanos: 0 }.as_nanos() - now.as_nanos();
    Duration::from_nanos(u64::try_from(left).unwrap_or(0)).clamp(MIN_PAUSE, Scheduler::INTERVAL)
}

fn examine(
    view: &dyn ReadView,
    (directory, schedule): (InodeId, Schedule),
    now: Timestamp,
    searches: &mut Searches,
) -> Result<Need, StorageError> {
    let (snapshots, name) = (catalog::snapshots_of(view, directory)?, name_for_time(now));
    let has_changed = match snapshots.iter().rfind(|snapshot| snapshot.is_scheduled) {
        // A previous leader may have created the snapshot of this interval.
        Some(last) if interval_of(&schedule, last.created.seconds) == interval_of(&schedule, now.seconds) => {
            Some(false)
        }
        Some(last) => {
            let earlier = searches.remove(&directory).filter(|search| search.snapshot() == last.id);
            let mut search = earlier.unwrap_or_else(|| ChangeSearch::since(last.id));
            let found = search.step(view, READS_PER_STEP)?;
            searches.insert(directory, search);
            found
        }
        None => Some(true),
    };
    Ok(match has_changed {
        Some(true) if snapshots.iter().any(|snapshot| snapshot.name == name) => Need::OtherName,
        Some(true) => Need::Snapshot,
        Some(false) => Need::Nothing,
        None => Need::Search,
    })
}

async fn create(
    context: &Context,
    directory: InodeId,
    need: Result<Need, StorageError>,
    now: Timestamp,
) -> Result<Need, ServiceError> {
    let need = need.map_err(broken)?;
    if need == Need::Snapshot {
        let (name, uuid) = (name_for_time(now), SnapshotUuid::random());
        creation::create(
            context,
            RequestId::NONE,
            NewSnapshot { directory, name, uuid, is_scheduled: true, manager: None },
        )
        .await?;
    }
    Ok(need)
}

async fn expire(
    context: &Context,
    (directory, schedule): (InodeId, Schedule),
    snapshots: Result<Vec<SnapshotStatus>, StorageError>,
) -> Result<(), ServiceError> {
    let snapshots = snapshots.map_err(broken)?;
    for snapshot in snapshot_retention::expired(&schedule, &snapshots) {
        // An administrator may change or remove the schedule while many snapshots are being deleted.
        if catalog::schedule_of(&*context.group.view(), directory).map_err(broken)? != Some(schedule) {
            break;
        }
        if !holds::is_held(&*context.group.view(), snapshot).map_err(broken)? {
            context.propose(Action::DeleteSnapshot { snapshot }).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_at_the_next_full_second_within_its_bounds() {
        for (now_ms, expected_ms) in [(2000, 500), (7499, 500), (7501, 499), (7989, 11), (7991, 10), (8300, 10)] {
            assert_eq!(pause(7, Timestamp::from_nanos(now_ms * 1_000_000)).as_millis(), expected_ms, "at {now_ms} ms");
        }
    }
}
