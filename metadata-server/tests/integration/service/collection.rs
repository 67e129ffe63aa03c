//! Blocks that no file refers to go from every chunk server; commits count no replica that may be deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use super::chunk_control::{ChunkServer, block, commit, patient, with_three_servers};
use super::support::{Cluster, until};
use cairn_meta::service::ServiceTimings;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{Generation, InodeId};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::metadata::{AttributeChanges, MetadataReply, MetadataRequest, Mutation};
use cairn_proto::protocol::{FsError, Role, ServiceError};

fn put(servers: &[ChunkServer], block: BlockId) {
    for server in servers {
        server.replicas.blocks.lock().insert(block, Generation(1));
    }
}

fn truncate(inode: InodeId) -> Mutation {
    let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
    Mutation::SetAttributes { inode, changes }
}

/// How many servers have the block.
fn copies(servers: &[ChunkServer], block: BlockId) -> usize {
    servers.iter().filter(|server| server.replicas.blocks.lock().contains_key(&block)).count()
}

async fn until_gone(servers: &[ChunkServer], block: BlockId) {
    until("the end of the block", || async { (copies(servers, block) == 0).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocks_that_files_lose_go_from_every_server() {
    let (mut cluster, mount, servers) = with_three_servers(patient()).await;
    let (a, b) = (mount.create("a", None).await, mount.create("b", None).await);
    for number in 0..3 {
        put(&servers, block(number));
    }
    mount.mutate(commit(a, 0, block(0), vec![], 1)).await.unwrap();
    mount.mutate(commit(a, 1, block(1), vec![], 1)).await.unwrap();
    mount.mutate(commit(b, 0, block(1), vec![], 1)).await.unwrap();
    mount.mutate(truncate(a)).await.unwrap();
    until_gone(&servers, block(0)).await;
    assert_eq!(copies(&servers, block(1)), 3, "b refers to it");
    // A put from before the deletion, whose commit comes now.
    let late = mount.mutate(commit(b, 1, block(0), vec![], 1)).await;
    let Err(FsError::PutNewer(newest)) = late else { panic!("{late:?}") };
    mount.mutate(commit(b, 1, block(0), vec![], newest.0)).await.unwrap();
    let discard = MetadataRequest::Discard { session: mount.session, blocks: vec![block(2)] };
    assert_eq!(mount.client.metadata(discard).await, Ok(MetadataReply::Done));
    until_gone(&servers, block(2)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_inventory_finds_what_is_too_much_and_what_is_missing() {
    let second = Duration::from_secs(1);
    let (mut cluster, mount, servers) =
        with_three_servers(ServiceTimings { orphan_age: second, inventory_interval: second, ..patient() }).await;
    let inode = mount.create("a", None).await;
    put(&servers, block(0));
    put(&servers[..1], block(1));
    mount.mutate(commit(inode, 0, block(0), vec![], 1)).await.unwrap();
    servers[2].replicas.blocks.lock().remove(&block(0));
    until_gone(&servers, block(1)).await;
    assert_eq!(servers[2].tasks().await[0].block, block(0));
    assert_eq!(copies(&servers, block(0)), 2);
    cluster.stop().await;
}

/// A task that is repeated after the deletion could never succeed, and its sources would report the block as damaged.
#[tokio::test(flavor = "multi_thread")]
async fn the_repair_task_of_a_deleted_block_is_withdrawn() {
    let (mut cluster, mount, servers) =
        with_three_servers(ServiceTimings { repair_retry: Duration::ZERO, ..patient() }).await;
    let (a, b) = (mount.create("a", None).await, mount.create("b", None).await);
    for (inode, number) in [(a, 0), (b, 1)] {
        put(&servers[..2], block(number));
        mount.mutate(commit(inode, 0, block(number), vec![servers[2].disk], 1)).await.unwrap();
    }
    let until_tasks_are = async |expected: &[BlockId]| {
        until("the expected tasks", || async {
            let blocks: BTreeSet<BlockId> = servers[2].tasks().await.iter().map(|task| task.block).collect();
            (blocks == expected.iter().copied().collect()).then_some(())
        })
        .await;
    };
    until_tasks_are(&[block(0), block(1)]).await;
    mount.mutate(truncate(a)).await.unwrap();
    until_gone(&servers, block(0)).await;
    until_tasks_are(&[block(1)]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_metadata_servers_may_see_what_repair_waits_for_but_not_start_it() {
    let (mut cluster, _mount, _servers) = with_three_servers(patient()).await;
    let member = cluster.client(Role::Metadata, "meta1");
    assert!(member.details().await.repair.is_some());
    let refused = member.admin(AdminRequest::StartRepair { servers: Vec::new() }).await;
    assert!(matches!(refused, Err(ServiceError::Forbidden { .. })), "{refused:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_administrator_may_list_the_workers() {
    let mut cluster = Cluster::start(1, patient()).await;
    let reply = cluster.client(Role::Admin, "admin").admin(AdminRequest::Workers).await;
    let Ok(AdminReply::Workers(workers)) = reply else { panic!("{reply:?}") };
    let names: BTreeSet<&str> = workers.iter().map(|worker| worker.name.as_str()).collect();
    assert!(names.len() == workers.len() && names.contains("gc-delete"), "{workers:?}");
    let refused = cluster.client(Role::Metadata, "meta1").admin(AdminRequest::Workers).await;
    assert!(matches!(refused, Err(ServiceError::Forbidden { .. })), "{refused:?}");
    cluster.stop().await;
}

/// Who looks for a deleted block has its former owners say that they lack it.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_block_is_not_repaired() {
    let (mut cluster, mount, servers) = with_three_servers(patient()).await;
    let (a, b) = (mount.create("a", None).await, mount.create("b", None).await);
    [0, 1].into_iter().for_each(|number| put(&servers, block(number)));
    mount.mutate(commit(a, 0, block(0), vec![], 1)).await.unwrap();
    mount.mutate(commit(b, 0, block(1), vec![], 1)).await.unwrap();
    mount.mutate(truncate(a)).await.unwrap();
    until_gone(&servers, block(0)).await;
    let (mut tasks, _) = servers[0].report(vec![block(0), block(1)], vec![], 2).await;
    tasks.extend(servers[0].tasks().await);
    assert!(tasks.iter().all(|task| task.block == block(1)), "{tasks:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_space_report_omits_a_failed_disk() {
    let (mut cluster, _mount, servers) = with_three_servers(patient()).await;
    put(&servers, block(0));
    let admin = cluster.client(Role::Admin, "admin");
    let shows = async |disks: u64| {
        let space = admin.details().await.space?;
        ((space.live_bytes, space.dead_bytes) == (disks * 4096, disks)).then_some(())
    };
    until("the space of three disks", || shows(3)).await;
    *servers[0].replicas.failure.lock() = Some("it is not mounted".to_owned());
    until("the space of two disks", || shows(2)).await;
    cluster.stop().await;
}
