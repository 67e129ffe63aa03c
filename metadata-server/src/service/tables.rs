//! Sends the partition table, or its changes, to clients and chunk servers. Thousands of them request the same response
//! at once, so each response is encoded only once.

use cairn_net::transport::Answer;
use cairn_proto::ids::{DiskId, TableEpoch};
use cairn_proto::partition_table::{DiskLocation, LOCATION_CAPACITY, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk_control::ChunkControlReply;
use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::table_changes::TableUpdate;

use crate::errors::unavailable;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::replication::table_answers::AnswerKey;

/// Returns the locations of the disks that own no partition. A chunk server needs them, because repair also reads from
/// these disks. The result has as many as fit into one message with the table and with `more` further numbers.
fn spare_disks(
    leader: &Leader,
    table: &PartitionTable,
    more: usize,
) -> impl Iterator<Item = (DiskId, DiskLocation)> + use<> {
    let free = table.capacity_for_owners(table.disks.len()).saturating_sub(more) / LOCATION_CAPACITY;
    let mut others = leader.chunk_servers.locations();
    others.retain(|disk, _| !table.disks.contains_key(disk));
    others.into_iter().take(free)
}

/// Responds to a client.
pub(super) async fn for_client(context: &Context, leader: &Leader, known: TableEpoch) -> Result<Answer, ServiceError> {
    let table = context.partition_table()?;
    if table.epoch <= known {
        return Answer::message(&MetadataReply::Table(TableUpdate::Unchanged));
    }
    let key = AnswerKey { table: table.epoch, ..AnswerKey::default() };
    let changes = || {
        context
            .table
            .changes(known, &table)
            .map(|changes| MetadataReply::Table(TableUpdate::Changes(Box::new(changes))))
    };
    let answer =
        leader.table_answers.get(key, known, changes, || MetadataReply::Table(TableUpdate::Whole((*table).clone())))?;
    match leader.table_answers.in_turn(answer).await {
        Some(answer) => Ok(answer),
        None if known == TableEpoch(0) => Err(unavailable("the leader is sending the partition table to many others")),
        // The client asks again after its next keep-alive.
        None => Answer::message(&MetadataReply::Table(TableUpdate::Unchanged)),
    }
}

/// Responds to a chunk server.
pub(super) async fn for_chunk_server(
    context: &Context,
    leader: &Leader,
    known: TableEpoch,
) -> Result<Answer, ServiceError> {
    let table = context.partition_table()?;
    if table.epoch <= known {
        return Answer::message(&ChunkControlReply::Table(TableUpdate::Unchanged));
    }
    let (servers, max_age) = (Some(leader.chunk_servers.version()), leader.chunk_servers.pace().finishing_interval());
    let key = AnswerKey { table: table.epoch, servers, now: context.clock.monotonic(), max_age };
    let changes = || {
        let mut changes = context.table.changes(known, &table)?;
        changes.disks.extend(spare_disks(leader, &table, changes.rows.len()));
        Some(ChunkControlReply::Table(TableUpdate::Changes(Box::new(changes))))
    };
    let answer = leader.table_answers.get(key, known, changes, || {
        let mut whole = (*table).clone();
        whole.disks.extend(spare_disks(leader, &table, 0));
        ChunkControlReply::Table(TableUpdate::Whole(whole))
    })?;
    // The server asks again after its next heartbeat.
    leader
        .table_answers
        .in_turn(answer)
        .await
        .map_or_else(|| Answer::message(&ChunkControlReply::Table(TableUpdate::Unchanged)), Ok)
}
