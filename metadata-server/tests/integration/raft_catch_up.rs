//! Members that are behind: how long the leader keeps the log for them, and how often it sends them a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use cairn_meta::raft::wire::RaftRequest;
use cairn_meta::raft::{GroupTimings, MetadataGroup};
use cairn_net::transport::TransportError;
use cairn_proto::protocol::ServiceError;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::raft_support::*;
use crate::slow_machine::timings;

fn short_log() -> GroupTimings {
    GroupTimings { snapshot_entries: 20, keep_entries: 5, ..timings() }
}

/// Proposes entries until the leader has taken at least two snapshots.
async fn outlast_snapshots(group: &MetadataGroup) {
    for _ in 0..3 {
        let before = group.status().last_log_index;
        propose_many(group, &before.to_string(), 25).await;
        within("the flush before a snapshot", || (group.status().durable_index > before).then_some(())).await;
    }
}

/// Retains fewer entries than lie between two snapshots.
fn little_retained() -> GroupTimings {
    GroupTimings { retained_bytes: 2 << 10, ..short_log() }
}

async fn wait_for_purge(group: &MetadataGroup, beyond: u64) {
    within("the log to be purged", || (group.status().purged_index > beyond).then_some(())).await;
}

/// Proposes entries slowly until the log is purged almost to its end. No further snapshot is due then.
async fn wait_for_last_snapshot(group: &MetadataGroup) {
    let settled = async {
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let status = group.status();
            if status.last_log_index < status.purged_index + 15 {
                break;
            }
            propose(group, &format!("after-{}", status.last_log_index)).await.unwrap();
        }
    };
    tokio::time::timeout(crate::slow_machine::LIMIT, settled).await.expect("the log is purged");
}

/// Starts a group of one server whose log no longer has its first entries.
async fn purged_group(timings: GroupTimings) -> Cluster {
    let cluster = Cluster::start(1, timings).await;
    outlast_snapshots(cluster.group(cluster.leader().await)).await;
    wait_for_purge(cluster.group(0), 0).await;
    cluster
}

/// Starts a second server. The task ends when that server has become a voter.
async fn join(cluster: &mut Cluster) -> JoinHandle<()> {
    let new = cluster.add_node(2).await;
    let group = cluster.group(0).clone();
    cairn_runtime::task::spawn(async move {
        let added = async {
            while let Err(error) = group.add_member(new.clone()).await {
                assert!(matches!(error, ServiceError::Unavailable { .. }), "{error}");
            }
        };
        tokio::time::timeout(3 * crate::slow_machine::LIMIT, added).await.expect("the server joins");
    })
}

/// Delays the pieces of snapshots until it is opened, and counts the transfers that reach their end.
#[derive(Default)]
struct Throttle {
    is_open: AtomicBool,
    has_piece: AtomicBool,
    transfers: AtomicUsize,
}

impl Throttle {
    fn install(cluster: &Cluster) -> Arc<Self> {
        let throttle = Arc::new(Self::default());
        let shared = throttle.clone();
        *cluster.faults.filter.lock() = Some(Box::new(move |_, request| {
            if matches!(request, RaftRequest::SnapshotPiece { .. }) {
                shared.has_piece.store(true, Ordering::SeqCst);
                return shared.is_open.load(Ordering::SeqCst).then_some(Ok(()));
            }
            if matches!(request, RaftRequest::SnapshotInstall { .. }) {
                shared.transfers.fetch_add(1, Ordering::SeqCst);
            }
            Some(Ok(()))
        }));
        throttle
    }

    async fn wait_for_piece(&self) {
        within("a transfer to begin", || self.has_piece.load(Ordering::SeqCst).then_some(())).await;
    }

    fn open(&self) {
        self.is_open.store(true, Ordering::SeqCst);
    }

    fn transfers(&self) -> usize {
        self.transfers.load(Ordering::SeqCst)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_needs_one_transfer_although_it_outlasts_several_snapshots() {
    let mut cluster = purged_group(short_log()).await;
    let throttle = Throttle::install(&cluster);
    let joined = join(&mut cluster).await;
    throttle.wait_for_piece().await;
    let begun = cluster.group(0).status().last_log_index;
    outlast_snapshots(cluster.group(0)).await;
    throttle.open();
    joined.await.unwrap();
    cluster.assert_equal(0).await;
    assert_eq!(throttle.transfers(), 1);
    wait_for_purge(cluster.group(0), begun).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_for_several_snapshots_catches_up_from_the_log() {
    let mut cluster = Cluster::start(3, short_log()).await;
    let leader = cluster.leader().await;
    let (away, throttle) = ((leader + 1) % 3, Throttle::install(&cluster));
    throttle.open();
    propose(cluster.group(leader), "early").await.unwrap();
    cluster.assert_equal(leader).await;
    let data = cluster.stop(away).await;
    let left = cluster.group(leader).status().last_log_index;
    outlast_snapshots(cluster.group(leader)).await;
    cluster.restart(away, data).await;
    cluster.assert_equal(leader).await;
    assert_eq!(throttle.transfers(), 0);
    wait_for_purge(cluster.group(leader), left).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_does_not_hold_the_log_beyond_the_limit() {
    let mut cluster = purged_group(little_retained()).await;
    let throttle = Throttle::install(&cluster);
    let joined = join(&mut cluster).await;
    throttle.wait_for_piece().await;
    let begun = cluster.group(0).status().last_log_index;
    outlast_snapshots(cluster.group(0)).await;
    wait_for_purge(cluster.group(0), begun).await;
    // If the leader took another snapshot during the second transfer, a third transfer could follow.
    wait_for_last_snapshot(cluster.group(0)).await;
    throttle.open();
    joined.await.unwrap();
    cluster.assert_equal(0).await;
    assert_eq!(throttle.transfers(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_responds_too_slowly_does_not_hold_the_log_beyond_the_limit() {
    let cluster = Cluster::start(3, little_retained()).await;
    let leader = cluster.leader().await;
    propose(cluster.group(leader), "early").await.unwrap();
    cluster.assert_equal(leader).await;
    // The slow member gets one message with entries for each permit.
    let (slow, permits) = (cluster.members[(leader + 1) % 3].address, Arc::new(AtomicUsize::new(0)));
    let left = permits.clone();
    *cluster.faults.filter.lock() = Some(Box::new(move |address, request| {
        let is_limited = address == slow && matches!(request, RaftRequest::Append { entries: 1.., .. });
        let take = || left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok();
        (!is_limited || take()).then_some(Ok(()))
    }));
    let begun = cluster.group(leader).status().last_log_index;
    outlast_snapshots(cluster.group(leader)).await;
    permits.store(1, Ordering::SeqCst);
    wait_for_purge(cluster.group(leader), begun).await;
    permits.store(usize::MAX, Ordering::SeqCst);
    cluster.assert_equal(leader).await;
}

/// Lets a server join, and interrupts each transfer at its end until the same files have been offered twice in a row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_sends_no_file_again() {
    let mut cluster = purged_group(short_log()).await;
    let pieces = Arc::new(Mutex::new(0));
    let (counted, mut offered, mut interrupted) = (pieces.clone(), Vec::new(), Vec::new());
    *cluster.faults.filter.lock() = Some(Box::new(move |address, request| {
        match request {
            RaftRequest::SnapshotBegin { files, .. } => (offered, *counted.lock()) = (files.clone(), 0),
            RaftRequest::SnapshotPiece { .. } => *counted.lock() += 1,
            RaftRequest::SnapshotInstall { .. } if interrupted != offered => {
                interrupted = std::mem::take(&mut offered);
                return Some(Err(TransportError::Unreachable { address, reason: "cut by the test".into() }));
            }
            _ => {}
        }
        Some(Ok(()))
    }));
    join(&mut cluster).await.await.unwrap();
    cluster.assert_equal(0).await;
    assert_eq!(*pieces.lock(), 0, "pieces in the last transfer");
}
