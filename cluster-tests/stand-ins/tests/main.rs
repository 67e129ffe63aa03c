//! A small form of the benchmark. It asserts how many requests and bytes the leader handles, not how long it takes.

#![allow(clippy::expect_used, reason = "a test")]

mod listings;
mod small_files;

use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, allow_many_open_files, program};
use cairn_proto::limits::{DEFAULT_PARTITIONS, DEFAULT_REPLICAS, IDLE_INTERVAL};
use cairn_stand_ins::{Fleet, LocalCluster};
use tokio::time::{Instant, sleep, timeout};

const SERVERS: u64 = 12;
const DISKS: u64 = 12;
const CLIENTS: u64 = 100;
/// Only turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn idle_clients_send_little_and_servers_receive_only_changes() {
    allow_many_open_files();
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD.with_full_table() });
    let local = LocalCluster::open(cluster.data(), &program("cairnctl")).expect("the cluster");
    let fleet = Fleet::new(local).expect("a fleet");
    timeout(TIMEOUT, run(&fleet)).await.expect("the run ends").expect("the run succeeds");
}

async fn run(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.add_servers(0..SERVERS as usize).await?;
    fleet.settle().await?;
    fleet.add_idle_clients(0..CLIENTS as usize).await?;
    fleet.settle().await?;

    let (begun, table, _) = (Instant::now(), fleet.counts.table(), fleet.counts.take());
    fleet.fail_a_disk()?;
    while fleet.counts.table() == table || fleet.counts.peek().of("idle").0 < CLIENTS {
        sleep(Duration::from_millis(100)).await;
    }
    fleet.settle().await?;
    let (tally, intervals) = (fleet.counts.take(), 1 + begun.elapsed().as_secs() / IDLE_INTERVAL.as_secs());
    assert_eq!([tally.of("keep-alive").0, tally.of("poll").0], [0, 0], "{:?}", tally.requests);
    assert!(tally.of("idle").0 <= CLIENTS * intervals, "{:?}", tally.requests);
    let ((fetches, bytes), epochs) = (tally.of("table"), fleet.counts.table().0 - table.0);
    assert!((SERVERS..=SERVERS * epochs).contains(&fetches), "only the servers fetch tables: {:?}", tally.requests);
    // Each replica of the failed disk moves, which changes its row twice.
    let moves = u64::from(DEFAULT_PARTITIONS) * u64::from(DEFAULT_REPLICAS) / (SERVERS * DISKS);
    assert!(bytes / SERVERS / moves < 32, "{:?}", tally.requests);

    fleet.add_servers(SERVERS as usize..SERVERS as usize + 1).await?;
    while fleet.counts.peek().of("access list").0 < SERVERS + CLIENTS {
        sleep(Duration::from_millis(100)).await;
    }
    let (updates, bytes) = fleet.counts.take().of("access list");
    assert!(bytes / updates < 256, "{updates} updates of the access list took {bytes} bytes");
    Ok(())
}
