//! Supports the clients and servers of version 0.1.0, which use the protocol `cairn/1`.

mod commits;

use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk_control::ChunkControlReply;
use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::protocol::{Role, ServiceError, WireVersion};

use crate::errors::{forbidden, invalid, unavailable};
use crate::leader::cluster::members;
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::service::heartbeats::Instructions;
pub(in crate::service) use commits::{commit_reply, translate_commit};

/// Builds the response to a client's `PartitionTable` request. This response cannot describe directory pools.
pub(in crate::service) fn client_table_reply(table: Option<PartitionTable>) -> Result<MetadataReply, ServiceError> {
    if table.as_ref().is_some_and(|table| !table.folder_pools.is_empty()) {
        return Err(forbidden(
            "some directories have their own replication factor, which this client does not support; update it",
        ));
    }
    Ok(MetadataReply::Table(table))
}

/// Builds the response to a chunk server's `PartitionTable` request. The encoding of this response omits the directory
/// pools.
pub(in crate::service) fn chunk_table_reply(table: Option<PartitionTable>) -> ChunkControlReply {
    ChunkControlReply::Table(table)
}

/// Builds the response to a `Heartbeat`.
pub(in crate::service) fn heartbeat_reply(Instructions { table, tasks, register }: Instructions) -> ChunkControlReply {
    ChunkControlReply::Heard { table, tasks, register }
}

/// Checks that no process runs version 0.1.0, because that version cannot find blocks in a directory pool. Once a
/// directory pool exists, the leader rejects clients of version 0.1.0.
pub(in crate::service) async fn check_absent(context: &Context, leader: &Leader) -> Result<(), ServiceError> {
    if !context.partition_table()?.folder_pools.is_empty() {
        return Ok(());
    }
    for member in members::list(context, leader).await? {
        let name = member.name;
        match member.program {
            Some(program) if program.wire == WireVersion::V1.to_string() => {
                return Err(invalid(format!(
                    "{name} runs release {}, which does not support per-directory replication factors; update it",
                    program.release
                )));
            }
            None if member.role == Role::Mount => {
                return Err(unavailable(format!(
                    "the client {name} has not reported that it supports per-directory replication factors; update \
                     it if it runs release 0.1.0, evict its session if it no longer runs, or otherwise try again"
                )));
            }
            _ => {}
        }
    }
    Ok(())
}
