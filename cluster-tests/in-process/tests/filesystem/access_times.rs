//! A client with `strictatime` records every read, and sends the access times in batches.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{MemoryCluster, create_synced, impatient, mount_as, read, until};
use cairn_client::settings::MountSettings;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::AccessRule;

const PAUSE: Duration = Duration::from_millis(1);

fn strict() -> MountSettings {
    MountSettings { access_rule: AccessRule::Strict, ..impatient(false) }
}

#[tokio::test(start_paused = true)]
async fn a_busy_reader_sends_one_batch_per_delay() {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount_as(&cluster, strict()).await.filesystem;
    let (inode, handle) = create_synced(&filesystem, "file", b"bytes").await;
    // The file is read again while each batch is in flight.
    cluster.jitter_ms.store(50, Ordering::SeqCst);
    let (mut stored, begun) = (BTreeSet::from([cluster.attributes(inode).atime]), tokio::time::Instant::now());
    let mut shown = filesystem.reader.attributes(RequestId::random(), inode).await.expect("stat");
    while begun.elapsed() < 3 * strict().access_time_delay {
        tokio::time::sleep(PAUSE).await;
        read(&filesystem, handle).await;
        let before = std::mem::replace(
            &mut shown,
            filesystem.reader.attributes(RequestId::random(), inode).await.expect("stat"),
        );
        assert!(shown.atime > before.atime, "{before:?}, then {shown:?}");
        stored.insert(cluster.attributes(inode).atime);
    }
    assert!((2..=3).contains(&(stored.len() - 1)), "the cluster has had these times: {stored:?}");
    until("the last read is stored", || cluster.attributes(inode).atime == shown.atime).await;
}

#[tokio::test(start_paused = true)]
async fn an_older_cluster_applies_the_relative_rule_until_it_is_upgraded() {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount_as(&cluster, strict()).await.filesystem;
    let (inode, handle) = create_synced(&filesystem, "file", b"bytes").await;
    tokio::time::sleep(strict().access_time_delay).await;
    for (is_old, is_stored) in [(true, true), (true, false), (false, true)] {
        cluster.speaks_only_v2.store(is_old, Ordering::SeqCst);
        let before = cluster.attributes(inode);
        read(&filesystem, handle).await;
        tokio::time::sleep(2 * strict().access_time_delay).await;
        let after = cluster.attributes(inode);
        assert_eq!((after.atime > before.atime, after.ctime), (is_stored, before.ctime));
    }
}
