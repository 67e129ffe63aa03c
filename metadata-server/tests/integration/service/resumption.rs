//! Silent sessions expire and are resumed, in paused time.

use std::time::Duration;

use cairn_meta::service::ServiceTimings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, LeasesOf};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest, LockWait};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, MutationResult, OpenMode};
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::typed;
use tokio::time::{Instant, sleep, sleep_until};

use super::support::{Cluster, Mount, quick, until, write};

const SECOND: Duration = Duration::from_secs(1);

/// Returns whether a session exists, without counting as a sign of its life.
async fn exists(cluster: &Cluster, mount: &Mount) -> bool {
    cluster.client(Role::Admin, "root").admin(AdminRequest::Leases(LeasesOf::Session(mount.session))).await.is_ok()
}

fn ended(mount: &Mount) -> Option<ServiceError> {
    Some(ServiceError::SessionEnded { session: mount.session })
}

fn lock(inode: InodeId) -> LockRequest {
    LockRequest {
        inode,
        owner: LockOwner { kind: LockKind::Posix, id: 1 },
        range: LockRange::WHOLE,
        write: true,
        pid: 1,
    }
}

async fn takes_lock(mount: &Mount, inode: InodeId) -> bool {
    mount.mutate(Mutation::SetLock { lock: lock(inode), ticket: 0, behind: false }).await == Ok(MutationResult::Done)
}

#[tokio::test(start_paused = true)]
async fn a_session_expires_after_five_minutes_and_only_its_owner_resumes_it() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (silent, stranger) = (cluster.renewed_mount("silent").await, cluster.client(Role::Mount, "stranger"));
    let inode = silent.create("file", Some(OpenMode::Write)).await;
    sleep(299 * SECOND).await;
    assert!(exists(&cluster, &silent).await);
    sleep(10 * SECOND).await;
    assert!(!exists(&cluster, &silent).await);
    let holdings = |after| MetadataRequest::Holdings { session: silent.session, after };
    assert_eq!(silent.client.metadata(holdings(None)).await.err(), ended(&silent));
    let stolen =
        stranger.metadata(MetadataRequest::ResumeSession { session: silent.session, epoch: silent.epoch }).await;
    assert!(matches!(stolen, Err(ServiceError::Forbidden { .. })), "{stolen:?}");

    let resumed = silent.resume().await.unwrap();
    assert_eq!(silent.keep_alive().await.err(), ended(&silent), "the former epoch is over");
    assert!(!resumed.keep_alive().await.unwrap() && resumed.generation() != silent.generation());
    assert_eq!(resumed.renew(ReserveReport::default()).await, Ok(Some(10_000)));
    assert_eq!(silent.resume().await.unwrap().epoch, resumed.epoch);
    assert!(resumed.keep_alive().await.unwrap(), "a duplicate starts no further lease epoch");
    let Ok(MetadataReply::Holdings(page)) = resumed.client.metadata(holdings(None)).await else { panic!() };
    assert_eq!(Vec::from_iter(page.iter().map(|held| (held.inode, held.is_exclusive))), [(inode, true)]);
    assert_eq!(resumed.client.metadata(holdings(Some(inode))).await, Ok(MetadataReply::Holdings(Vec::new())));
    resumed.mutate(write(inode, b"kept")).await.unwrap();
    assert_eq!(resumed.size(inode).await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_silent_session_keeps_a_lock_for_the_lease_timeout_if_another_needs_it() {
    for waits in [false, true] {
        let (cluster, [silent, other]) = Cluster::with_mounts(1, ServiceTimings::default(), ["silent", "other"]).await;
        let _alive = other.beat();
        let inode = silent.create("file", Some(OpenMode::Read)).await;
        assert!(takes_lock(&silent, inode).await);
        let start = Instant::now();
        sleep(44 * SECOND).await;
        assert!(!takes_lock(&other, inode).await);
        if waits {
            let wait =
                MetadataRequest::AwaitLock { session: other.session, ticket: 1, lock: lock(inode), wait_ms: 5000 };
            assert_eq!(other.client.metadata(wait).await, Ok(MetadataReply::LockWait(LockWait::Free)));
            assert!((45 * SECOND..47 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
        } else {
            sleep_until(start + 60 * SECOND).await;
            assert!(exists(&cluster, &silent).await, "nobody has needed the lock since");
        }
        assert!(takes_lock(&other, inode).await);
        assert_eq!(silent.keep_alive().await.err(), ended(&silent), "the client must learn of the loss");
        sleep_until(start + 299 * SECOND).await;
        assert!(exists(&cluster, &silent).await, "the session keeps its open files");
        sleep(10 * SECOND).await;
        assert!(!exists(&cluster, &silent).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_session_holds_no_reserve_and_reports_again_when_it_returns_or_is_resumed() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (mount, admin) = (cluster.renewed_mount("silent").await, cluster.client(Role::Admin, "root"));
    let reserved = || async {
        let status = admin.report(typed!(AdminRequest::Status)).await;
        status.write_reserve.granted_bytes
    };
    let report = |number, held| ReserveReport { number, held, wanted: held, full: false };
    mount.renew(report(5, 1000)).await.unwrap();
    sleep(9 * SECOND).await;
    assert_eq!(reserved().await, 1000);
    sleep(3 * SECOND).await;
    assert_eq!(reserved().await, 0);
    mount.renew(report(6, 2000)).await.unwrap();
    assert_eq!(reserved().await, 2000);
    let resumed = mount.resume().await.unwrap();
    until("a renewal", || async { resumed.renew(report(1, 3000)).await.unwrap() }).await;
    assert_eq!(reserved().await, 3000);
}

#[tokio::test(start_paused = true)]
async fn a_resumed_session_is_not_taken_for_the_predecessor_of_a_restarted_client() {
    let (cluster, [first, second]) = Cluster::with_mounts(1, quick(), ["host", "host"]).await;
    let _third = cluster.renewed_mount("host").await;
    first.resume().await.unwrap();
    sleep(5 * SECOND).await;
    assert!(exists(&cluster, &first).await && !exists(&cluster, &second).await);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_being_evicted_is_not_resumed() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (mount, admin) = (cluster.renewed_mount("evicted").await, cluster.client(Role::Admin, "root"));
    mount.create("file", Some(OpenMode::Write)).await;
    let (evicted, ()) = tokio::join!(admin.admin(AdminRequest::EvictSession { session: mount.session }), async {
        sleep(SECOND).await;
        assert!(exists(&cluster, &mount).await);
        assert_eq!(mount.resume().await.err(), ended(&mount));
    });
    assert_eq!(evicted, Ok(AdminReply::Done));
    assert_eq!(mount.resume().await.err(), ended(&mount));
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_can_be_evicted() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (mount, admin) = (cluster.renewed_mount("expired").await, cluster.client(Role::Admin, "root"));
    mount.create("file", Some(OpenMode::Write)).await;
    sleep(310 * SECOND).await;
    assert!(!exists(&cluster, &mount).await);
    let evict = || admin.admin(AdminRequest::EvictSession { session: mount.session });
    assert_eq!(evict().await, Ok(AdminReply::Done));
    assert_eq!(mount.resume().await.err(), ended(&mount));
    assert!(evict().await.is_err(), "nothing is left of the session");
}
