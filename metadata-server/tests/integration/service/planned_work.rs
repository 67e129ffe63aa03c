//! The maintenance of servers, in paused time.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::maintenance::MAX_MAINTENANCE_S;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::typed;
use tokio::time::sleep;

use super::chunk_control::patient;
use super::maintenance::start;
use super::support::{Client, Cluster};

const SECOND: Duration = Duration::from_secs(1);

async fn start_group(members: u64) -> (Cluster, Client) {
    let mut timings = patient();
    (timings.chunk_timeout, timings.chunk_lost) = (SECOND * 3, SECOND * 10);
    let cluster = Cluster::start_paused(members, timings).await;
    let admin = cluster.client(Role::Admin, "admin");
    (cluster, admin)
}

/// Returns the objections.
async fn begin(admin: &Client, server: &str, for_s: u64) -> Vec<String> {
    admin.report(typed!(AdminRequest::BeginMaintenance { servers: vec![server.to_owned()], for_s })).await
}

/// Returns whether the leader still waits for the chunk server `c0`.
async fn is_awaited(admin: &Client) -> bool {
    let absent = admin.details().await.repair.unwrap().absent;
    absent.iter().any(|server| server.name == "c0" && server.wait_s > 0)
}

#[tokio::test(start_paused = true)]
async fn the_repair_waits_under_every_leader_until_the_maintenance_ends() {
    let (cluster, admin) = start_group(3).await;
    let servers = start(&cluster, 4, 1, 0).await;
    sleep(SECOND * 5).await;
    assert_eq!(begin(&admin, "c0", 20).await, [""; 0]);
    let table = admin.report(typed!(AdminRequest::Status)).await.table;
    servers[0].0.is_down.store(true, SeqCst);
    sleep(SECOND * 15).await;
    assert_eq!(begin(&admin, "c0", 40).await, [""; 0], "an extension");
    let node = cluster.members[(cluster.leader().await + 1) % 3].node;
    admin.admin(AdminRequest::LeadMetadata { node }).await.unwrap();
    sleep(SECOND * 30).await;
    assert!(is_awaited(&admin).await && admin.report(typed!(AdminRequest::Status)).await.table == table);
    sleep(SECOND * 15).await;
    assert!(!is_awaited(&admin).await && admin.report(typed!(AdminRequest::Status)).await.table > table);
    assert_eq!(admin.report(typed!(AdminRequest::Maintenance)).await, []);
}

#[tokio::test(start_paused = true)]
async fn another_failure_ends_the_wait_if_enough_servers_can_take_over() {
    for (count, is_overridden) in [(4, false), (5, true)] {
        let (cluster, admin) = start_group(1).await;
        let servers = start(&cluster, count, 1, 0).await;
        sleep(SECOND * 5).await;
        assert_eq!(begin(&admin, "c0", 3600).await, [""; 0]);
        servers[..2].iter().for_each(|(server, _)| server.is_down.store(true, SeqCst));
        sleep(SECOND * 6).await;
        assert_eq!(admin.report(typed!(AdminRequest::Maintenance)).await[0].is_overridden, is_overridden);
        assert!(is_awaited(&admin).await, "the usual wait remains");
        sleep(SECOND * 10).await;
        assert_eq!(is_awaited(&admin).await, !is_overridden);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_down_is_refused_while_writes_block() {
    let (cluster, admin) = start_group(1).await;
    let servers = start(&cluster, 3, 1, 0).await;
    sleep(SECOND * 5).await;
    servers[..2].iter().for_each(|(server, _)| server.is_down.store(true, SeqCst));
    sleep(SECOND * 5).await;
    let objections = begin(&admin, "c1", 3600).await;
    assert!(objections.concat().contains("c1 is already down"), "{objections:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failure_after_the_usual_wait_starts_the_repair_at_once() {
    let (cluster, admin) = start_group(1).await;
    let servers = start(&cluster, 5, 1, 0).await;
    sleep(SECOND * 5).await;
    assert_eq!(begin(&admin, "c0", 3600).await, [""; 0]);
    servers[0].0.is_down.store(true, SeqCst);
    sleep(SECOND * 15).await;
    assert!(is_awaited(&admin).await);
    let table = admin.report(typed!(AdminRequest::Status)).await.table;
    servers[1].0.is_down.store(true, SeqCst);
    sleep(SECOND * 6).await;
    assert!(!is_awaited(&admin).await && admin.report(typed!(AdminRequest::Status)).await.table > table);
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_simultaneous_requests_succeeds() {
    let (cluster, admin) = start_group(3).await;
    let _servers = start(&cluster, 3, 1, 0).await;
    let leader = cluster.leader().await;
    let follower = |offset: usize| cluster.members[(leader + offset) % 3].name.as_str();
    for (one, other) in [("c0", "c1"), (follower(1), follower(2))] {
        let (first, second) = tokio::join!(begin(&admin, one, 3600), begin(&admin, other, 3600));
        assert_ne!(first.is_empty(), second.is_empty(), "{first:?} {second:?}");
        let (accepted, refused) = if first.is_empty() { (one, other) } else { (other, one) };
        assert!([first, second].concat().last().unwrap().contains(accepted));
        admin.report(typed!(AdminRequest::EndMaintenance { servers: vec![accepted.to_owned()] })).await;
        assert_eq!(begin(&admin, refused, 3600).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_in_maintenance_does_not_lead() {
    let (cluster, admin) = start_group(3).await;
    let _servers = start(&cluster, 3, 1, 0).await;
    let former = cluster.members[cluster.leader().await].clone();
    assert_eq!(begin(&admin, &former.name, MAX_MAINTENANCE_S).await, [""; 0]);
    sleep(SECOND * 5).await;
    assert_ne!(admin.report(typed!(AdminRequest::Status)).await.leader, former.node);
    let begin = |name: &str, for_s| AdminRequest::BeginMaintenance { servers: vec![name.to_owned()], for_s };
    let lead = AdminRequest::LeadMetadata { node: former.node };
    for wrong in [lead, begin("c0", 0), begin("c0", MAX_MAINTENANCE_S + 1), begin("c9", 1)] {
        let reply = admin.admin(wrong).await;
        assert!(matches!(reply, Err(ServiceError::Invalid { .. })), "{reply:?}");
    }
}
