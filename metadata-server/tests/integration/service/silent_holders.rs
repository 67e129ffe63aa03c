//! A request waits for an exclusive lease until its holder releases it or has been silent for the lease timeout, in
//! paused time.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::namespace::command::Action;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, LeasesOf};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, MutationResult, OpenMode, Query};
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::protocol::{FsError, Role};
use cairn_proto::typed;
use tokio::time::{Instant, sleep};

use super::support::{Cluster, Mount, quick, until, write};

const SECOND: Duration = Duration::from_secs(1);

/// Returns for how many milliseconds a keep-alive renews the exclusive leases.
async fn renewed_for(mount: &Mount) -> u32 {
    until("a renewal", || async { mount.renew(ReserveReport::default()).await.unwrap() }).await
}

async fn holds(cluster: &Cluster, mount: &Mount, file: &str) -> bool {
    let request = AdminRequest::Leases(LeasesOf::Path(file.into()));
    let Ok(AdminReply::Leases(report)) = cluster.client(Role::Admin, "root").admin(request).await else { panic!() };
    report.inode.unwrap().exclusive == Some(mount.session)
}

async fn release(mount: &Arc<Mount>, inode: InodeId) {
    let asked = mount.recalls().await;
    let ticket = asked.iter().find(|asked| (asked.0, asked.2) == (inode, true)).expect("the recall is outstanding").1;
    mount.mutate(Mutation::GiveUpExclusive { inodes: vec![inode] }).await.unwrap();
    mount.recall_done(ticket, false).await;
}

async fn takes_lock(mount: &Mount, inode: InodeId) -> bool {
    let owner = LockOwner { kind: LockKind::Posix, id: 1 };
    let lock = LockRequest { inode, owner, range: LockRange::WHOLE, write: true, pid: 1 };
    mount.mutate(Mutation::SetLock { lock, ticket: 0, behind: false }).await == Ok(MutationResult::Done)
}

/// Repeats a query for some seconds, and returns whether it still waits.
async fn waits(mount: &Mount, inode: InodeId, seconds: u32) -> bool {
    let query = MetadataRequest::Query { session: mount.session, query: Query::Attributes { inode }, lease: false };
    let (request, end) = (RequestId::random(), Instant::now() + seconds * SECOND);
    while Instant::now() < end {
        if mount.client.attempt(request, &query).await.unwrap() != MetadataReply::Busy {
            return false;
        }
        sleep(SECOND / 2).await;
    }
    true
}

#[tokio::test(start_paused = true)]
async fn a_silent_holder_loses_all_its_leases_and_stores_its_data_later() {
    for fails_over in [false, true] {
        let (mut cluster, [frozen, reader]) = Cluster::with_mounts(3, quick(), ["frozen", "reader"]).await;
        let (_alive, obeys) = (reader.beat(), frozen.obey(false));
        let disputed = frozen.create("disputed", Some(OpenMode::Write)).await;
        frozen.create("other", Some(OpenMode::Write)).await;
        drop(obeys);
        let start = Instant::now();
        assert_eq!(renewed_for(&frozen).await, 10_000);
        assert_eq!(reader.size(disputed).await, 0);
        assert!((10 * SECOND..12 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert!(!holds(&cluster, &frozen, "disputed").await && !holds(&cluster, &frozen, "other").await);
        if fails_over {
            cluster.stop_node(cluster.leader().await).await;
        }
        assert!(frozen.keep_alive().await.is_err(), "the client must resume its session");
        let resumed = frozen.resume().await.unwrap();
        resumed.mutate(write(disputed, b"kept")).await.unwrap();
        assert_eq!(reader.size(disputed).await, 4);
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_responds_never_expires_and_is_named_in_the_status() {
    let (cluster, [slow, reader]) = Cluster::with_mounts(1, quick(), ["slow", "reader"]).await;
    let (_alive, admin) = ((slow.beat(), reader.beat()), cluster.client(Role::Admin, "root"));
    let inode = slow.create("file", Some(OpenMode::Write)).await;
    let blocking = async || {
        let sessions = admin.report(typed!(AdminRequest::Status)).await.sessions;
        Vec::from_iter(sessions.iter().filter(|it| it.blocking_ms.is_some()).map(|it| it.session))
    };
    for (seconds, named) in [(8, vec![]), (3, vec![slow.session]), (130, vec![slow.session])] {
        assert!(waits(&reader, inode, seconds).await);
        assert_eq!(blocking().await, named);
    }
    assert_eq!(renewed_for(&slow).await, 10_000);
    slow.mutate(write(inode, b"kept")).await.unwrap();
    release(&slow, inode).await;
    assert_eq!((reader.size(inode).await, blocking().await), (4, vec![]));
}

/// The margin is a quarter of the lease timeout.
#[tokio::test(start_paused = true)]
async fn clients_that_were_cut_off_together_lose_nothing_to_the_first_that_returns() {
    for (seconds, is_in_time) in [(2, true), (5, false)] {
        let (_cluster, [holder, first]) = Cluster::with_mounts(1, quick(), ["holder", "first"]).await;
        let locked = holder.create("locked", Some(OpenMode::Read)).await;
        let leased = holder.create("leased", Some(OpenMode::Write)).await;
        assert!(takes_lock(&holder, locked).await);
        sleep(600 * SECOND).await;
        let _alive = first.beat();
        assert!(!takes_lock(&first, locked).await);
        assert_eq!(waits(&first, leased, seconds).await, is_in_time);
        assert_eq!(holder.keep_alive().await.is_ok(), is_in_time);
    }
}

/// Earlier releases revoked single leases, so their state can have a claim of a session that is being served.
#[tokio::test(start_paused = true)]
async fn the_claim_of_an_earlier_release_counts_as_a_lock_until_its_session_expires() {
    let (cluster, [old, other]) = Cluster::with_mounts(1, quick(), ["old", "other"]).await;
    let inode = old.create("file", Some(OpenMode::Write)).await;
    let _alive = other.beat();
    cluster.propose(Action::RevokeLeases { session: old.session, inodes: vec![inode] }).await;
    assert!(!takes_lock(&other, inode).await);
    sleep(11 * SECOND).await;
    assert!(takes_lock(&other, inode).await);
}

#[tokio::test(start_paused = true)]
async fn a_conflict_is_an_error_and_leaves_the_newer_data() {
    let (_cluster, [frozen, other]) = Cluster::with_mounts(1, quick(), ["frozen", "other"]).await;
    let _run = (other.beat(), other.obey(false));
    let inode = frozen.create("file", Some(OpenMode::Write)).await;
    other.mutate(Mutation::Open { inode, mode: OpenMode::Write, exclusive_lease: false }).await.unwrap();
    other.mutate(write(inode, b"newer")).await.unwrap();
    assert_eq!(frozen.resume().await.unwrap().mutate(write(inode, b"old")).await, Err(FsError::Conflict));
    assert_eq!(other.size(inode).await, 5);
}

#[tokio::test(start_paused = true)]
async fn the_time_without_a_quorum_does_not_count_against_a_holder() {
    let cluster = Cluster::start_paused(3, quick()).await;
    let (holder, reader) = (cluster.renewed_mount("holder").await, cluster.renewed_mount("reader").await);
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    let (size, ()) = tokio::join!(reader.size(inode), async {
        sleep(SECOND).await;
        cluster.lose_quorum_for(13 * SECOND).await;
        sleep(5 * SECOND).await;
        assert!(holds(&cluster, &holder, "file").await);
        assert_eq!(renewed_for(&holder).await, 10_000);
        holder.mutate(write(inode, b"kept")).await.unwrap();
        release(&holder, inode).await;
    });
    assert_eq!(size, 4);
}

#[tokio::test(start_paused = true)]
async fn the_next_holder_does_not_wait_for_the_exclusive_recall_of_a_released_lease() {
    let (cluster, [former, next]) = Cluster::with_mounts(1, quick(), ["former", "next"]).await;
    let _alive = (former.beat(), next.beat());
    let inode = former.create("file", Some(OpenMode::Write)).await;
    let start = Instant::now();
    let takes_over = async {
        next.mutate(Mutation::Open { inode, mode: OpenMode::Write, exclusive_lease: true }).await.unwrap();
        next.mutate(write(inode, b"next")).await.unwrap();
    };
    let releases = async {
        assert!(matches!(former.recalls().await[..], [(_, _, true, _)]));
        former.mutate(Mutation::GiveUpExclusive { inodes: vec![inode] }).await.unwrap();
        // The former holder never acknowledges the exclusive recall, but drops its cache when it is asked to.
        let [(_, ticket, false, _)] = former.recalls().await[..] else { panic!() };
        former.recall_done(ticket, false).await;
    };
    tokio::join!(takes_over, releases);
    assert!(start.elapsed() < SECOND / 5, "{:?}", start.elapsed());
    assert!(holds(&cluster, &next, "file").await);
}
