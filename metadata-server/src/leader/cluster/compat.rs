//! Asks other servers about their programs. A server of the first release does not support these requests, and that
//! identifies its program.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_net::compat::if_supported;
use cairn_net::transport::{Transport, ask};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::programs::{DataRoom, Program};
use cairn_proto::typed;

use crate::namespace::feature_level::FIRST_FEATURE_LEVEL;

/// Returns the program and the disk space of a metadata server, or `None` if it does not respond.
pub(super) async fn metadata_program(
    transport: &dyn Transport,
    server: SocketAddr,
    timeout: Duration,
) -> Option<(Program, Option<DataRoom>)> {
    let described = if_supported(ask(transport, server, timeout, &typed!(AdminRequest::Describe)).await).ok()?;
    Some(described.unwrap_or_else(|| (Program::first_release(Some(FIRST_FEATURE_LEVEL)), None)))
}

/// Returns the program of a chunk server, or `None` if it does not respond.
pub(super) async fn chunk_program(transport: &dyn Transport, server: SocketAddr, timeout: Duration) -> Option<Program> {
    let described = if_supported(ask(transport, server, timeout, &typed!(ChunkRequest::Describe)).await).ok()?;
    Some(described.unwrap_or_else(|| Program::first_release(None)))
}

/// Returns the newest feature level that a metadata server supports, or `None` if it does not respond.
pub(super) async fn newest_level(transport: &dyn Transport, server: SocketAddr, timeout: Duration) -> Option<u32> {
    let abilities = if_supported(ask(transport, server, timeout, &typed!(AdminRequest::Abilities)).await).ok()?;
    Some(abilities.map_or(FIRST_FEATURE_LEVEL, |abilities| abilities.feature_level))
}
