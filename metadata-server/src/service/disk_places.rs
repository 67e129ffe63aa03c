//! Asks the running chunk servers where their disks are.

use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::plan::DiskPlace;
use cairn_proto::typed;
use futures::future::join_all;

use crate::leader::context::Context;
use crate::leader::leadership::Leader;

/// The time that a chunk server has to respond.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the places of the disks whose servers respond.
pub(super) async fn list(context: &Context, leader: &Leader) -> Vec<DiskPlace> {
    let (now, servers) = (context.clock.monotonic(), leader.chunk_servers.servers());
    let up = servers.iter().filter(|server| server.silence(now) <= context.options.timings.chunk_timeout);
    let (pace, message) = (leader.chunk_servers.pace(), &typed!(ChunkRequest::DiskPlaces));
    let answers = join_all(up.map(|server| async move {
        pace.await_turn(server.record.node).await;
        let mut places = ask(&*context.transport, server.record.address, TIMEOUT, message).await.unwrap_or_default();
        places.retain(|place| server.record.disks.iter().any(|(own, _, _)| *own == place.disk));
        places
    }));
    answers.await.concat()
}
