//! Reports the schedules that are overdue and the directories that receive snapshots, for the status and the metrics.

use std::cmp::Reverse;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshot_health::{DirectoryHealth, MAX_LISTED, MAX_PATH_BYTES, SnapshotHealth};

use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::ancestry;
use crate::namespace::snapshots::{catalog, received};
use crate::storage::{ReadView, StorageError};

/// Returns the state of all directories, without their paths. Like the rest of the status, it needs no quorum.
pub(crate) async fn summary(context: &Context, leader: &Leader) -> Result<SnapshotHealth, ServiceError> {
    let (view, now) = (context.group.view(), context.group.clock().now());
    let (all, mut received) =
        read_state(move || Ok((catalog::schedules(&*view)?, received::all(&*view, now)?))).await?;
    let overdue = all.iter().filter_map(|(id, schedule)| leader.schedules.overdue(*id, schedule, now.seconds));
    let mut schedules = Vec::from_iter(overdue);
    schedules.sort_by_key(|schedule| Reverse(schedule.overdue_s));
    let (overdue_schedules, receiving_directories) = (schedules.len() as u64, received.len() as u64);
    let overdue_transfers = received.iter().filter(|directory| directory.is_overdue()).count() as u64;
    schedules.truncate(MAX_LISTED);
    received.truncate(MAX_LISTED);
    Ok(SnapshotHealth { overdue_schedules, receiving_directories, overdue_transfers, schedules, received })
}

/// Returns the [`summary`] with paths.
pub(crate) async fn report(context: &Context, leader: &Leader) -> Result<SnapshotHealth, ServiceError> {
    let (mut health, view) = (summary(context, leader).await?, context.group.view());
    read_state(move || {
        for schedule in &mut health.schedules {
            schedule.path = path_of(&*view, schedule.directory)?;
        }
        for received in &mut health.received {
            received.path = path_of(&*view, received.directory)?;
        }
        Ok(health)
    })
    .await
}

/// Returns the state of one directory.
pub(crate) async fn report_on(
    context: &Context,
    leader: &Arc<Leader>,
    directory: InodeId,
) -> Result<DirectoryHealth, ServiceError> {
    let (view, leader) = (context.fresh_view().await?, leader.clone());
    let now = context.group.clock().now();
    read_state(move || {
        let schedule = catalog::schedule_of(&*view, directory)?;
        let mut schedule = schedule.and_then(|schedule| leader.schedules.overdue(directory, &schedule, now.seconds));
        let mut received = received::of(&*view, directory, now)?;
        for path in schedule.iter_mut().map(|one| &mut one.path).chain(received.iter_mut().map(|one| &mut one.path)) {
            *path = path_of(&*view, directory)?;
        }
        Ok(DirectoryHealth { schedule, received })
    })
    .await
}

fn path_of(view: &dyn ReadView, directory: InodeId) -> Result<Option<Vec<u8>>, StorageError> {
    let path = ancestry::path_of(view, directory)?.filter(|path| path.len() <= MAX_PATH_BYTES);
    Ok(path.map(|path| if path.is_empty() { b"/".to_vec() } else { path }))
}
