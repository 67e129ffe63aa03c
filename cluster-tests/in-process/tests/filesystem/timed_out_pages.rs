//! The writeback of a mapping that has timed out is stored later, in order, and undoes no other change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::filesystem::writeback::SyncScope;
use cairn_client::filesystem::writes::Buffering;
use cairn_client::lifecycle::request::{Admission, Wait};
use cairn_client::lifecycle::serving::Serving;
use cairn_client::open_files::OpenOptions;
use cairn_proto::ids::InodeId;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::absence_support::{Absence, Scene};
use super::handover_support::{REQUEST, SECOND, lock, mapped_write, slow_write};
use super::late_pages::Mapped;
use super::late_requests::request;
use super::timed_out_changes::time_out;
use crate::memory_cluster::{caller, create, name, read, read_write, sync, try_write};

/// Lets a writeback time out. It continues on the `Filesystem` that is sent, until it has a result.
async fn return_page(
    client: &Arc<Filesystem>,
    (inode, handle): (InodeId, u64),
    page: &'static str,
) -> impl FnOnce(&Arc<Filesystem>) + use<> {
    let (client, (go, next)) = (client.clone(), oneshot::channel::<Arc<Filesystem>>());
    time_out(async move {
        let mut returned = client.kernel_writes.receive(mapped_write(inode, handle), Bytes::from(page));
        drop(client);
        let next = next.await.expect("a file system");
        loop {
            if let Some(result) = next.kernel_writes.store(caller(), &mut returned).await {
                return result;
            }
        }
    })
    .await;
    move |next| drop(go.send(next.clone()))
}

/// Sends a writeback as the adapter does, and waits until it has timed out.
async fn write_back_too_slow(serving: &Arc<Serving>, (inode, handle): (InodeId, u64), page: &'static str) {
    let work = async move |it: Admission| it.write_back(caller(), mapped_write(inode, handle), page.into()).await;
    let result = request(serving, (inode, Need::Nothing, Wait::Release), None, work).await;
    assert!(matches!(result, Err(ClientError::TimedOut { .. })), "{result:?}");
}

const PAGE: &str = "the mapped page";

/// Returns a client that is cut off, and an open file whose only copy of a page it has.
async fn with_late_page() -> (Scene, Arc<Serving>, (InodeId, u64)) {
    let scene = Scene::lazy().await;
    let core = scene.client.core();
    let (inode, handle) = scene.put(&core, "mapped", &[b'.'; PAGE.len()]).await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    scene.client.cluster.cut_off(scene.client.mount.session, true);
    sleep(12 * SECOND).await;
    let serving = Arc::new(Serving::new(core));
    write_back_too_slow(&serving, (inode, handle), PAGE).await;
    (scene, serving, (inode, handle))
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_saves_a_late_page_and_fails() {
    let (scene, serving, (_, handle)) = with_late_page().await;
    serving.release(handle);
    assert!(serving.core().unstored.may_have_any() && serving.core().store_within(SECOND).await.is_err());
    assert_eq!(serving.shut_down(|| ()).await.map_err(|unstored| unstored.bytes), Err(PAGE.len() as u64));
    assert!(scene.client.has_recovered(PAGE.as_bytes()));
}

#[tokio::test(start_paused = true)]
async fn a_late_page_keeps_its_file_open_and_an_fsync_of_any_directory_stores_it() {
    let (scene, serving, (inode, handle)) = with_late_page().await;
    serving.release(handle);
    scene.client.cluster.cut_off(scene.client.mount.session, false);
    let listing = serving.core().directories.open_directory(InodeId::ROOT);
    let work = async move |admission: Admission| admission.sync_directory(caller(), listing).await;
    request(&serving, (InodeId::ROOT, Need::Nothing, Wait::UntilDeadline), None, work).await.expect("fsync");
    assert_eq!(scene.client.cluster.contents(inode), PAGE.as_bytes());
}

#[tokio::test(start_paused = true)]
async fn the_first_fsync_after_an_expiry_or_a_crash_reports_a_late_page() {
    for absence in [Absence::Expiry, Absence::Crash] {
        let (mut scene, mut serving, (inode, handle)) = with_late_page().await;
        scene.client.leave(absence).await;
        scene.client.cluster.cut_off(scene.client.mount.session, false);
        scene.client.come_back(absence).await;
        match absence {
            Absence::Crash => serving = Arc::new(Serving::new(scene.client.core())),
            _ => serving.replace(scene.client.core()),
        }
        for reports in [true, false] {
            let work = async move |admission: Admission| admission.sync(REQUEST, handle, SyncScope::Everything).await;
            let synced = request(&serving, (inode, Need::Handle(handle), Wait::UntilDeadline), None, work).await;
            assert_eq!(synced.is_err(), reports, "{absence:?}");
        }
        assert!(scene.client.has_recovered(PAGE.as_bytes()), "{absence:?}");
    }
}

impl Mapped {
    async fn return_page(&self, page: &'static str) -> impl FnOnce(&Arc<Filesystem>) + use<> {
        return_page(&self.client, (self.inode, self.handle), page).await
    }

    /// Returns whether an fsync succeeds after a while, and the start of the file.
    async fn outcome(&self) -> (bool, String) {
        sleep(30 * SECOND).await;
        (sync(&self.client, self.handle).await.is_ok(), self.stored().await)
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_outlasts_a_partition() {
    // After 10 s, requests wait for the session before they do anything else.
    for (seconds, length) in [(2, 8), (12, 8), (2, 100_000), (12, 100_000)] {
        let mapped = Mapped::new(length).await;
        mapped.cluster.cut_off(mapped.mount.session, true);
        sleep(seconds * SECOND).await;
        let serving = Arc::new(Serving::new(mapped.client.clone()));
        write_back_too_slow(&serving, (mapped.inode, mapped.handle), "A.A.....").await;
        mapped.other_writes(4, "B").await;
        sleep(120 * SECOND).await;
        mapped.cluster.cut_off(mapped.mount.session, false);
        assert_eq!(mapped.outcome().await, (true, "A.A.B...".to_owned()), "{seconds} s, {length} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_that_the_kernel_has_dropped_meanwhile_adds_only_its_stores() {
    let mapped = Mapped::new(8).await;
    let go = mapped.return_page("A.A.....").await;
    mapped.other_writes(4, "B").await;
    go(&mapped.client);
    assert_eq!(mapped.outcome().await, (true, "A.A.B...".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn the_versions_of_a_page_are_stored_in_order() {
    let mapped = Mapped::new(8).await;
    let (older, newer) = (mapped.return_page("1.......").await, mapped.return_page("2.......").await);
    newer(&mapped.client);
    sleep(SECOND).await;
    older(&mapped.client);
    assert_eq!(mapped.outcome().await, (true, "2.......".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn later_requests_for_the_file_wait() {
    let mapped = Mapped::new(8).await;
    let (client, inode, handle) = (&mapped.client, mapped.inode, mapped.handle);
    try_write(client, handle, 7, b"!").await.expect("write");
    read(client, handle).await;
    assert!(client.reader.try_read(&client.handles.handle(handle).expect("open"), 0, 8).is_some());
    let go = mapped.return_page("A......!").await;
    assert!(client.reader.try_read(&client.handles.handle(handle).expect("open"), 0, 8).is_none());
    let newer = client.kernel_writes.try_write(caller(), &mapped_write(inode, handle), b"B......!", None);
    assert_eq!(newer, Buffering::MustWait);
    for need in [Need::Handle(handle), Need::Change(inode), Need::Data(inode, None), Need::Emptying(inode, None)] {
        assert!(timeout(SECOND, client.gate.admit(&Access { user: None, need })).await.is_err());
    }
    client.gate.admit(&Access { user: None, need: Need::Change(InodeId::ROOT) }).await.expect("another inode");
    let (written, ()) = tokio::join!(try_write(client, handle, 0, b"W"), async {
        sleep(SECOND).await;
        go(client);
    });
    assert_eq!((written, mapped.outcome().await), (Ok(1), (true, "W......!".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn a_page_is_saved_and_reported_after_its_third_timeout() {
    for timeouts in [2, 3] {
        let scene = Scene::lazy().await;
        let (core, cluster) = (scene.client.core(), &scene.client.cluster);
        let (inode, theirs) = scene.put(&scene.other, "mapped", &[b'.'; 100_000]).await;
        let handle = core.handles.open(caller(), inode, read_write()).await.expect("open");
        core.reader.read_pages(REQUEST, &core.handles.handle(handle).expect("open"), 0, 4096).await.expect("read");
        let go = return_page(&core, (inode, handle), "the mapped page").await;
        // The page is then outdated, so each attempt must read this new block.
        try_write(&scene.other, theirs, 0, &[b'.'; 100_001]).await.expect("write");
        sync(&scene.other, theirs).await.expect("fsync");
        sleep(30 * SECOND).await;
        cluster.failing_reads.store(timeouts, Ordering::SeqCst);
        go(&core);
        sleep(30 * SECOND).await;
        assert_eq!(cluster.failing_reads.load(Ordering::SeqCst), 0);
        assert_eq!(sync(&core, handle).await.is_ok(), timeouts == 2);
        assert_eq!(scene.client.has_recovered(b"the mapped page"), timeouts == 3);
        assert_eq!(cluster.contents(inode).starts_with(b"the mapped page"), timeouts == 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_is_saved_if_its_session_or_its_lock_is_gone() {
    for absence in [Absence::Expiry, Absence::Pause] {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let (inode, handle) = scene.put(&core, "mapped", b"old").await;
        core.lock(REQUEST, handle, lock(inode, 1, 0)).await.expect("lock");
        core.writeback.sync_directory(caller()).await.expect("fsync");
        let go = return_page(&core, (inode, handle), "the mapped page").await;
        scene.client.leave(absence).await;
        if absence == Absence::Pause {
            sleep(30 * SECOND).await;
            let theirs = scene.other.handles.open(caller(), inode, read_write()).await.expect("open");
            while scene.other.lock(REQUEST, theirs, lock(inode, 2, 0)).await.is_err() {
                sleep(SECOND).await;
            }
        }
        scene.client.come_back(absence).await;
        go(&scene.client.core());
        sleep(30 * SECOND).await;
        assert!(scene.client.has_recovered(b"the mapped page"), "{absence:?}");
        assert_eq!(scene.client.cluster.contents(inode), b"old", "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unlock_a_copy_and_a_create_that_truncates_wait() {
    let mapped = Mapped::new(8).await;
    let (client, inode, handle) = (&mapped.client, mapped.inode, mapped.handle);
    let (locked, (_, copy)) = (lock(inode, 1, 0), create(client, "copy").await);
    client.lock(REQUEST, handle, locked).await.expect("lock");
    let _go = mapped.return_page("A.......").await;
    assert!(timeout(SECOND, client.locks.unlock(REQUEST, inode, locked.owner, locked.range)).await.is_err());
    let [from, to] = [handle, copy].map(|number| client.handles.handle(number).expect("open"));
    assert!(timeout(SECOND, client.updates.copy_range(caller(), (&from, 0), (&to, 0), 8)).await.is_err());
    let options = OpenOptions { truncate: true, ..read_write() };
    assert!(
        timeout(SECOND, client.handles.create(caller(), InodeId::ROOT, name("file"), 0o644, options)).await.is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn an_earlier_direct_write_leaves_the_origin_of_a_late_page() {
    let mapped = Mapped::new(8).await;
    // A direct write drops all pages if none has been read for a minute.
    sleep(70 * SECOND).await;
    let direct =
        KernelWrite { offset: 7, past_pages: true, stores_mapping: false, ..mapped_write(mapped.inode, mapped.handle) };
    let slow = mapped.kernel.locked_page.lock().await;
    let (client, page) = (mapped.client.clone(), Bytes::from("D"));
    let writing = tokio::spawn(async move { slow_write(&client, direct, page).await });
    sleep(SECOND / 10).await;
    let go = mapped.return_page("A......").await;
    drop(slow);
    writing.await.expect("no panic").expect("write");
    mapped.other_writes(4, "B").await;
    go(&mapped.client);
    assert_eq!(mapped.outcome().await, (true, "A...B..D".to_owned()));
}
