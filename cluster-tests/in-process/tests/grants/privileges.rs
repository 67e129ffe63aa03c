//! Ways in which a modified client could get more than its grant through requests that are allowed.

use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, name};
use cairn_proto::ids::{InodeId, SessionEpoch, SessionId};
use cairn_proto::protocol::metadata::{
    AttributeChanges, Covered, MetadataReply, MetadataRequest, Mutation, MutationResult, NewNode, OpenMode, Placement,
    Query, QueryResult, RenameMode,
};
use cairn_proto::protocol::publication::{Condition, Content};
use cairn_proto::protocol::{FsError, ServiceError};

use super::client::{ALL_USERS, Client, Failure, NOT_ROOT, batch, chmod, create, open, rename};
use super::requests::{commit, flush, publish, replace, set_xattr, writes};

/// Returns a cluster, a client without limits, the directory `/team`, and a client that is confined to it.
async fn team(users: (u32, u32)) -> (Arc<MemoryCluster>, Client, InodeId, Client) {
    let cluster = MemoryCluster::start().await;
    let mut owner = Client::open(&cluster, "owner").await;
    let team = owner.make(InodeId::ROOT, "team", NewNode::Directory, 0, 0o777).await;
    cluster.grant("guest", "/team", false, users).await;
    let guest = Client::open(&cluster, "guest").await;
    (cluster, owner, team, guest)
}

fn extents(inode: InodeId) -> Query {
    Query::Extents { inode, from: 0, to: 10 }
}

#[tokio::test(start_paused = true)]
async fn a_client_without_root_makes_no_program_that_runs_as_others() {
    let (cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    let mode = |inode| cluster.attributes(inode).mode;
    let shared = owner.make(team, "shared", NewNode::Directory, 0, 0o2777).await;
    let program = guest.make(shared, "program", NewNode::File, 1000, 0o2755).await;
    assert_eq!((cluster.attributes(program).gid, mode(program)), (0, 0o755));
    guest.mutate(chmod(program, 0o6755)).await.expect("it owns the file");
    assert_eq!(mode(program), 0o4755);
    assert_eq!(mode(guest.make(team, "own group", NewNode::File, 1000, 0o2755).await), 0o2755);
    assert_eq!(mode(guest.make(shared, "directory", NewNode::Directory, 1000, 0o755).await), 0o2755);

    let writable = owner.make(team, "writable", NewNode::File, 0, 0o777).await;
    guest.mutate(commit(program)).await.expect("it may write");
    for write in writes(program, writable) {
        owner.mutate(chmod(writable, 0o6777)).await.expect("chmod");
        owner.mutate(write.clone()).await.expect("root may write");
        assert_eq!(mode(writable), 0o6777, "root keeps the bits: {write:?}");
        guest.mutate(write.clone()).await.expect("everybody may write");
        assert_eq!(mode(writable), 0o777, "{write:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_replacement_keeps_a_foreign_owner_only_if_the_grant_may_write_the_file() {
    let (cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    for (text, gid, mode, uid) in [("a", 0, 0o6775, 65_534), ("b", 0, 0o6777, 0), ("c", 1500, 0o660, 0)] {
        let inode = owner.make(team, text, NewNode::File, 0, 0).await;
        let changes = AttributeChanges { gid: Some(gid), mode: Some(mode), ..AttributeChanges::default() };
        owner.mutate(Mutation::SetAttributes { inode, changes }).await.expect("root may do it");
        let result = guest.mutate(replace(team, text, Content::Inline("x".into()))).await;
        let Ok(MutationResult::Node { attributes: new, .. }) = result else { panic!("{result:?}") };
        assert_eq!((new.uid, new.gid, new.mode), (uid, gid, mode & 0o777), "{text}");
        let _ = guest.mutate(Mutation::ChangeMode { inode: new.inode, set: 0o2000, clear: 0 }).await;
        assert_eq!(cluster.attributes(new.inode).mode, mode & 0o777, "it is not the owner, or not in the group");
    }
}

#[tokio::test(start_paused = true)]
async fn responses_show_nothing_that_the_client_may_not_read() {
    let (_cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    let inode = owner.make(team, "drop box", NewNode::File, 0, 0o622).await;
    for step in [commit(inode), set_xattr(inode, "trusted.note"), set_xattr(inode, "user.note")] {
        owner.mutate(step).await.expect("root may do it");
    }
    assert_eq!(guest.query(Query::Xattrs { inode }).await, Ok(QueryResult::Names(vec!["user.note".into()])));
    for (mode, shows_data) in [(0o622, false), (0o666, true)] {
        owner.mutate(chmod(inode, mode)).await.expect("chmod");
        let opened = guest.mutate(open(inode, OpenMode::Write)).await;
        let Ok(MutationResult::Opened { extents, .. }) = opened else { panic!("{opened:?}") };
        assert_eq!(extents.is_some(), shows_data, "mode {mode:o}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_is_kept_only_for_clients_that_could_read_it() {
    let (cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    // The client claims to have a file open that it removes.
    for (mode, is_kept) in [(0o600, false), (0o644, true)] {
        let inode = owner.make(team, "claimed", NewNode::File, 0, mode).await;
        let unlink = Mutation::Unlink { parent: team, name: name("claimed") };
        guest.mutate_covering(unlink, vec![Covered { inode, open: true }]).await.expect("the directory is writable");
        assert_eq!(guest.query(extents(inode)).await.is_ok(), is_kept, "mode {mode:o}");
    }
    // A client that does not check in with a new leader may have any file open.
    let inside = owner.make(team, "file", NewNode::File, 0, 0o644).await;
    let outside = owner.make(InodeId::ROOT, "file", NewNode::File, 0, 0o644).await;
    cluster.change_leader().await;
    for parent in [team, InodeId::ROOT] {
        owner.mutate(Mutation::Unlink { parent, name: name("file") }).await.expect("unlink");
    }
    assert!(guest.query(extents(inside)).await.is_ok());
    assert_eq!(guest.query(extents(outside)).await, Err(Failure::Fs(FsError::Stale)));
}

#[tokio::test(start_paused = true)]
async fn an_operation_is_checked_against_what_the_batch_has_done_before() {
    let (cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    // The name is free before the batch, and then belongs to a file of root in a sticky directory.
    let sticky = owner.make(team, "sticky", NewNode::Directory, 0, 0o1777).await;
    let inode = owner.make(team, "of root", NewNode::File, 0, 0o644).await;
    let unlink = Mutation::Unlink { parent: sticky, name: name("moved") };
    let failures = guest.batch(vec![(None, rename(team, "of root", sticky, "moved")), (None, unlink)]).await;
    assert_eq!(failures, [None, Some(Failure::Forbidden)]);
    assert_eq!(cluster.attributes(inode).links, 1);
    // Another client could get the next number first.
    let next = InodeId(inode.0 + 1);
    let make = create(team, "new", NewNode::File, 1000, 0o600);
    assert_eq!(
        guest.batch(vec![(None, make), (None, chmod(next, 0o777))]).await,
        [None, Some(Failure::Fs(FsError::Stale))]
    );
    assert_eq!(cluster.attributes(next).mode, 0o600);
}

#[tokio::test(start_paused = true)]
async fn a_forbidden_flush_undoes_its_batch() {
    let (_cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    let inode = owner.make(team, "of root", NewNode::File, 0, 0o644).await;
    let rewrite = (None, flush(inode, Placement::Replacement, None));
    let marker = (None, create(team, "marker", NewNode::File, 1000, 0o600));
    for operations in [vec![rewrite.clone()], vec![rewrite, marker]] {
        let refused = vec![(0, FsError::AccessDenied)];
        assert_eq!(guest.mutate(batch(operations)).await, Ok(MutationResult::BatchUndone { refused }));
    }
    assert!(guest.query(Query::Lookup { parent: team, name: name("marker") }).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_retry_gets_its_result_although_the_change_is_not_allowed_any_more() {
    let (cluster, mut owner, team, mut guest) = team(ALL_USERS).await;
    let inode = owner.make(team, "file", NewNode::File, 0, 0o644).await;
    let first = guest.mutate(chmod(inode, 0o640)).await.expect("it is inside");
    owner.mutate(rename(team, "file", InodeId::ROOT, "file")).await.expect("rename");
    guest.stamp.sequence -= 1;
    assert_eq!(guest.mutate(chmod(inode, 0o777)).await, Ok(first));
    assert_eq!(guest.mutate(chmod(inode, 0o777)).await, Err(Failure::Forbidden));
    assert_eq!(cluster.attributes(inode).mode, 0o640);
}

#[tokio::test(start_paused = true)]
async fn a_client_cannot_shorten_or_anticipate_the_session_of_another_certificate() {
    let cluster = MemoryCluster::start().await;
    let (text, mut idle) = ("laptop:/mnt", Vec::new());
    for certificate in ["owner", "guest", "guest"] {
        idle.push(Client::open_as(&cluster, certificate, text).await);
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    let statfs = |session| MetadataRequest::Query { session, query: Query::Statfs, lease: false };
    let of_owner = idle[0].ask(&statfs(idle[0].session())).await;
    assert!(matches!(of_owner, Ok(MetadataReply::Answered { .. })), "{of_owner:?}");
    let replaced = idle[1].session();
    assert_eq!(idle[1].ask(&statfs(replaced)).await, Err(ServiceError::SessionEnded { session: replaced }));

    let session = SessionId(idle[2].session().0 + 1);
    let close = MetadataRequest::CloseSession { session, epoch: SessionEpoch(1) };
    assert_eq!(idle[2].ask(&close).await, Err(ServiceError::SessionEnded { session }), "it may be opened meanwhile");
}

#[tokio::test(start_paused = true)]
async fn the_server_applies_the_rules_of_the_kernel_for_attributes_and_for_moving_directories() {
    let (_cluster, mut owner, team, mut guest) = team(NOT_ROOT).await;
    let nodes = [
        (NewNode::Directory, 0o777, true),
        (NewNode::Directory, 0o1777, false),
        (NewNode::Symlink("target".into()), 0o777, false),
        (NewNode::Fifo, 0o666, false),
    ];
    for (number, (node, mode, is_allowed)) in nodes.into_iter().enumerate() {
        let inode = owner.make(team, &number.to_string(), node, 0, mode).await;
        let removal = Mutation::RemoveXattr { inode, name: "user.a".into() };
        for change in [set_xattr(inode, "user.a"), removal] {
            assert_eq!(guest.mutate(change).await.err(), (!is_allowed).then_some(Failure::Forbidden), "node {number}");
        }
    }
    let label = |text| publish(team, text, Content::Directory, Condition::Any);
    assert!(guest.mutate(label("0")).await.is_ok());
    assert_eq!(guest.mutate(label("1")).await, Err(Failure::Forbidden));

    let own = guest.make(team, "own", NewNode::Directory, 1000, 0o755).await;
    guest.make(own, "file", NewNode::File, 1000, 0o644).await;
    owner.make(team, "of root", NewNode::Directory, 0, 0o755).await;
    let (new_name, mode) = (name("of root"), RenameMode::Exchange);
    let exchange = Mutation::Rename { parent: own, name: name("file"), new_parent: team, new_name, mode };
    for taking in [rename(team, "of root", own, "taken"), exchange] {
        assert_eq!(guest.mutate(taking).await, Err(Failure::Forbidden));
    }
    guest.mutate(rename(team, "of root", team, "renamed")).await.expect("it stays in its parent");
    guest.mutate(rename(team, "0", own, "taken")).await.expect("it is writable");
}
