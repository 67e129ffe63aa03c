//! Reports the software version that each server and client runs. The leader queries the servers, while clients report
//! their version without being asked.

use std::time::Duration;

use cairn_net::transport::ask;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::protocol::programs::{DataRoom, Member, Program};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::typed;
use futures::future::join_all;

use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::leader::replication::chunk_server_registry::Server;
use crate::leader::replication::pace::Pace;
use crate::namespace::cluster;
use crate::namespace::migrate::FORMAT;
use crate::raft::MemberStatus;

/// The timeout of a request to a server. `cairnctl status` waits this long for a server that has just failed.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(750);

/// Returns the description of this server's software version.
pub(crate) fn own_program() -> Program {
    Program::own(Some(FORMAT))
}

/// Returns the capacity and free space of this server's data directory. A simulated server has no data directory.
pub(crate) async fn own_disk_space(context: &Context) -> Option<DataRoom> {
    match context.data.get() {
        Some(directory) => directory.disk_space().await,
        None => None,
    }
}

/// Returns the metadata servers, chunk servers and clients, in that order.
pub(crate) async fn list(context: &Context, leader: &Leader) -> Result<Vec<Member>, ServiceError> {
    let group = context.group.status();
    let metadata = join_all(group.members.iter().map(|member| metadata_server(context, member, &group.member.name)));
    let servers = leader.chunk_servers.servers();
    let chunk = join_all(servers.iter().map(|server| chunk_server(context, server, leader.chunk_servers.pace())));
    let (mut members, chunk) = tokio::join!(metadata, chunk);
    members.extend(chunk);
    let view = context.group.view();
    let sessions = read_state(move || cluster::sessions(&*view)).await?;
    members.extend(sessions.into_iter().map(|record| Member {
        role: Role::Mount,
        name: record.client,
        session: Some(record.session),
        program: leader.client_releases.of(record.session),
        room: None,
    }));
    Ok(members)
}

async fn metadata_server(context: &Context, member: &MemberStatus, own: &str) -> Member {
    let name = member.member.name.clone();
    let (program, room) = if name == own {
        (Some(own_program()), own_disk_space(context).await)
    } else {
        let described =
            ask(&*context.transport, member.member.address, REQUEST_TIMEOUT, &typed!(AdminRequest::Describe)).await;
        described.map_or((None, None), |(program, room)| (Some(program), room))
    };
    Member { role: Role::Metadata, name, session: None, program, room }
}

async fn chunk_server(context: &Context, server: &Server, pace: Pace) -> Member {
    let is_down = server.silence(context.clock.monotonic()) > context.options.timings.chunk_timeout;
    let program = if is_down {
        None
    } else {
        pace.await_turn(server.record.node).await;
        ask(&*context.transport, server.record.address, REQUEST_TIMEOUT, &typed!(ChunkRequest::Describe)).await.ok()
    };
    Member { role: Role::Chunk, name: server.record.name.clone(), session: None, program, room: None }
}
