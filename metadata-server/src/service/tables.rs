//! Sends the partition table, or its changes, to clients and chunk servers. Thousands of them request the same response
//! at once, so each response is encoded only once.

use cairn_net::transport::Answer;
use cairn_proto::ids::{DiskId, TableEpoch};
use cairn_proto::partition_table::{DiskLocation, LOCATION_CAPACITY, PartitionTable};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk_control::ChunkControlReply;
use cairn_proto::protocol::metadata::MetadataReply;

use crate::errors::unavailable;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::leader::replication::table_answers::AnswerKey;

/// Returns the current partition table, or None if the caller already has it.
pub(super) fn newer(context: &Context, known: TableEpoch) -> Result<Option<PartitionTable>, ServiceError> {
    let table = context.partition_table()?;
    Ok((table.epoch > known).then(|| (*table).clone()))
}

/// Returns the locations of the disks that own no partition. A chunk server needs them, because repair also reads from
/// these disks. The result has as many as fit into one message with the table and with `more` further numbers.
pub(super) fn spare_disks(
    leader: &Leader,
    table: &PartitionTable,
    more: usize,
) -> impl Iterator<Item = (DiskId, DiskLocation)> + use<> {
    let free = table.capacity_for_owners(table.disks.len()).saturating_sub(more) / LOCATION_CAPACITY;
    let mut others = leader.chunk_servers.locations();
    others.retain(|disk, _| !table.disks.contains_key(disk));
    others.into_iter().take(free)
}

/// The form in which a process wants a newer table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The changes if the leader remembers them, or else the whole table.
    Changes,
    Whole,
}

/// Responds to a client of the current wire version.
pub(super) async fn for_client(
    context: &Context,
    leader: &Leader,
    known: TableEpoch,
    form: Form,
) -> Result<Answer, ServiceError> {
    let table = context.partition_table()?;
    if table.epoch <= known {
        return Answer::message(&MetadataReply::Table(None));
    }
    let key = AnswerKey { table: table.epoch, ..AnswerKey::default() };
    let changes = || context.table.changes(known, &table).map(|changes| MetadataReply::TableChanges(Box::new(changes)));
    let answer = leader.table_answers.get(key, (form == Form::Changes).then_some(known), changes, || {
        match table.allows_compression {
            true => MetadataReply::TableWithCompression(Box::new((*table).clone().into())),
            false => MetadataReply::WholeTable(Box::new((*table).clone().into())),
        }
    })?;
    match leader.table_answers.in_turn(answer).await {
        Some(answer) => Ok(answer),
        None if known == TableEpoch(0) => Err(unavailable("the leader is sending the partition table to many others")),
        // The client asks again after its next keep-alive.
        None => Answer::message(&MetadataReply::Table(None)),
    }
}

/// Responds to a chunk server of the current wire version.
pub(super) async fn for_chunk_server(
    context: &Context,
    leader: &Leader,
    known: TableEpoch,
    form: Form,
) -> Result<Answer, ServiceError> {
    let table = context.partition_table()?;
    if table.epoch <= known {
        return Answer::message(&ChunkControlReply::Table(None));
    }
    let (servers, max_age) = (Some(leader.chunk_servers.version()), leader.chunk_servers.pace().finishing_interval());
    let key = AnswerKey { table: table.epoch, servers, now: context.clock.monotonic(), max_age };
    let changes = || {
        let mut changes = context.table.changes(known, &table)?;
        changes.disks.extend(spare_disks(leader, &table, changes.rows.len()));
        Some(ChunkControlReply::TableChanges(Box::new(changes)))
    };
    let answer = leader.table_answers.get(key, (form == Form::Changes).then_some(known), changes, || {
        let mut whole = (*table).clone();
        whole.disks.extend(spare_disks(leader, &table, 0));
        match table.allows_compression {
            true => ChunkControlReply::TableWithCompression(Box::new(whole.into())),
            false => ChunkControlReply::WholeTable(Box::new(whole.into())),
        }
    })?;
    // The server asks again after its next heartbeat.
    leader.table_answers.in_turn(answer).await.map_or_else(|| Answer::message(&ChunkControlReply::Table(None)), Ok)
}
