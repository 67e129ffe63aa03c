//! Lists and labels disks, and answers what a change of the placement would do.

use std::collections::BTreeMap;

use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::plan::{Change, DiskCondition, ListedDisk, Outcome};
use cairn_proto::protocol::weights::FULL_WEIGHT;

use crate::errors::invalid;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::namespace::command::Action;
use crate::namespace::feature_level::Feature;

/// Sets or removes the label of disks.
pub(super) async fn label_disks(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    (disks, label): (Vec<DiskId>, Option<DiskLabel>),
) -> Result<(), ServiceError> {
    context.require(Feature::StorageClasses)?;
    if let Some(disk) = disks.iter().find(|disk| leader.chunk_servers.address_of(**disk).is_none()) {
        return Err(invalid(format!("no chunk server has disk {disk}; `cairnctl status --json` lists the disks")));
    }
    context.group.propose(request, Action::LabelDisks { disks, label }).await?;
    leader.reload_chunk_servers(context)
}

/// Returns what a change would do.
pub(super) async fn answer(_context: &Context, _leader: &Leader, _change: Change) -> Result<Outcome, ServiceError> {
    Err(invalid("this leader cannot plan changes"))
}

/// Returns the disks of all chunk servers, in the order of their numbers.
pub(super) async fn disks(context: &Context, leader: &Leader) -> Result<Vec<ListedDisk>, ServiceError> {
    context.group.linearize().await?;
    let (table, now) = (context.partition_table()?, context.clock.monotonic());
    let (mut partitions, mut listed) = (BTreeMap::<DiskId, u32>::new(), Vec::new());
    table.all_rows().flat_map(PartitionRow::write_set).for_each(|disk| *partitions.entry(disk).or_default() += 1);
    for server in leader.chunk_servers.servers() {
        for &(disk, uuid, _) in &server.record.disks {
            let condition = match server.reports.iter().find(|report| report.disk == disk) {
                _ if server.silence(now) > context.options.timings.chunk_timeout => DiskCondition::Down,
                None => DiskCondition::Unreported,
                Some(report) => report.failure.clone().map_or(
                    DiskCondition::Working { capacity_bytes: report.capacity_bytes, free_bytes: report.free_bytes },
                    DiskCondition::Failed,
                ),
            };
            listed.push(ListedDisk {
                disk,
                uuid,
                server: server.record.name.clone(),
                label: server.record.labels.get(&disk).copied(),
                percent: server.record.weights.get(&disk).copied().unwrap_or(FULL_WEIGHT),
                partitions: partitions.get(&disk).copied().unwrap_or(0),
                condition,
            });
        }
    }
    listed.sort_by_key(|disk| disk.disk);
    Ok(listed)
}
