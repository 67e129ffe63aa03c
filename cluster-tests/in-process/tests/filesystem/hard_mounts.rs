//! The calls of a hard mount outlast any outage, and a call that is in flight when its session expires takes effect once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::gate::Need;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::lifecycle::request::{Admission, Wait};
use cairn_client::lifecycle::serving::Serving;
use cairn_client::open_files::OpenOptions;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::absence_support::SESSION_TIMEOUT;
use super::handover_support::{REQUEST, SECOND, mapped_write, stored};
use super::late_requests::request;
use crate::memory_cluster::{
    MemoryCluster, Mount, caller, create, impatient, look_up, mount_as, name, read_write, until, write,
};

type Attempt<T> = BoxFuture<'static, Result<T, ClientError>>;
type Running<T> = JoinHandle<Result<T, ClientError>>;

/// A hard mount that sends each namespace operation at once, and a second client.
struct Site {
    cluster: Arc<MemoryCluster>,
    mount: Mount,
    serving: Arc<Serving>,
    other: Arc<Filesystem>,
}

impl Site {
    /// The clients may buffer `granted` bytes.
    async fn start(granted: u64) -> Self {
        let cluster = MemoryCluster::with_session_timeout(SESSION_TIMEOUT).await;
        cluster.granted.store(granted, Ordering::SeqCst);
        let mount = mount_as(&cluster, MountSettings { is_hard: true, ..impatient(false) }).await;
        let other = mount_as(&cluster, impatient(false)).await.filesystem;
        Self { serving: Arc::new(Serving::new(mount.filesystem.clone())), cluster, mount, other }
    }

    /// Starts a call as the adapter does.
    fn call<T: Send + 'static>(&self, work: impl FnMut(Arc<Filesystem>) -> Attempt<T> + Send + 'static) -> Running<T> {
        self.send(move |admission: Admission| async move { admission.repeat(work).await }.boxed())
    }

    fn send<T: Send + 'static>(&self, work: impl FnOnce(Admission) -> Attempt<T> + Send + 'static) -> Running<T> {
        let (serving, kind) = (self.serving.clone(), (InodeId::ROOT, Need::Nothing, Wait::UntilDeadline));
        tokio::spawn(async move { request(&serving, kind, None, work).await })
    }

    fn append(&self, (inode, handle): (InodeId, u64), data: Bytes) -> Running<u32> {
        let append =
            KernelWrite { stores_mapping: false, append: true, past_pages: true, ..mapped_write(inode, handle) };
        self.call(move |core| {
            let data = data.clone();
            async move { core.kernel_writes.write(caller(), append, data, None).await }.boxed()
        })
    }

    fn cut_off(&self) {
        self.cluster.cut_off(self.mount.session, true);
    }

    /// Lets the session expire, and then resumes it as `Connector` does.
    async fn expire_and_return(&mut self) {
        sleep(SESSION_TIMEOUT + 10 * SECOND).await;
        let lost = self.serving.core();
        self.cluster.cut_off(self.mount.session, false);
        until("the client knows of the expiry", || lost.has_lost_its_session()).await;
        self.mount = self.mount.reconnect(&lost.remains()).await;
        let leftovers = self.mount.filesystem.inherit(&lost).await.expect("a session");
        self.serving.replace(self.mount.filesystem.clone());
        self.mount.filesystem.drop_leftovers(leftovers).await;
    }
}

async fn result<T>(call: Running<T>) -> T {
    timeout(60 * SECOND, call).await.expect("the call ends").expect("no panic").expect("the call succeeds")
}

#[tokio::test(start_paused = true)]
async fn calls_outlast_a_partition_of_an_hour() {
    let mut site = Site::start(u64::MAX).await;
    let core = site.serving.core();
    let (log, (file, handle)) = (stored(&core, "log", b"a").await, stored(&core, "file", b"old").await);
    site.cut_off();
    write(&core, handle, 0, b"new").await;
    let syncing = site.send(move |it| async move { it.sync(REQUEST, handle, SyncScope::Everything).await }.boxed());
    let making = site.call(|core| {
        async move { core.names.make_node(caller(), InodeId::ROOT, name("made"), NewNode::Directory, 0o755).await }
            .boxed()
    });
    let asking = site.call(|core| async move { core.lookups.space(caller(), InodeId::ROOT).await.map(drop) }.boxed());
    sleep(20 * SECOND).await;
    let appending = site.append(log, Bytes::from_static(b"b"));
    sleep(3600 * SECOND).await;
    assert!(!(syncing.is_finished() || making.is_finished() || asking.is_finished() || appending.is_finished()));

    site.expire_and_return().await;
    result(syncing).await;
    result(asking).await;
    assert_eq!(site.cluster.contents(file), b"new");
    assert_eq!(Some(result(making).await.inode), look_up(&site.other, InodeId::ROOT, "made").await);
    assert_eq!(result(appending).await, 1);
    sleep(5 * SECOND).await;
    assert_eq!(site.cluster.contents(log.0), b"ab");
}

#[tokio::test(start_paused = true)]
async fn a_write_outlasts_the_chunk_servers_unless_its_caller_is_killed() {
    let site = Site::start(0).await;
    let (inode, handle) = stored(&site.serving.core(), "log", b"a").await;
    site.cluster.failing_puts.store(u32::MAX, Ordering::SeqCst);
    let data = Bytes::from(vec![7; 200_000]);
    let appending = site.append((inode, handle), data.clone());

    let (_, doomed) = stored(&site.serving.core(), "doomed", b"a").await;
    let attempt = move |core: Arc<Filesystem>| {
        let data = data.clone();
        async move { core.writer.write(caller(), &*core.handles.handle(doomed)?, 0, data).await }.boxed()
    };
    let work = move |admission: Admission| async move { admission.repeat(attempt).await };
    let killed = request(&site.serving, (InodeId::ROOT, Need::Write, Wait::UntilDeadline), Some(SECOND), work);
    assert!(timeout(60 * SECOND, killed).await.expect("the signal ends the call").is_err());

    sleep(60 * SECOND).await;
    assert!(!appending.is_finished());
    site.cluster.failing_puts.store(0, Ordering::SeqCst);
    assert_eq!(result(appending).await, 200_000);
    assert_eq!(site.cluster.attributes(inode).size, 200_001);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_calls_that_are_waiting() {
    let site = Site::start(u64::MAX).await;
    site.cut_off();
    let asking = site.call(|core| async move { core.lookups.space(caller(), InodeId::ROOT).await.map(drop) }.boxed());
    sleep(60 * SECOND).await;
    assert!(!asking.is_finished());
    site.serving.shut_down(|| ()).await.expect("nothing is unstored");
    let ended = timeout(SECOND, asking).await.expect("the call ends").expect("no panic");
    assert!(matches!(ended, Err(ClientError::TimedOut { .. })), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn an_append_whose_response_is_lost_with_the_session_is_not_repeated() {
    let mut site = Site::start(0).await;
    let (cluster, log) = (site.cluster.clone(), stored(&site.serving.core(), "log", b"a").await);
    let commits = cluster.commits.lock().await;
    let appending = site.append(log, Bytes::from_static(b"b"));
    sleep(SECOND).await;
    site.cut_off();
    // The client has given its attempt up by then.
    sleep(6 * SECOND).await;
    drop(commits);
    sleep(2 * SECOND).await;
    assert_eq!((cluster.contents(log.0), appending.is_finished()), (b"ab".to_vec(), false));
    site.expire_and_return().await;
    assert_eq!(result(appending).await, 1);
    assert_eq!(cluster.contents(log.0), b"ab");
}

#[tokio::test(start_paused = true)]
async fn a_removal_whose_response_is_lost_with_the_session_spares_the_next_file() {
    let mut site = Site::start(u64::MAX).await;
    let (cluster, core) = (site.cluster.clone(), site.serving.core());
    core.names.make_node(caller(), InodeId::ROOT, name("name"), NewNode::File, 0o644).await.expect("mknod");
    let removals = cluster.removals.lock().await;
    let removing =
        site.call(|core| async move { core.names.unlink(caller(), InodeId::ROOT, name("name")).await }.boxed());
    sleep(SECOND).await;
    site.cut_off();
    sleep(6 * SECOND).await;
    drop(removals);
    assert_eq!((look_up(&site.other, InodeId::ROOT, "name").await, removing.is_finished()), (None, false));
    let (next, _) = create(&site.other, "name").await;
    site.expire_and_return().await;
    result(removing).await;
    assert_eq!(look_up(&site.other, InodeId::ROOT, "name").await, Some(next));
}

#[tokio::test(start_paused = true)]
async fn an_exclusive_create_whose_response_is_lost_with_the_session_opens_its_file() {
    let mut site = Site::start(u64::MAX).await;
    // The request arrives after 3 s, and its response after the client has given the attempt up.
    site.cluster.latency_ms.store(3000, Ordering::SeqCst);
    let options = OpenOptions { exclusive: true, ..read_write() };
    let creating = site.call(move |core| {
        async move { core.handles.create(caller(), InodeId::ROOT, name("lock"), 0o644, options).await }.boxed()
    });
    sleep(9 * SECOND / 2).await;
    site.cut_off();
    site.cluster.latency_ms.store(0, Ordering::SeqCst);
    sleep(5 * SECOND).await;
    assert_eq!((site.cluster.attributes(InodeId::ROOT).size, creating.is_finished()), (1, false));
    site.expire_and_return().await;
    let (made, handle) = result(creating).await;
    write(&site.serving.core(), handle, 0, b"mine").await;
    assert_eq!(look_up(&site.other, InodeId::ROOT, "lock").await, Some(made.inode));
    assert_eq!(site.cluster.contents(made.inode), b"mine");
}
