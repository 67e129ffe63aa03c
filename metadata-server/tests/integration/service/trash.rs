//! The leader lets the trash expire, purges it, and gives its space to other data.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use cairn_proto::ids::{Generation, InodeId};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, Query, QueryResult};
use cairn_proto::protocol::trash::{
    MAX_KEEP_S, TrashAdminRequest, TrashKey, TrashPressure, TrashReply, TrashRequest, TrashSummary,
};
use cairn_proto::protocol::trash_risk::TrashRisk;
use cairn_proto::protocol::{FsError, Role, ServiceError};
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use tokio::time::sleep;

use super::audit::Log;
use super::chunk_control::{block, commit, patient, with_three_servers};
use super::support::{Client, Cluster, Mount, name, quick, until};

const ROOT: InodeId = InodeId::ROOT;
const YEAR_S: i64 = 365 * 86_400;

/// Switches the trash on, and returns an administrator.
async fn keep(cluster: &Cluster, keep_s: u64) -> Client {
    let admin = cluster.client(Role::Admin, "admin");
    admin.report(typed!(TrashAdminRequest::Set { keep_s })).await;
    admin
}

async fn summary(admin: &Client) -> TrashSummary {
    admin.report(typed!(TrashAdminRequest::Summary)).await
}

async fn create_and_remove(mount: &Mount, count: u32) {
    for _ in 0..count {
        mount.create("a", None).await;
        mount.mutate(Mutation::Unlink { parent: ROOT, name: name("a") }).await.unwrap();
    }
}

async fn keys(mount: &Mount) -> Result<Vec<TrashKey>, FsError> {
    let request = TrashRequest::Entries { directory: ROOT, name: None, after: None };
    match mount.client.get(typed!(MetadataRequest::Trash { session: mount.session, request })).await? {
        TrashReply::Entries(page, _) => Ok(page.into_iter().map(|entry| entry.key).collect()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_lets_entries_expire_on_time_and_otherwise_proposes_nothing() {
    let (mut cluster, [mount]) = Cluster::with_mounts(3, quick(), ["m"]).await;
    let (admin, _beat) = (keep(&cluster, 60).await, mount.beat());
    create_and_remove(&mount, 1).await;
    let leader = cluster.leader().await;
    cluster.stop_node(leader).await;
    sleep(Duration::from_secs(30)).await;
    let before = cluster.applied().await;
    for (seconds, entries, commands) in [(25, 1, 0), (10, 0, 1), (20, 0, 1)] {
        sleep(Duration::from_secs(seconds)).await;
        let found = summary(&admin).await;
        assert_eq!((found.entries, cluster.applied().await - before, found.early_expiry), (entries, commands, None));
    }
}

/// Lets time pass, and returns the number of entries.
async fn entries_after(admin: &Client, seconds: u64) -> u64 {
    sleep(Duration::from_secs(seconds)).await;
    summary(admin).await.entries
}

#[tokio::test(start_paused = true)]
async fn a_step_of_the_clocks_and_a_new_leader_neither_hasten_nor_delay_expiry() {
    for members in [1, 3] {
        let (mut cluster, [mount]) = Cluster::with_mounts(members, quick(), ["m"]).await;
        let (admin, _beat) = (keep(&cluster, 60).await, mount.beat());
        create_and_remove(&mount, 1).await;
        cluster.step_clocks(YEAR_S);
        assert_eq!(entries_after(&admin, 30).await, 1);
        create_and_remove(&mount, 1).await;
        if members > 1 {
            cluster.stop_node(cluster.leader().await).await;
        }
        for (seconds, entries) in [(25, 2), (10, 1), (20, 1), (10, 0)] {
            assert_eq!(entries_after(&admin, seconds).await, entries, "with {members} members");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_while_the_clocks_are_behind_stays_after_their_correction() {
    let (cluster, [mount]) = Cluster::with_mounts(3, quick(), ["m"]).await;
    let (admin, _beat) = (keep(&cluster, 60).await, mount.beat());
    sleep(Duration::from_secs(100)).await;
    cluster.step_clocks(-100);
    sleep(Duration::from_secs(10)).await;
    create_and_remove(&mount, 1).await;
    cluster.step_clocks(100);
    assert_eq!([entries_after(&admin, 55).await, entries_after(&admin, 10).await], [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn the_runs_of_a_server_add_up_whatever_its_clock_shows_at_each_start() {
    let (mut cluster, [mount]) = Cluster::with_mounts(1, quick(), ["m"]).await;
    let admin = keep(&cluster, 60).await;
    create_and_remove(&mount, 1).await;
    // Each run lasts a little over 20 s, and at least half of it counts.
    let mut found = Vec::new();
    for _ in 0..7 {
        found.push(entries_after(&admin, 20).await);
        cluster.restart_after(YEAR_S).await;
    }
    assert_eq!((found[1], found[6]), (1, 0), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn expiry_works_off_a_backlog_without_waiting_for_its_interval() {
    let (cluster, [mount]) = Cluster::with_mounts(1, quick(), ["m"]).await;
    let (admin, _beat) = (keep(&cluster, 3600).await, mount.beat());
    let count = 2 * tunables().garbage_batch + 1;
    create_and_remove(&mount, count).await;
    assert_eq!(summary(&admin).await.entries, u64::from(count));
    keep(&cluster, 0).await;
    sleep(Duration::from_millis(900)).await;
    assert_eq!(summary(&admin).await.entries, 0);
}

#[tokio::test(start_paused = true)]
async fn only_administrators_change_the_trash_and_the_audit_log_records_it() {
    let (cluster, [mount]) = Cluster::with_mounts(1, quick(), ["m"]).await;
    let (admin, _beat) = (keep(&cluster, MAX_KEEP_S).await, mount.beat());
    create_and_remove(&mount, 2).await;
    let (found, log) = (keys(&mount).await.unwrap(), Log::of(&cluster, 0));
    let purge = |count: usize| {
        let absent = std::iter::repeat_n(TrashKey { id: u64::MAX, ..found[0].clone() }, count - 1);
        TrashAdminRequest::Purge(absent.chain([found[0].clone()]).collect())
    };
    let (most, member) = (tunables().leases_per_message, cluster.client(Role::Metadata, "other"));
    for request in [purge(most + 1), TrashAdminRequest::Set { keep_s: MAX_KEEP_S + 1 }] {
        let refused = admin.admin(AdminRequest::Trash(request)).await;
        assert!(matches!(refused, Err(ServiceError::Invalid { .. })), "{refused:?}");
    }
    let exclude = TrashAdminRequest::Exclude { path: "/".into(), excluded: true };
    for request in [purge(most), purge(1), exclude, TrashAdminRequest::Set { keep_s: 600 }] {
        let refused = member.admin(AdminRequest::Trash(request.clone())).await;
        assert!(matches!(refused, Err(ServiceError::Forbidden { .. })), "{refused:?}");
        admin.admin(AdminRequest::Trash(request)).await.unwrap();
    }
    assert_eq!(member.details().await.trash.unwrap().entries, 1, "the status page of each server shows the trash");
    assert_eq!(keys(&mount).await.unwrap(), found[1..]);
    assert_eq!(
        log.lines(3),
        [r#"purged "/a""#, r#"gave "/" to "an exclusion from the trash""#, r#"gave "/" to "a trash of 600 s""#]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trash_counts_as_free_and_is_repaired_until_a_disk_nears_its_floor() {
    let (mut cluster, mount, servers) = with_three_servers(patient()).await;
    let admin = keep(&cluster, 3600).await;
    let inode = mount.create("a", None).await;
    for server in &servers {
        server.replicas.blocks.lock().insert(block(0), Generation(1));
    }
    mount.mutate(commit(inode, 0, block(0), vec![], 1)).await.unwrap();
    mount.mutate(Mutation::Unlink { parent: ROOT, name: name("a") }).await.unwrap();
    // This client acknowledges no recall, so the leader assumes that it has the file open until its session ends.
    mount.client.get(typed!(MetadataRequest::CloseSession { session: mount.session, epoch: mount.epoch })).await;
    until("the file's bytes to enter the trash", || async { (summary(&admin).await.bytes == 4096).then_some(()) })
        .await;
    let mount = cluster.mount("m2").await;
    until("the trash to count as free space", || async {
        let Ok(QueryResult::Statfs(space)) = mount.query(Query::Statfs).await else { panic!("statfs") };
        (space.free_bytes == super::chunk_control::CAPACITY / 2 + 4096).then_some(())
    })
    .await;
    let (tasks, _) = servers[0].report(vec![block(0)], vec![], 1).await;
    let tasks = if tasks.is_empty() { servers[0].tasks().await } else { tasks };
    assert_eq!((tasks[0].block, summary(&admin).await.entries), (block(0), 1));

    // The floor is 51 MiB, so this disk still accepts repairs.
    servers[2].replicas.free_bytes.store(60 << 20, SeqCst);
    let is_gone = || servers.iter().all(|server| server.replicas.blocks.lock().is_empty());
    until("the deletion of the block", || async { is_gone().then_some(()) }).await;
    let found = summary(&admin).await;
    assert_eq!((found.bytes, found.early_expiry.map(|(_, cause)| cause)), (0, Some(TrashPressure::Space)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_short_disk_is_named_first_and_then_takes_only_the_files_that_free_its_space() {
    let (mut cluster, mount, servers) = with_three_servers(patient()).await;
    let admin = keep(&cluster, 3600).await;
    create_and_remove(&mount, 1).await;
    for (file, number) in [("shared", 0), ("alone", 1), ("live", 0)] {
        let inode = mount.create(file, None).await;
        for server in &servers {
            server.replicas.blocks.lock().insert(block(number), Generation(1));
        }
        mount.mutate(commit(inode, 0, block(number), vec![], 1)).await.unwrap();
    }
    for file in ["shared", "alone"] {
        mount.mutate(Mutation::Unlink { parent: ROOT, name: name(file) }).await.unwrap();
    }
    mount.client.get(typed!(MetadataRequest::CloseSession { session: mount.session, epoch: mount.epoch })).await;
    until("the files' bytes to enter the trash", || async { (summary(&admin).await.bytes == 8192).then_some(()) })
        .await;
    let risk = async || admin.details().await.trash_risk.unwrap();
    assert_eq!(risk().await, TrashRisk::default());

    // A small trash expires below 72 MiB, and the warning begins 51 MiB earlier.
    servers[2].replicas.free_bytes.store(120 << 20, SeqCst);
    let warning = until("the warning", || async { Some(risk().await).filter(|risk| !risk.disks.is_empty()) }).await;
    assert_eq!(Vec::from_iter(warning.disks.iter().map(|disk| disk.free_bytes)), [120 << 20]);
    assert_eq!(warning.most_blocks.map(|source| (source.path, source.count)), Some(("/".into(), 1)));
    assert_eq!(summary(&admin).await.early_expiry, None);

    servers[2].replicas.free_bytes.store(60 << 20, SeqCst);
    let is_gone = || servers.iter().all(|server| !server.replicas.blocks.lock().contains_key(&block(1)));
    until("the deletion of the block", || async { is_gone().then_some(()) }).await;
    let found = summary(&admin).await;
    assert_eq!((found.entries, found.bytes, found.period.expired), (3, 4096, None));

    servers[2].replicas.free_bytes.store(500 << 20, SeqCst);
    until("the end of the warning", || async { (risk().await == TrashRisk::default()).then_some(()) }).await;
    cluster.stop().await;
}
