//! Lists and labels disks, and answers what a change of the placement would do.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::plan::{Change, DiskCondition, ListedDisk, Outcome};
use cairn_proto::protocol::weights::FULL_WEIGHT;

use super::{access_report, folder_replicas};
use crate::errors::invalid;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::planner;
use crate::leader::replication::drain;
use crate::namespace::command::Action;

/// Sets or removes the label of disks.
pub(super) async fn label_disks(
    context: &Context,
    leader: &Leader,
    request: RequestId,
    (disks, label): (Vec<DiskId>, Option<DiskLabel>),
) -> Result<(), ServiceError> {
    planner::carry_out(context, leader, request, vec![label_action(leader, disks, label)?]).await
}

fn label_action(leader: &Leader, disks: Vec<DiskId>, label: Option<DiskLabel>) -> Result<Action, ServiceError> {
    if let Some(disk) = disks.iter().find(|disk| leader.chunk_servers.address_of(**disk).is_none()) {
        return Err(invalid(format!("no chunk server has disk {disk}; `cairnctl disk list` shows the disks")));
    }
    Ok(Action::LabelDisks { disks, label })
}

/// Returns what a change would do.
pub(super) async fn answer(context: &Context, leader: &Arc<Leader>, change: Change) -> Result<Outcome, ServiceError> {
    let actions = match change {
        Change::Label(disks, label) => vec![label_action(leader, disks, label)?],
        Change::Weight(of, percent) => drain::weight_actions(context, leader, of, percent).await?,
        Change::Class(path, class) => {
            let directory = access_report::resolve_directory(context, leader, &path).await?;
            vec![folder_replicas::class_action(context, leader, directory, class).await?]
        }
    };
    planner::plan(context, leader, actions).await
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
