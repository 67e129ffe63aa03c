//! Measures what a disk that hangs costs the reads of its server's other disk. The speed of a shared machine varies by
//! more than that cost, so each rate is divided by that of a healthy cluster at the same time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, PowerLossHost, Seed, Shape, Stopped, drop_caches, random_bytes, wait_for, wait_until, write_config,
    write_synced,
};
use cairn_net::identity::Identity;
use cairn_net::transport::quic::QuicTransport;
use cairn_net::transport::request;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{DiskId, PoolId, RequestId};
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange};
use tokio::runtime::Runtime;

const BOUND: Duration = Duration::from_secs(60);
const BLOCK_BYTES: usize = 4 << 20;

/// Reads one block from one disk. A mount could not be made to keep asking a disk that hangs.
#[derive(Clone)]
struct Reader {
    transport: Arc<QuicTransport>,
    address: SocketAddr,
    range: GetRange,
}

impl Reader {
    async fn read(self) -> bool {
        let (id, get) = (RequestId::random(), ChunkRequest::Get { ranges: vec![self.range] });
        let sent = request::<_, ChunkReply>(
            &*self.transport,
            self.address,
            Service::Chunk,
            id,
            ATTEMPT_TIMEOUT,
            &get,
            Vec::new(),
        );
        let response = tokio::time::timeout(ATTEMPT_TIMEOUT, sent).await;
        matches!(response, Ok(Ok((_, data))) if data.len() == BLOCK_BYTES)
    }

    /// Reads from this disk and from the reference in turn for this many seconds. Returns the blocks per second of each.
    async fn rates(&self, reference: &Self, seconds: u64) -> [f64; 2] {
        let (begun, mut sums) = (Instant::now(), [(0_u32, Duration::ZERO); 2]);
        while begun.elapsed().as_secs() < seconds {
            for (reader, (blocks, time)) in [self, reference].into_iter().zip(&mut sums) {
                let asked = Instant::now();
                *blocks += u32::from(reader.clone().read().await);
                *time += asked.elapsed();
            }
        }
        assert!(sums[1].0 > 0, "the reference cannot be read");
        sums.map(|(blocks, time)| f64::from(blocks) / time.as_secs_f64())
    }

    /// Starts 50 reads a second.
    async fn keep_asking(self) {
        loop {
            tokio::spawn(self.clone().read());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Returns a reader for each disk of a cluster with one chunk server, the newest disk first. They share connections.
fn readers<const DISKS: usize>(cluster: &DevCluster, runtime: &Runtime) -> [Reader; DISKS] {
    let disks = wait_for("all disks", BOUND, || {
        let status = cluster.try_json(&["status"])?;
        let disks = status["nodes"].as_array()?.iter().filter_map(|node| node["disks"].as_array()).flatten();
        let disks = Vec::from_iter(disks.filter_map(|disk| disk["disk"].as_u64()).rev());
        <[u64; DISKS]>::try_from(disks).ok()
    });
    let identity = Identity::load(&cluster.settings("mount1").identity).expect("an identity");
    let transport = Arc::new(runtime.block_on(async { QuicTransport::new(&identity) }).expect("a transport"));
    let address = cluster.settings("chunk1").listen().expect("an address");
    let mut rng = Seed::new("stalled_disk").rng(0);
    disks.map(|disk| {
        let reader = wait_for("a block on the disk", BOUND, || {
            std::thread::sleep(Duration::from_millis(300));
            let data = random_bytes(&mut rng, BLOCK_BYTES);
            write_synced(cluster.mount(1).join(disk.to_string()), &data);
            let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&data) };
            let range = GetRange { block, disk: DiskId(disk as u32), offset: 0, length: BLOCK_BYTES as u32 };
            let reader = Reader { transport: transport.clone(), address, range };
            runtime.block_on(reader.clone().read()).then_some(reader)
        });
        wait_until("the partitions to settle", BOUND, || cluster.status().moving_partitions == Some(0));
        reader
    })
}

#[test]
fn the_other_disk_is_read_beside_a_stalled_one_in_time() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let outside = cluster.outside();
    let host = PowerLossHost::start(&outside, &outside.join("backing"), &["disk"]);
    let mut config = cluster.settings("chunk1");
    config.disks = config.disks().expect("a disk");
    config.disks.push(outside.join("disk/second"));
    config.capacity_bytes = 4 << 30;
    write_config(cluster.config("chunk1"), &config);
    cluster.kill9("chunk1");
    cluster.prepare_start("chunk1").go();
    let (healthy, runtime) = (DevCluster::with_shape(Shape::of(1)), Runtime::new().expect("a runtime"));
    let ([bad, good], [reference]) = (readers(&cluster, &runtime), readers(&healthy, &runtime));

    let (mut usual, mut beside) = (0.0, 0.0);
    for _ in 0..5 {
        let rates = |seconds| runtime.block_on(good.rates(&reference, seconds));
        let before = rates(3);
        let stopped = Stopped::new(host.pid());
        // The server reads a cached block without its disk, and the scrub of a running disk would cache it again.
        drop_caches();
        let asking = runtime.spawn(bad.clone().keep_asking());
        let [onset, during] = [5, 3].map(rates);
        eprintln!("blocks a second: {before:.0?} before the stall, {onset:.0?} in its first 5 s, {during:.0?} later");
        usual += before[0] / before[1];
        beside += during[0] / during[1];
        assert!(!runtime.block_on(bad.clone().read()), "the disk hangs");
        asking.abort();
        drop(stopped);
        wait_until("the disk to return", BOUND, || runtime.block_on(bad.clone().read()));
    }
    cluster.down();
    healthy.down();
    eprintln!("the other disk keeps {:.3} of its speed", beside / usual);
    assert!(beside > 0.9 * usual);
}
