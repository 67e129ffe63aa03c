//! The leader takes single exclusive leases away from a holder that does not release them, in paused time.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::lease::LeaseRules;
use cairn_meta::service::ServiceTimings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, LeasesOf};
use cairn_proto::protocol::metadata::{Mutation, OpenMode};
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::protocol::{FsError, Role};
use tokio::time::Instant;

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

#[tokio::test(start_paused = true)]
async fn a_silent_holder_loses_only_the_disputed_lease_and_stores_its_data_later() {
    for fails_over in [false, true] {
        let (mut cluster, [frozen, reader]) = Cluster::with_mounts(3, quick(), ["frozen", "reader"]).await;
        let (_alive, obeys) = (reader.beat(), frozen.obey(false));
        let disputed = frozen.create("disputed", Some(OpenMode::Write)).await;
        frozen.create("other", Some(OpenMode::Write)).await;
        drop(obeys);
        let start = Instant::now();
        assert_eq!(renewed_for(&frozen).await, 10_000);
        assert_eq!(reader.size(disputed).await, 0);
        assert!((10 * SECOND..11 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert!(!holds(&cluster, &frozen, "disputed").await && holds(&cluster, &frozen, "other").await);
        if fails_over {
            cluster.stop_node(cluster.leader().await).await;
        }
        assert_eq!(renewed_for(&frozen).await, 0, "the client still takes its claim for a lease");
        frozen.mutate(write(disputed, b"kept")).await.unwrap();
        release(&frozen, disputed).await;
        assert_eq!(renewed_for(&frozen).await, 10_000);
        assert_eq!(reader.size(disputed).await, 4);
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_renews_has_the_recall_timeout() {
    let leases = LeaseRules { release: 20 * SECOND, ..LeaseRules::default() };
    let (_cluster, [deaf, reader]) =
        Cluster::with_mounts(1, ServiceTimings { leases, ..quick() }, ["deaf", "reader"]).await;
    let _alive = (deaf.beat(), reader.beat());
    let inode = deaf.create("file", Some(OpenMode::Write)).await;
    let start = Instant::now();
    assert_eq!(reader.size(inode).await, 0);
    assert!((20 * SECOND..21 * SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
    assert_eq!(renewed_for(&deaf).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_has_returned_keeps_its_other_leases_while_it_has_a_claim() {
    let (_cluster, [holder, reader]) = Cluster::with_mounts(1, quick(), ["holder", "reader"]).await;
    let (_alive, obeys) = (reader.beat(), holder.obey(false));
    let revoked = holder.create("revoked", Some(OpenMode::Write)).await;
    let other = holder.create("other", Some(OpenMode::Write)).await;
    drop(obeys);
    assert_eq!(reader.size(revoked).await, 0);
    assert_eq!(renewed_for(&holder).await, 0);
    let _returned = holder.beat();
    let (size, ()) = tokio::join!(reader.size(other), async {
        tokio::time::sleep(15 * SECOND).await;
        holder.mutate(write(other, b"kept")).await.unwrap();
        release(&holder, other).await;
    });
    assert_eq!(size, 4);
}

#[tokio::test(start_paused = true)]
async fn a_conflict_is_an_error_and_leaves_the_newer_data() {
    let (_cluster, [frozen, other]) = Cluster::with_mounts(1, quick(), ["frozen", "other"]).await;
    let _run = (other.beat(), other.obey(false));
    let inode = frozen.create("file", Some(OpenMode::Write)).await;
    other.mutate(Mutation::Open { inode, mode: OpenMode::Write, exclusive_lease: false }).await.unwrap();
    other.mutate(write(inode, b"newer")).await.unwrap();
    assert_eq!(frozen.mutate(write(inode, b"old")).await, Err(FsError::Conflict));
    assert_eq!(other.size(inode).await, 5);
}

#[tokio::test(start_paused = true)]
async fn the_time_without_a_quorum_does_not_count_against_a_holder() {
    let cluster = Cluster::start_paused(3, quick()).await;
    let (holder, reader) = (cluster.renewed_mount("holder").await, cluster.renewed_mount("reader").await);
    let inode = holder.create("file", Some(OpenMode::Write)).await;
    let (size, ()) = tokio::join!(reader.size(inode), async {
        tokio::time::sleep(SECOND).await;
        cluster.lose_quorum_for(13 * SECOND).await;
        tokio::time::sleep(5 * SECOND).await;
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
