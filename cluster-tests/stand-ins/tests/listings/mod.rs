//! Measures what listings cost, and how much the large listings of one client delay another client.

use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program};
use cairn_stand_ins::{Fleet, LocalCluster, Writer};
use futures::future::join_all;
use tokio::time::Instant;

/// The number of large listings that the busy client keeps in flight.
const AT_ONCE: usize = 32;

/// Repeats a listing for some seconds, and returns the times in ascending order.
async fn time_listings(client: &Writer, entries: u32, seconds: u64) -> Vec<Duration> {
    let (end, mut times) = (Instant::now() + Duration::from_secs(seconds), Vec::new());
    while Instant::now() < end {
        let begun = Instant::now();
        client.list(entries).await.expect("a listing");
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    times
}

/// Prints a summary of the times, and returns their median.
fn report(what: &str, times: &[Duration]) -> Duration {
    let [median, high] = [50, 99].map(|percent| times[times.len() * percent / 100]);
    eprintln!("{what}: {} listings, median {median:.2?}, 99% within {high:.2?}", times.len());
    median
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_small_listing_overtakes_the_large_ones_of_another_client_in_time() {
    let cluster = DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD });
    let local = LocalCluster::open(cluster.data(), &program("cairnctl")).expect("the cluster");
    let fleet = Fleet::new(local).expect("a fleet");
    let mut clients = fleet.add_writers(0..2, &cluster.mount(1)).await.expect("two clients");
    for client in [0, 0, 0, 0, 1] {
        clients[client].create(1024).await.expect("files");
    }
    for entries in [10, 50, 100, 4096] {
        report(&format!("{entries} entries, alone"), &time_listings(&clients[0], entries, 2).await);
    }
    fleet.counts.take();
    let busy = join_all((0..AT_ONCE).map(|_| time_listings(&clients[0], 4096, 8)));
    let (large, small) = tokio::join!(busy, time_listings(&clients[1], 10, 8));
    let mut large = large.concat();
    large.sort_unstable();
    let large = report(&format!("4096 entries, {AT_ONCE} at once"), &large);
    let small = report("10 entries, beside them", &small);
    let keep_alive = fleet.counts.take().slowest_keep_alive;
    eprintln!("slowest keep-alive: {keep_alive:.2?}");
    assert!(small < large / 10 && keep_alive < Duration::from_secs(1));
}
