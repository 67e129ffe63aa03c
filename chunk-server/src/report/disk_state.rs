//! Describes one disk to the leader. A disk that hangs delays no report for long.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::DiskId;
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk_control::{DiskReport, RegisteredDisk};
use cairn_runtime::telemetry::metric_names;

use crate::block_store::{DiskStore, QueueError, StoreReport};
use crate::disk_set::DiskSlot;

/// How long a disk that is being opened or has stalled is omitted from heartbeats. During that time, the disk keeps its
/// partitions and gets no new partitions. Afterwards the disk counts as failed, and its replicas are recreated
/// elsewhere, like the replicas of an unresponsive server.
const FAILED_AFTER: Duration = Duration::from_secs(600);
/// A disk that still reports its free space is omitted once other work has made no progress for this long. Garbage
/// collection then stops waiting for it.
const OMITTED_AFTER: Duration = Duration::from_secs(30);

/// Describes a disk for a registration.
pub(super) async fn introduce(slot: &DiskSlot) -> RegisteredDisk {
    let report = match slot.store() {
        Some(store) => store.inspect(DiskStore::report).await.ok(),
        None => None,
    };
    RegisteredDisk {
        uuid: slot.uuid,
        capacity_bytes: report.map_or(slot.capacity_bytes, |report| report.capacity_bytes),
    }
}

/// Describes a disk for a heartbeat, and updates its metrics. Returns `None` while the disk is being opened.
pub(super) async fn report(
    disk: DiskId,
    slot: &DiskSlot,
    table: Arc<PartitionTable>,
) -> Result<Option<DiskReport>, QueueError> {
    if slot.is_back_soon(FAILED_AFTER) {
        return Ok(None);
    }
    let report = match slot.store() {
        Some(store) => of_open_disk(disk, slot, store.queues().without_progress(), store, table).await?,
        None => slot.report_as_failed(),
    };
    let label = slot.uuid.to_string();
    metrics::gauge!(metric_names::CHUNK_BLOCKS, "disk" => label.clone()).set(report.blocks as f64);
    let has_failed = f64::from(u8::from(report.failure.is_some()));
    metrics::gauge!(metric_names::CHUNK_DISK_FAILED, "disk" => label.clone()).set(has_failed);
    metrics::gauge!(metric_names::CHUNK_DISK_FREE_BYTES, "disk" => label.clone()).set(report.free_bytes as f64);
    metrics::gauge!(metric_names::CHUNK_DISK_CAPACITY_BYTES, "disk" => label).set(report.capacity_bytes as f64);
    Ok(Some(DiskReport {
        disk,
        capacity_bytes: report.capacity_bytes,
        free_bytes: report.free_bytes,
        reserve_bytes: report.reserve_bytes,
        room_bytes: report.room_bytes,
        file_system: report.file_system,
        blocks: report.blocks,
        damaged_blocks: report.damaged_blocks,
        failure: report.failure,
    }))
}

async fn of_open_disk(
    disk: DiskId,
    slot: &DiskSlot,
    without_progress: Duration,
    store: Arc<DiskStore>,
    table: Arc<PartitionTable>,
) -> Result<StoreReport, QueueError> {
    let measured = match without_progress < OMITTED_AFTER {
        true => store.clone().inspect(move |store| measure(disk, store, &table)).await,
        false => Err(QueueError::Stalled),
    };
    match measured {
        Err(error) if without_progress >= FAILED_AFTER || store.failure().is_some() => {
            let failure = Some(store.failure().map_or_else(|| error.to_string(), str::to_owned));
            Ok(StoreReport { failure, ..slot.report_as_failed() })
        }
        other => other,
    }
}

/// Blocks on statfs and on the index.
fn measure(disk: DiskId, store: &DiskStore, table: &PartitionTable) -> StoreReport {
    let (mut report, usage, label) = (store.report(), store.usage(), store.uuid().to_string());
    metrics::gauge!(metric_names::CHUNK_SAVED_BYTES, "disk" => label.clone()).set(store.saved_bytes() as f64);
    metrics::gauge!(metric_names::CHUNK_LIVE_BYTES, "disk" => label.clone()).set(usage.live_bytes as f64);
    metrics::gauge!(metric_names::CHUNK_DEAD_BYTES, "disk" => label).set(usage.dead_bytes as f64);
    if report.damaged_blocks > 0 {
        // Damaged replicas do not count if their partition has moved to other disks.
        report.damaged_blocks = store.damaged_blocks(|block| table.rows.is_empty() || table.owns(disk, block));
    }
    report
}

#[cfg(test)]
mod tests {
    use cairn_net::membership::table_cache::TableCache;
    use cairn_proto::ids::DiskUuid;

    use super::*;
    use crate::block_store::StoreOptions;
    use crate::block_store::in_memory::{FaultyDisk, ForgetfulIndex};
    use crate::block_store::index::Index;
    use crate::disk_set::DiskSet;

    #[tokio::test(start_paused = true)]
    async fn a_disk_without_progress_is_reported_then_omitted_and_then_failed() {
        let (uuid, second) = (DiskUuid(1), Duration::from_secs(1));
        let index = Index::open_on(ForgetfulIndex::default().open(), uuid).unwrap();
        let store =
            Arc::new(DiskStore::open_on(FaultyDisk::default().open(), index, uuid, StoreOptions::default()).unwrap());
        let (disks, table) = (DiskSet::of_stores(vec![store.clone()]), TableCache::default().current());
        let mut has_failed = Vec::new();
        for time in [OMITTED_AFTER - second, OMITTED_AFTER, FAILED_AFTER - second, FAILED_AFTER] {
            let report = of_open_disk(DiskId(1), &disks.slots()[0], time, store.clone(), table.clone()).await;
            has_failed.push(report.ok().map(|report| report.failure.is_some()));
        }
        assert_eq!(has_failed, [Some(false), None, None, Some(true)]);
    }
}
