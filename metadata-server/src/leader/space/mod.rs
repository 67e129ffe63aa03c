//! The one account of the cluster's space, which `statfs`, `cairnctl df` and the status all show.
//!
//! The room for new data follows from the reports of the [`disks`] and the [`Layout`] of the partitions. A [`Survey`]
//! of the blocks shows what takes the rest, and what the trash can free. Both are computed only on request, and are
//! reused for a multiple of the time that they took.

mod disks;
mod layout;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_proto::ids::CommitSequence;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::account::{Room, SpaceAccount};
use cairn_proto::protocol::block_gc::DiskSpace;
use cairn_proto::storage_class::StorageClass;
use tokio::sync::Mutex;

use self::disks::Disks;
use self::layout::Layout;
use self::survey::Survey;
use super::context::{Context, broken, read_state};
use super::leadership::Leader;
use super::replication::pool_use;
use crate::namespace::{backups, cluster};

/// A result is reused for this multiple of the time that it took, which limits the load that requests can cause.
const REUSE_FACTOR: u32 = 50;
/// The longest reuse of the room in a small cluster.
const ROOM_AGE: Duration = Duration::from_millis(250);
/// The longest reuse of a survey that is quick. An outdated one serves this much longer while the next one runs.
const SURVEY_AGE: Duration = Duration::from_secs(10);
/// How long a client and an administrator wait for a survey.
const CLIENT_WAIT: Duration = Duration::from_millis(250);
const ADMINISTRATOR_WAIT: Duration = Duration::from_millis(750);

/// The results that the leader reuses.
#[derive(Default)]
pub(crate) struct Account {
    layout: Mutex<Option<Arc<Layout>>>,
    /// The room that clients are told, with the time until which it is reused.
    room: Mutex<Option<(Duration, Room)>>,
    survey: parking_lot::Mutex<Option<Arc<Surveyed>>>,
    /// Held while a survey runs.
    surveying: Arc<Mutex<()>>,
}

struct Surveyed {
    survey: Survey,
    sequence: CommitSequence,
    ended: Duration,
    took: Duration,
}

impl Surveyed {
    fn is_current(&self, sequence: CommitSequence, now: Duration) -> bool {
        let longest = SURVEY_AGE + 4 * self.took;
        let reuse = if sequence == self.sequence { longest } else { longest.min(REUSE_FACTOR * self.took) };
        now < self.ended + reuse
    }

    fn is_usable(&self, now: Duration) -> bool {
        self.is_current(self.sequence, now.saturating_sub(SURVEY_AGE))
    }
}

/// Returns the capacity and the available bytes for `statfs`. It examines blocks only while the trash has data.
pub(crate) async fn for_clients(context: &Arc<Context>, leader: &Arc<Leader>) -> Result<(u64, u64), ServiceError> {
    let surveyed = survey_for_clients(context, leader).await?;
    let (mut known, began) = (leader.account.room.lock().await, context.clock.monotonic());
    let room = match known.take().filter(|(until, _)| began < *until) {
        Some(current) => known.insert(current),
        None => {
            let class = root_class(context, leader)?;
            let room = room(context, leader, class, surveyed.as_deref()).await?;
            let (now, longest) = (context.clock.monotonic(), ROOM_AGE + leader.chunk_servers.pace().scan_pause());
            known.insert((now + longest.min(REUSE_FACTOR * now.saturating_sub(began)), room))
        }
    };
    Ok((room.1.capacity_bytes, room.1.available_bytes))
}

/// Returns whether full disks are about to have space again, because the trash is yielding or has space to yield.
pub(crate) async fn is_returning(context: &Arc<Context>, leader: &Arc<Leader>) -> Result<bool, ServiceError> {
    let can_yield = survey_for_clients(context, leader).await?.is_some_and(|known| known.survey.expiry_frees_space());
    Ok(can_yield || leader.collection.is_urgent.load(Relaxed))
}

/// Returns the whole account.
pub(crate) async fn report(context: &Arc<Context>, leader: &Arc<Leader>) -> Result<SpaceAccount, ServiceError> {
    let backups = backups::all(&*context.fresh_view().await?).map_err(broken)?.len() as u64;
    let surveyed = survey(context, leader, ADMINISTRATOR_WAIT).await?;
    let (class, layout) = (root_class(context, leader)?, layout(context, leader).await?);
    let metadata = leader.metadata_space.status(context);
    Ok(SpaceAccount {
        class,
        room: room(context, leader, class, surveyed.as_deref()).await?,
        contents: surveyed.and_then(|known| known.survey.contents(&layout)),
        backups,
        metadata_bytes: metadata.state_bytes,
        metadata_available_bytes: metadata.available_bytes,
        is_metadata_full: metadata.is_full,
    })
}

/// Returns the space of the blocks on each disk that works, or that is silent but still owns partitions.
pub(crate) fn of_blocks(context: &Context, leader: &Leader) -> Result<Vec<DiskSpace>, ServiceError> {
    let live = leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, context.clock.monotonic());
    let table = context.partition_table()?;
    let mut disks = leader.collection.space_of_working_disks(&leader.chunk_servers.servers());
    disks.retain(|space| live.contains(&space.disk) || table.disks.contains_key(&space.disk));
    Ok(disks)
}

fn root_class(context: &Context, leader: &Leader) -> Result<StorageClass, ServiceError> {
    pool_use::root_class(&*context.group.view(), leader.cluster.replicas).map_err(broken)
}

async fn layout(context: &Context, leader: &Leader) -> Result<Arc<Layout>, ServiceError> {
    let (mut known, table) = (leader.account.layout.lock().await, context.partition_table()?);
    if let Some(layout) = known.as_ref().filter(|layout| layout.epoch == table.epoch) {
        return Ok(layout.clone());
    }
    Ok(known.insert(Arc::new(read_state(move || Ok(Layout::of(&table))).await?)).clone())
}

async fn room(
    context: &Context,
    leader: &Leader,
    class: StorageClass,
    surveyed: Option<&Surveyed>,
) -> Result<Room, ServiceError> {
    let (layout, timings) = (layout(context, leader).await?, &context.options.timings);
    // These are the pools that a client tries for a full block.
    let (default, fallback) = (leader.cluster.replicas, context.partition_table()?.fallback_pool());
    let wanted = class.write_pool(default);
    let pools = [wanted, if wanted.code().is_some() { wanted.replicated(default) } else { fallback }, fallback];
    let mut freed = surveyed.map_or_else(|| vec![0; layout.disks.len()], |known| known.survey.freed_by_expiry(&layout));
    // A disk that was full or absent may lack its share of the trash.
    let live = BTreeMap::from_iter(leader.collection.space().into_iter().map(|disk| (disk.disk, disk.live_bytes)));
    for (bytes, disk) in freed.iter_mut().zip(&layout.disks) {
        *bytes = live.get(disk).map_or(0, |live| (*live).min(*bytes));
    }
    let servers = leader.chunk_servers.servers();
    let disks = Disks::of(&servers, timings.chunk_timeout, timings.chunk_lost, context.clock.monotonic());
    let room = read_state(move || Ok(disks.room(&layout, &pools, &freed))).await?;
    Ok(match leader.metadata_space.status(context).is_full {
        true => Room { available_bytes: 0, from_trash_bytes: 0, until_full_disk_bytes: 0, ..room },
        false => room,
    })
}

async fn survey_for_clients(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
) -> Result<Option<Arc<Surveyed>>, ServiceError> {
    match leader.trash_bytes.load(Relaxed) {
        0 => Ok(None),
        _ => survey(context, leader, CLIENT_WAIT).await,
    }
}

/// Returns a recent survey, unless there is none within `wait`. The survey continues after that time.
async fn survey(
    context: &Arc<Context>,
    leader: &Arc<Leader>,
    wait: Duration,
) -> Result<Option<Arc<Surveyed>>, ServiceError> {
    let (account, now) = (&leader.account, || context.clock.monotonic());
    let sequence = cluster::commit_sequence(&*context.group.view()).map_err(broken)?;
    let usable = || account.survey.lock().clone().filter(|known| known.is_usable(now()));
    if let Some(known) = usable().filter(|known| known.is_current(sequence, now())) {
        return Ok(Some(known));
    }
    match account.surveying.clone().try_lock_owned() {
        Ok(alone) => {
            let (context, leader) = (context.clone(), leader.clone());
            cairn_runtime::task::spawn(async move {
                let (_alone, began) = (alone, context.clock.monotonic());
                let working = leader.chunk_servers.live_disks(context.options.timings.chunk_timeout, began);
                // An error in reading the state has been logged, and leaves the contents unknown.
                let Ok(survey) = Survey::take(&context, working).await else { return };
                let ended = context.clock.monotonic();
                let surveyed = Surveyed { survey, sequence, ended, took: ended.saturating_sub(began) };
                *leader.account.survey.lock() = Some(Arc::new(surveyed));
            });
        }
        // Only the request that has begun a survey waits for it, as long as the others have an earlier one.
        Err(_) if usable().is_some() => return Ok(usable()),
        Err(_) => {}
    }
    drop(tokio::time::timeout(wait, account.surveying.lock()).await);
    Ok(usable())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_survey_is_reused_for_a_multiple_of_its_time_or_while_nothing_changes() {
        // The first millisecond at which it is outdated after a change, outdated without one, and useless.
        for (took_ms, expected) in [(20, [1000, 10_080, 20_080]), (3000, [22_000, 22_000, 32_000])] {
            let (sequence, took) = (CommitSequence(1), Duration::from_millis(took_ms));
            let known = Surveyed { survey: Survey::default(), sequence, ended: Duration::ZERO, took };
            let end = |holds: &dyn Fn(Duration) -> bool| (0..).find(|ms| !holds(Duration::from_millis(*ms))).unwrap();
            let [changed, unchanged] = [2, 1].map(|now| end(&|time| known.is_current(CommitSequence(now), time)));
            assert_eq!([changed, unchanged, end(&|time| known.is_usable(time))], expected);
        }
    }
}
