//! A release never depends on the kernel. The kernel in these tests takes a chosen time to invalidate pages, or never
//! finishes.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use super::handover_support::slow_write;
use crate::memory_cluster::{
    MemoryCluster, caller, chmod, create, create_written, make_directory, mount, one_mount, read_only, read_write,
    sync, truncate, two_mounts, until, write,
};
use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::calls::release_task::as_release;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tracing::field::Field;
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber, span};

use super::handover_support::mapped_write;

const NEVER: Duration = Duration::from_secs(1_000_000);

struct SlowKernel {
    delay: Duration,
    /// The inodes whose attributes were invalidated without their pages.
    attributes: Mutex<Vec<InodeId>>,
}

impl SlowKernel {
    fn of(filesystem: &Filesystem, delay: Duration) -> Arc<Self> {
        let kernel = Arc::new(Self { delay, attributes: Mutex::default() });
        filesystem.set_kernel(kernel.clone());
        kernel
    }
}

#[async_trait]
impl KernelCaches for SlowKernel {
    async fn invalidate_attributes(&self, inode: InodeId) {
        self.attributes.lock().push(inode);
    }
    fn invalidate_acls(&self, _inode: InodeId) {}
    async fn invalidate_names(&self, _directory: InodeId) {}
    async fn invalidate_pages(&self, _inode: InodeId) {
        sleep(self.delay).await;
    }
    async fn invalidate_range(&self, inode: InodeId, _offset: u64, _length: u64) -> bool {
        self.invalidate_pages(inode).await;
        true
    }
    async fn begin_to_invalidate_pages(&self, _inode: InodeId, _gone: Box<dyn FnOnce() + Send>) {}
    async fn knows(&self, _inode: InodeId) -> bool {
        true
    }
    fn expected_directory(&self, _parent: InodeId, _name: &Name) -> Option<InodeId> {
        None
    }
}

/// Collects the log messages of this thread that report a forbidden wait.
#[derive(Clone, Default)]
struct ForbiddenWaits(Arc<Mutex<Vec<String>>>);

impl ForbiddenWaits {
    fn watch() -> (Self, DefaultGuard) {
        let waits = Self::default();
        (waits.clone(), tracing::subscriber::set_default(waits))
    }

    fn take(&self) -> String {
        std::mem::take(&mut *self.0.lock()).join("\n")
    }
}

impl Subscriber for ForbiddenWaits {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() == Level::ERROR
    }
    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |_: &Field, value: &dyn Debug| text += &format!("{value:?} "));
        self.0.lock().extend(text.contains("forbidden wait").then_some(text));
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

async fn milliseconds_of(work: impl Future<Output = ()>) -> u128 {
    let begun = Instant::now();
    work.await;
    begun.elapsed().as_millis()
}

/// Returns how long a `stat` waits for the holder of the exclusive lease, and whether pages remained unleased.
async fn exclusive_recall(delay: Duration) -> (u128, bool) {
    let (cluster, holder, other) = two_mounts().await;
    let (inode, handle) = create_written(&holder, "file", b"buffered").await;
    let kernel = SlowKernel::of(&holder, delay);
    let stat = async { assert_eq!(other.reader.attributes(RequestId::random(), inode).await.expect("stat").size, 8) };
    let took = milliseconds_of(stat).await;
    assert_eq!(cluster.contents(inode), b"buffered");
    sync(&holder, handle).await.expect("nothing was lost");
    let is_unleased = holder.cache.pages().has_unleased_pages(inode);
    assert_eq!(kernel.attributes.lock().contains(&inode), is_unleased, "a read must first ask for the attributes");
    (took, is_unleased)
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_recall_waits_at_most_a_second_for_the_kernel() {
    let outcome = exclusive_recall(Duration::from_millis(950)).await;
    assert!(matches!(outcome, (950..1000, false)), "{outcome:?}");
    let outcome = exclusive_recall(NEVER).await;
    assert!(matches!(outcome, (1000..1100, true)), "{outcome:?}");
}

/// Returns how long a change waits for a reader's shared lease, and whether pages remained unleased.
async fn shared_recall(delay: Duration) -> (u128, bool) {
    let cluster = MemoryCluster::start().await;
    let (reader, other) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    let (inode, handle) = create(&other, "file").await;
    other.handles.release(handle);
    reader.filesystem.handles.open(caller(), inode, read_only()).await.expect("open");
    SlowKernel::of(&reader.filesystem, delay);
    let epoch = reader.leases.read().generation;
    let took = milliseconds_of(truncate(&other, inode, 1)).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(reader.leases.read().generation, epoch, "the reader keeps its other leases");
    (took, reader.filesystem.cache.pages().has_unleased_pages(inode))
}

#[tokio::test(start_paused = true)]
async fn a_shared_recall_stops_waiting_for_the_kernel_before_the_leases_expire() {
    let outcome = shared_recall(Duration::from_millis(700)).await;
    assert!(matches!(outcome, (700..750, false)), "{outcome:?}");
    let outcome = shared_recall(NEVER).await;
    assert!(matches!(outcome, (750..800, true)), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn reads_wait_until_the_pages_that_a_recall_has_left_are_gone() {
    let (_cluster, holder, other) = two_mounts().await;
    let (inode, _handle) = create(&holder, "file").await;
    SlowKernel::of(&holder, Duration::from_secs(5));
    chmod(&other, inode, 0o600).await;
    sleep(Duration::from_secs(1)).await;
    holder.reader.attributes(RequestId::random(), inode).await.expect("stat");
    assert_eq!(holder.cache.attribute_ttl(inode), Duration::ZERO);
    let reads = join_all([(); 4].map(|()| milliseconds_of(holder.cache.pages().drop_unleased(inode))));
    assert_eq!(reads.await, [5000; 4], "they share one invalidation");
    assert!(!holder.cache.pages().has_unleased_pages(inode));
    holder.reader.attributes(RequestId::random(), inode).await.expect("stat");
    assert!(holder.cache.attribute_ttl(inode) > Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_new_epoch_has_one_time_limit_for_all_files() {
    let cluster = MemoryCluster::start().await;
    let (reader, writer) = (mount(&cluster).await, mount(&cluster).await.filesystem);
    let mut files = Vec::new();
    for number in 0..100 {
        let (inode, handle) = create(&writer, &number.to_string()).await;
        reader.filesystem.handles.open(caller(), inode, read_only()).await.expect("open");
        files.push((inode, handle));
    }
    SlowKernel::of(&reader.filesystem, NEVER);
    cluster.cut_off(reader.session, true);
    for (_, handle) in &files {
        write(&writer, *handle, 0, b"new").await;
        sync(&writer, *handle).await.expect("fsync");
    }
    let epoch = reader.leases.read().generation;
    cluster.cut_off(reader.session, false);
    until("a new epoch", || reader.leases.read().generation != epoch).await;
    let took = milliseconds_of(until("valid leases", || reader.leases.read().shared_valid())).await;
    assert!(took < 1000, "{took} ms");
    assert!(files.iter().all(|(inode, _)| reader.filesystem.cache.pages().has_unleased_pages(*inode)));
}

#[tokio::test(start_paused = true)]
async fn clients_swap_their_files_although_no_invalidation_finishes() {
    let (forbidden, _watching) = ForbiddenWaits::watch();
    let cluster = MemoryCluster::start().await;
    let clients = [mount(&cluster).await.filesystem, mount(&cluster).await.filesystem];
    let third = mount(&cluster).await.filesystem;
    let mut files = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        // A client uses its operation log once it has created a directory.
        make_directory(client, InodeId::ROOT, &format!("own{number}"), 0o755).await;
        let (inode, handle) = create(client, &number.to_string()).await;
        files.push((inode, handle));
    }
    for (client, (_, handle)) in clients.iter().zip(&files) {
        SlowKernel::of(client, NEVER);
        write(client, *handle, 0, b"first ").await;
    }
    let take_over = clients.iter().zip(files.iter().rev()).map(async |(client, (inode, _))| {
        let open = async { client.handles.open(caller(), *inode, read_write()).await.expect("open") };
        let begun = Instant::now();
        let (handle, attributes) = tokio::join!(open, third.reader.attributes(RequestId::random(), *inode));
        assert!(attributes.expect("stat").size >= 6);
        assert!(begun.elapsed() < Duration::from_millis(2100), "{:?}", begun.elapsed());
        write(client, handle, 6, b"second").await;
        sync(client, handle).await.expect("fsync");
    });
    join_all(take_over).await;
    for (client, (inode, handle)) in clients.iter().zip(files) {
        sync(client, handle).await.expect("nothing was lost");
        assert_eq!(cluster.contents(inode), b"first second");
    }
    assert_eq!(forbidden.take(), "");
}

#[tokio::test(start_paused = true)]
async fn a_release_that_waits_like_an_applications_call_is_reported() {
    let (forbidden, _watching) = ForbiddenWaits::watch();
    let (_cluster, client, other) = two_mounts().await;
    let (own, handle) = create(&client, "own").await;
    let (foreign, _) = create(&other, "foreign").await;
    write(&client, handle, 0, b"buffered").await;
    other.reader.attributes(RequestId::random(), own).await.expect("stat");
    assert_eq!(forbidden.take(), "", "calls and recalls keep the rules");

    as_release(client.reader.attributes(RequestId::random(), foreign)).await.expect("stat");
    assert!(forbidden.take().contains("a query"));
    as_release(client.handles.open(caller(), foreign, read_write())).await.expect("open");
    let waits = forbidden.take();
    assert!(waits.contains("the registration of a file") && waits.contains("an unreserved request slot"), "{waits}");
    let (_, handle) = create_written(&client, "synced", b"buffered").await;
    as_release(sync(&client, handle)).await.expect("fsync");
    assert!(forbidden.take().contains("the order of a file's changes"));
}

/// A child process closes its copy of a descriptor without looking at the result.
#[tokio::test(start_paused = true)]
async fn every_close_reports_a_rejected_writeback_until_an_fsync_has() {
    let (_cluster, client) = one_mount().await;
    let (inode, number) = create(&client, "mapped").await;
    let handle = client.handles.handle(number).expect("a handle");
    let beyond_the_limit = KernelWrite { offset: u64::MAX - 1, ..mapped_write(inode, number) };
    let reply = slow_write(&client, beyond_the_limit, Bytes::from_static(b"map")).await;
    assert_eq!(reply, Ok(3), "the kernel must not report the failure a second time");
    for _ in 0..2 {
        client.writeback.flush(RequestId::random(), &handle).await.expect_err("close");
    }
    sync(&client, number).await.expect_err("fsync");
    sync(&client, number).await.expect("the failure has been reported");
    client.writeback.flush(RequestId::random(), &handle).await.expect("close");
}
