//! Tests of the admin client, and the fake servers that the tests of the commands share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin::cluster_report::{Report, assess};
use cairn_net::transport::fake::{FakeTransport, Fault, message, outcome};
use cairn_proto::ids::{ClusterId, MetadataNodeId, TableEpoch};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, ClusterStatus};
use cairn_proto::protocol::status_report::{Details, MissingPart};
use cairn_proto::protocol::write_reserve::ReserveStatus;
use cairn_proto::protocol::{Service, ServiceError};
use cairn_proto::typed;
use tokio::time::Instant;

use super::client::{AdminClient, BUSY_TIMEOUT, ELECTION_TIMEOUT, STATUS_TIMEOUT};
use crate::error::ControlError;

/// Returns the status of an empty cluster.
pub(crate) fn empty_status() -> ClusterStatus {
    ClusterStatus {
        cluster: ClusterId(7),
        leader: MetadataNodeId(3),
        term: 5,
        applied_index: 9,
        metadata: Vec::new(),
        chunk: Vec::new(),
        table: TableEpoch(1),
        replicas: 3,
        moving_partitions: 0,
        under_replicated_blocks: 0,
        sessions: Vec::new(),
        write_reserve: ReserveStatus::default(),
        feature_level: 10,
    }
}

/// Returns a leader's response to a request for the status.
pub(crate) fn status_reply() -> AdminReply {
    AdminReply::Status(Box::new(empty_status()))
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Returns a client that knows this number of metadata servers.
pub(crate) fn client_of(servers: u16, transport: Arc<FakeTransport>) -> AdminClient {
    AdminClient::new(transport, Vec::from_iter((1..=servers).map(address)).into())
}

/// Returns a client of three servers with scripted responses. A server that is not in the script never responds.
fn client(script: Vec<(u16, Result<AdminReply, ServiceError>)>) -> AdminClient {
    let servers = FakeTransport::new(move |server, call| {
        assert_eq!(call.service, Service::Admin);
        let _: AdminRequest = message(&call);
        let reply = script.iter().find(|(port, _)| address(*port) == server).map(|(_, reply)| reply.clone());
        async move {
            let Some(reply) = reply else { return std::future::pending().await };
            outcome(server, reply)
        }
    });
    client_of(3, servers)
}

#[tokio::test(start_paused = true)]
async fn a_silent_server_does_not_hold_the_answer_up() {
    let follower = Err(ServiceError::NotLeader { leader: Some(address(3)) });
    let client = client(vec![(2, follower), (3, Ok(status_reply()))]);
    let response = tokio::time::timeout(Duration::from_secs(5), client.status(Duration::from_secs(60))).await;
    let (from, found) = response.expect("server 1 is silent, server 3 answered").unwrap();
    assert_eq!((from, found.term), (address(3), 5));
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_every_server_is_named() {
    let client = client(vec![(2, Err(ServiceError::NotLeader { leader: None }))]);
    let error = client.status(Duration::from_millis(50)).await.unwrap_err().to_string();
    for part in ["127.0.0.1:1: no response", "127.0.0.1:2: is running, but", "127.0.0.1:3: no response", "majority"] {
        assert!(error.contains(part), "{part} is missing in: {error}");
    }
}

/// The first server never responds, and the second rejects requests until it is elected. If `flaps` is set, the second
/// server responds to status requests even before its election.
#[tokio::test(start_paused = true)]
async fn a_command_waits_for_a_short_election() {
    for flaps in [false, true] {
        for (election, succeeds) in [(ELECTION_TIMEOUT / 2, true), (ELECTION_TIMEOUT * 2, false)] {
            let elected = Instant::now() + election;
            let servers = FakeTransport::answering(move |_, request: AdminRequest| match request {
                AdminRequest::Status if Instant::now() >= elected || flaps => Ok(status_reply()),
                _ if Instant::now() >= elected => Ok(AdminReply::Done),
                _ => Err(ServiceError::NotLeader { leader: None }),
            });
            servers.set_fault(address(1), Fault::Hangs);
            let response = client_of(2, servers).request("a test", &typed!(AdminRequest::RequireKeyRecords)).await;
            assert_eq!(response.is_ok(), succeeds, "{election:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_waits_for_a_busy_leader() {
    for (delay, succeeds) in [(STATUS_TIMEOUT * 3, true), (BUSY_TIMEOUT + STATUS_TIMEOUT, false)] {
        let leader = FakeTransport::answering_later(move |_, request: AdminRequest| async move {
            tokio::time::sleep(delay).await;
            Ok(if request == AdminRequest::Status { status_reply() } else { AdminReply::Done })
        });
        let response = client_of(1, leader).request("a test", &typed!(AdminRequest::RequireKeyRecords)).await;
        assert_eq!(response.is_ok(), succeeds, "{delay:?}");
    }
}

/// Server 1 is silent, and server 2 knows the leader. One detail takes the leader all the time that it is given.
#[tokio::test(start_paused = true)]
async fn the_status_is_one_request_that_outlasts_a_detail_that_hangs() {
    for leader in [address(3), address(4)] {
        let servers = FakeTransport::answering_later(move |server, request: AdminRequest| async move {
            let AdminRequest::Report { part_timeout_ms } = request else { panic!("{request:?}") };
            if server != leader {
                return Err(ServiceError::NotLeader { leader: Some(leader) });
            }
            tokio::time::sleep(Duration::from_millis(u64::from(part_timeout_ms) + 100)).await;
            let missing = vec![MissingPart { name: "losses".into(), reason: "late".into() }];
            Ok(AdminReply::Report(Box::new(empty_status()), Box::new(Details { missing, ..Details::default() })))
        });
        servers.set_fault(address(1), Fault::Hangs);
        let (status, details) = client_of(3, servers).status_with_details(STATUS_TIMEOUT).await.unwrap();
        let report = Report::of(&status, &details);
        assert!(report.losses.is_none() && assess(&report).has("status-incomplete"));
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_majority_of_another_protocol_ends_a_command_at_once() {
    let servers = FakeTransport::answering_later(|_, _: AdminRequest| async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(status_reply())
    });
    let client = client_of(3, servers.clone());
    servers.set_fault(address(1), Fault::OtherProtocol);
    client.status(STATUS_TIMEOUT).await.unwrap();
    servers.set_fault(address(2), Fault::OtherProtocol);
    servers.set_fault(address(3), Fault::Hangs);
    let begun = Instant::now();
    let error = client.follow("wait", &typed!(AdminRequest::Status)).await.unwrap_err().to_string();
    assert!(error.contains("incompatible releases") && !error.contains('\n'), "{error}");
    assert_eq!(begun.elapsed().as_secs(), 0);
}

#[tokio::test]
async fn a_refused_change_says_who_refused() {
    let refused = Err(ServiceError::Forbidden { reason: "role mount".to_owned() });
    let error = client(vec![(1, refused)]).allocate(address(1)).await.unwrap_err();
    assert!(matches!(error, ControlError::Refused { address: a, .. } if a == address(1)));
}
