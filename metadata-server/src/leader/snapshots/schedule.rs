//! The worker that creates scheduled snapshots and deletes the expired ones. It recalls no lease, because a client that
//! is briefly unreachable would delay the snapshot or lose that lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshots::{Schedule, name_for_time};

use super::progress::interval_of;
use super::{creation, retention};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, NewSnapshot};
use crate::namespace::holds;
use crate::namespace::snapshots::activity::ChangeSearch;
use crate::namespace::snapshots::catalog;

/// The number of records after which the search for changes in one directory lets the other directories have their turn.
const READS_PER_STEP: usize = 16_384;
/// The pace while a search is unfinished.
const SEARCH_PACE: Next = Next::Throttled { factor: 4, min: Duration::from_millis(10) };

/// Examines each scheduled directory once in each of its intervals.
pub(crate) struct Scheduler {
    /// For each directory, the search for changes since its last scheduled snapshot.
    searches: BTreeMap<InodeId, ChangeSearch>,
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
        let (mut next, mut failure) = (Next::Idle, None);
        for (directory, schedule) in schedules {
            let now = context.group.clock().now();
            if !leader.schedules.is_due(directory, now.seconds) {
                continue;
            }
            // Old snapshots expire even if no new one can be created, and one directory must not hold up the others.
            let created = self.create_if_changed(context, directory, schedule, now).await;
            let expired = expire(context, directory, &schedule).await;
            match created.and_then(|need| expired.map(|()| need)) {
                Ok(Need::Nothing | Need::Snapshot) => leader.schedules.carried_out(directory, now.seconds),
                Ok(Need::Search) => {
                    leader.schedules.searching(directory);
                    next = SEARCH_PACE;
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
        // The first directories may be due again, and a pause could make them miss that interval.
        if matches!(next, Next::Idle) && context.group.clock().now().seconds != began {
            next = Next::After(Duration::ZERO);
        }
        failure.map_or(Ok(next), Err)
    }
}

impl Scheduler {
    /// Creates the worker. From now on, a schedule that it does not carry out becomes overdue.
    pub(crate) fn new(Term { context, leader }: &Term) -> Self {
        leader.schedules.follow(&BTreeMap::new(), context.group.clock().now().seconds);
        Self { searches: BTreeMap::new() }
    }

    async fn create_if_changed(
        &mut self,
        context: &Arc<Context>,
        directory: InodeId,
        schedule: Schedule,
        now: Timestamp,
    ) -> Result<Need, ServiceError> {
        let (shared, mut search) = (context.clone(), self.searches.remove(&directory));
        let (need, search) = read_state(move || {
            let (view, name) = (shared.group.view(), name_for_time(now));
            let snapshots = catalog::snapshots_of(&*view, directory)?;
            let has_changed = match snapshots.iter().rfind(|snapshot| snapshot.is_scheduled) {
                // A previous leader may have created the snapshot of this interval.
                Some(last) if interval_of(&schedule, last.created.seconds) == interval_of(&schedule, now.seconds) => {
                    Some(false)
                }
                Some(last) => {
                    search = search.filter(|search| search.snapshot() == last.id);
                    search.get_or_insert_with(|| ChangeSearch::since(last.id)).step(&*view, READS_PER_STEP)?
                }
                None => Some(true),
            };
            let need = match has_changed {
                Some(true) if snapshots.iter().any(|snapshot| snapshot.name == name) => Need::OtherName,
                Some(true) => Need::Snapshot,
                Some(false) => Need::Nothing,
                None => Need::Search,
            };
            Ok((need, search))
        })
        .await?;
        self.searches.extend(search.map(|search| (directory, search)));
        if need == Need::Snapshot {
            let (name, uuid) = (name_for_time(now), SnapshotUuid::random());
            creation::create(context, NewSnapshot { directory, name, uuid, is_scheduled: true, manager: None }).await?;
        }
        Ok(need)
    }
}

async fn expire(context: &Arc<Context>, directory: InodeId, schedule: &Schedule) -> Result<(), ServiceError> {
    let shared = context.clone();
    let snapshots = read_state(move || catalog::snapshots_of(&*shared.group.view(), directory)).await?;
    for snapshot in retention::expired(schedule, &snapshots) {
        // An administrator may change or remove the schedule while many snapshots are being deleted.
        if catalog::schedule_of(&*context.group.view(), directory).map_err(broken)? != Some(*schedule) {
            break;
        }
        if !holds::is_held(&*context.group.view(), snapshot).map_err(broken)? {
            context.propose(Action::DeleteSnapshot { snapshot }).await?;
        }
    }
    Ok(())
}
