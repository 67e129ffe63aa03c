//! When the leader stops keeping the blocks of a backup.

use std::time::Duration;

use cairn_proto::protocol::access_list::AccessVersion;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::{Role, Service, ServiceError};

use super::support::{Cluster, quick};

/// A group that was superseded must not delete the blocks that the restored cluster needs.
#[tokio::test(start_paused = true)]
async fn a_backup_expires_only_while_the_chunk_servers_follow_this_group() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (admin, chunk_server) = (cluster.client(Role::Admin, "admin"), cluster.client(Role::Chunk, "c1"));
    let begun = admin.admin(AdminRequest::BeginBackup { keep_s: 10 }).await.unwrap();
    let AdminReply::BackupBegun(head) = begun else { panic!("{begun:?}") };
    admin.admin(AdminRequest::EndBackup { backup: head.backup }).await.unwrap();
    for (shown, kept) in [(None, 1), (Some(1), 1), (Some(0), 0)] {
        if let Some(lineage) = shown {
            let known = AccessVersion { lineage, ..AccessVersion::default() };
            let message = JoiningRequest::AccessList { known, from: 0 };
            let _: JoiningReply = chunk_server.ask(cluster.address(0), Service::Joining, &message).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(20)).await;
        let listed = admin.admin(AdminRequest::Backups).await.unwrap();
        assert!(matches!(&listed, AdminReply::Backups(backups, _) if backups.len() == kept), "{shown:?}: {listed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_keeps_its_time_when_the_clock_is_wrong_and_jumps_ahead() {
    for behind_s in [0, 86_400] {
        let cluster = Cluster::start_paused(1, quick()).await;
        let (admin, chunk_server) = (cluster.client(Role::Admin, "admin"), cluster.client(Role::Chunk, "c1"));
        cluster.leader().await;
        let message = JoiningRequest::AccessList { known: AccessVersion::default(), from: 0 };
        let _: JoiningReply = chunk_server.ask(cluster.address(0), Service::Joining, &message).await.unwrap();
        cluster.step_clocks(-behind_s);
        tokio::time::sleep(Duration::from_secs(10)).await;
        let begun = admin.admin(AdminRequest::BeginBackup { keep_s: 60 }).await.unwrap();
        let AdminReply::BackupBegun(head) = begun else { panic!("{begun:?}") };
        admin.admin(AdminRequest::EndBackup { backup: head.backup }).await.unwrap();
        cluster.step_clocks(10 * 86_400);
        for (seconds, kept) in [(55, 1), (20, 0)] {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            let listed = admin.admin(AdminRequest::Backups).await.unwrap();
            assert!(matches!(&listed, AdminReply::Backups(all, _) if all.len() == kept), "{behind_s}: {listed:?}");
        }
    }
}

/// A follower may not have applied the entry that begins the backup.
#[tokio::test(start_paused = true)]
async fn only_the_leader_serves_a_backup() {
    let cluster = Cluster::start_paused(3, quick()).await;
    let admin = cluster.client(Role::Admin, "admin");
    let begun = admin.admin(AdminRequest::BeginBackup { keep_s: 10 }).await.unwrap();
    let AdminReply::BackupBegun(head) = begun else { panic!("{begun:?}") };
    let (leader, read) =
        (cluster.leader().await, AdminRequest::ReadBackup { backup: head.backup, from: bytes::Bytes::new() });
    let refused: Result<AdminReply, _> = admin.ask(cluster.address((leader + 1) % 3), Service::Admin, &read).await;
    assert!(matches!(refused, Err(ServiceError::NotLeader { .. })), "{refused:?}");
    assert!(matches!(admin.admin(read).await, Ok(AdminReply::BackupPage(_))));
}
