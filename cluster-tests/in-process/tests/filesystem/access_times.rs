//! A client with `strictatime` records every read, and sends the access times in batches. Under `relatime`, a mere open
//! does not replace an access time that an application has just chosen.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, create_synced, impatient, mount_as, one_mount, read, read_only, store_file, until,
};
use cairn_client::open_files::KernelPages;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::{AccessRule, AttributeChanges, TimeChange};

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

/// If the kernel keeps its pages, the client sees no reads, and counts the open as one.
#[tokio::test(start_paused = true)]
async fn an_open_spares_the_chosen_access_times_of_the_last_64_inodes() {
    for (later, expected) in [(63, KernelPages::Renew), (64, KernelPages::Keep)] {
        let ((cluster, core), mut inodes) = (one_mount().await, Vec::new());
        for number in 0..=later {
            inodes.push(store_file(&core, InodeId::ROOT, &number.to_string(), 0o644, b"bytes").await);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        let pages_at_open = async || {
            let handle = core.handles.open(caller(), inodes[0], read_only()).await.expect("open");
            let pages = core.handles.handle(handle).expect("an open file").pages;
            core.handles.release(handle);
            pages
        };
        pages_at_open().await;
        for inode in &inodes {
            // A time before the birth would be spared in any case.
            let atime = Some(TimeChange::At(cluster.attributes(*inode).btime));
            let changes = AttributeChanges { atime, ..AttributeChanges::default() };
            core.updates.set_attributes(caller(), *inode, changes).await.expect("utimes");
        }
        assert_eq!(pages_at_open().await, expected, "{later} later inodes");
    }
}
