//! Measures what a disk that hangs costs the reads of its server's other disk.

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

    /// Reads for this many seconds, and returns the blocks per second.
    async fn rate(&self, seconds: u64) -> f64 {
        let (begun, mut blocks) = (Instant::now(), 0_u32);
        while begun.elapsed().as_secs() < seconds {
            blocks += u32::from(self.clone().read().await);
        }
        f64::from(blocks) / begun.elapsed().as_secs_f64()
    }

    /// Starts 50 reads a second.
    async fn keep_asking(self) {
        loop {
            tokio::spawn(self.clone().read());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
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
    let disks = wait_for("both disks", BOUND, || {
        let status = cluster.try_json(&["status"])?;
        let disks = status["nodes"].as_array()?.iter().filter_map(|node| node["disks"].as_array()).flatten();
        let disks = Vec::from_iter(disks.filter_map(|disk| disk["disk"].as_u64()));
        <[u64; 2]>::try_from(disks).ok()
    });

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let identity = Identity::load(&cluster.settings("mount1").identity).expect("an identity");
    let transport = Arc::new(runtime.block_on(async { QuicTransport::new(&identity) }).expect("a transport"));
    let (address, mut rng) = (config.listen().expect("an address"), Seed::new("stalled_disk").rng(0));
    let mut reader_of = |disk: u64| {
        wait_for("a block on the disk", BOUND, || {
            std::thread::sleep(Duration::from_millis(300));
            let data = random_bytes(&mut rng, BLOCK_BYTES);
            write_synced(cluster.mount(1).join(disk.to_string()), &data);
            let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&data) };
            let range = GetRange { block, disk: DiskId(disk as u32), offset: 0, length: BLOCK_BYTES as u32 };
            let reader = Reader { transport: transport.clone(), address, range };
            runtime.block_on(reader.clone().read()).then_some(reader)
        })
    };
    let bad = reader_of(disks[1]);
    wait_until("the partitions to settle", BOUND, || cluster.status().moving_partitions == Some(0));
    let good = reader_of(disks[0]);

    let (mut usual, mut beside) = (0.0_f64, 0.0_f64);
    for _ in 0..3 {
        drop_caches();
        let before = runtime.block_on(good.rate(3));
        let (stopped, asking) = (Stopped::new(host.pid()), runtime.spawn(bad.clone().keep_asking()));
        let [onset, during] = [5, 3].map(|seconds| runtime.block_on(good.rate(seconds)));
        eprintln!("blocks a second: {before:.0} before the stall, {onset:.0} in its first 5 s, {during:.0} later");
        (usual, beside) = (usual.max(before), beside.max(during));
        assert!(!runtime.block_on(bad.clone().read()), "the disk hangs");
        asking.abort();
        drop(stopped);
        wait_until("the disk to return", BOUND, || runtime.block_on(bad.clone().read()));
    }
    cluster.down();
    assert!(beside > 0.9 * usual, "{beside:.0} blocks a second instead of {usual:.0}");
}
