//! A change whose call has timed out takes effect before the mount's later calls on the same inodes, or never.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, append, caller, impatient, list_all, look_up, make_directory, mount, mount_as, mount_with, name,
    own_directory, read_write, store_file, sync, write,
};
use cairn_client::calls::detached_call::{keep, run_detached};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, RenameMode};
use tokio::time::{sleep, timeout};

const ROOT: InodeId = InodeId::ROOT;
const MOMENT: Duration = Duration::from_millis(50);
/// Longer than any lease or retry.
const LONG: Duration = Duration::from_secs(60);

pub(super) async fn time_out<T: Send + 'static>(call: impl Future<Output = Result<T, ClientError>> + Send + 'static) {
    let result = run_detached(MOMENT, "test", call, keep).await;
    assert!(matches!(result, Err(ClientError::TimedOut { .. })));
}

async fn unlink_too_slow(filesystem: &Arc<Filesystem>, parent: InodeId, text: &'static str) {
    let filesystem = filesystem.clone();
    time_out(async move { filesystem.names.unlink(caller(), parent, name(text)).await }).await;
}

async fn truncate_too_slow(filesystem: &Arc<Filesystem>, file: InodeId) {
    let (filesystem, changes) = (filesystem.clone(), AttributeChanges { size: Some(0), ..AttributeChanges::default() });
    time_out(async move { filesystem.updates.set_attributes(caller(), file, changes).await }).await;
}

/// Returns a mount that sends each change to the leader, and has stored `/old` and `/new`.
async fn two_files() -> (Arc<MemoryCluster>, Arc<Filesystem>, InodeId) {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount_with(&cluster, false).await.filesystem;
    store_file(&filesystem, ROOT, "old", 0o644, b"old").await;
    let new = store_file(&filesystem, ROOT, "new", 0o644, b"new").await;
    (cluster, filesystem, new)
}

#[tokio::test(start_paused = true)]
async fn a_late_removal_spares_the_file_that_took_the_name_afterwards() {
    let (cluster, filesystem, new) = two_files().await;
    let late = cluster.removals_to_come.lock().await;
    unlink_too_slow(&filesystem, ROOT, "old").await;
    let rename = filesystem.names.rename(caller(), (ROOT, name("new")), (ROOT, name("old")), RenameMode::Replace);
    let (renamed, ()) = tokio::join!(rename, async {
        sleep(MOMENT).await;
        drop(late);
    });
    renamed.unwrap();
    sleep(LONG).await;
    assert_eq!(look_up(&filesystem, ROOT, "old").await, Some(new));
}

#[tokio::test(start_paused = true)]
async fn later_lookups_and_listings_show_a_late_removal() {
    let (cluster, filesystem, new) = two_files().await;
    let late = cluster.removals_to_come.lock().await;
    unlink_too_slow(&filesystem, ROOT, "old").await;
    let (found, listed, ()) =
        tokio::join!(look_up(&filesystem, ROOT, "old"), list_all(&filesystem, ROOT, false), async {
            sleep(MOMENT).await;
            drop(late);
        });
    assert_eq!((found, listed), (None, vec![(new, "new".to_owned())]));
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_too_long_for_a_late_change_fails_and_changes_nothing() {
    let (cluster, filesystem, new) = two_files().await;
    let late = cluster.removals_to_come.lock().await;
    unlink_too_slow(&filesystem, ROOT, "old").await;
    let renamed =
        filesystem.names.rename(caller(), (ROOT, name("new")), (ROOT, name("other")), RenameMode::Replace).await;
    assert!(matches!(renamed, Err(ClientError::TimedOut { .. })), "{renamed:?}");
    drop(late);
    sleep(LONG).await;
    assert_eq!(list_all(&filesystem, ROOT, false).await, [(new, "new".to_owned())]);
}

#[tokio::test(start_paused = true)]
async fn nothing_waits_before_the_timeout_or_in_another_directory() {
    let (cluster, filesystem, new) = two_files().await;
    let other = make_directory(&filesystem, ROOT, "other", 0o755).await;
    let _late = cluster.removals_to_come.lock().await;
    let removal = unlink_too_slow(&filesystem, ROOT, "old");
    let ((), found) = tokio::join!(biased; removal, timeout(MOMENT / 2, look_up(&filesystem, ROOT, "new")));
    assert_eq!(found, Ok(Some(new)));
    timeout(MOMENT, store_file(&filesystem, other, "file", 0o644, b"data")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_that_times_out_behind_the_operation_log_is_not_sent() {
    let cluster = MemoryCluster::start().await;
    let filesystem = mount_with(&cluster, true).await.filesystem;
    let file = store_file(&filesystem, ROOT, "file", 0o644, b"data").await;
    let directory = own_directory(&filesystem, "own", 0o755).await;
    let late = cluster.batches.lock().await;
    make_directory(&filesystem, directory, "unsent", 0o755).await;
    truncate_too_slow(&filesystem, file).await;
    drop(late);
    sleep(LONG).await;
    assert_eq!(cluster.contents(file), b"data");
}

#[tokio::test(start_paused = true)]
async fn a_removal_that_times_out_while_it_acquires_leases_is_not_performed() {
    let cluster = MemoryCluster::start().await;
    let file = store_file(&mount(&cluster).await.filesystem, ROOT, "file", 0o644, b"data").await;
    let filesystem = mount_as(&cluster, MountSettings { leases_eagerly: true, ..impatient(true) }).await.filesystem;
    own_directory(&filesystem, "own", 0o755).await;
    sleep(LONG).await;
    look_up(&filesystem, ROOT, "file").await;
    cluster.latency_ms.store(2 * MOMENT.as_millis() as u32, Ordering::SeqCst);
    unlink_too_slow(&filesystem, ROOT, "file").await;
    sleep(LONG).await;
    assert_eq!(look_up(&filesystem, ROOT, "file").await, Some(file));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_times_out_while_it_waits_for_another_client_is_not_sent_again() {
    let (cluster, filesystem, new) = two_files().await;
    let holder = mount(&cluster).await;
    holder.filesystem.handles.open(caller(), new, read_write()).await.unwrap();
    assert_eq!(cluster.exclusive_holder(new), Some(holder.session));
    cluster.cut_off(holder.session, true);
    unlink_too_slow(&filesystem, ROOT, "new").await;
    sleep(LONG).await;
    assert_eq!(look_up(&filesystem, ROOT, "new").await, Some(new));
}

#[tokio::test(start_paused = true)]
async fn an_append_follows_a_late_truncation() {
    let (cluster, filesystem, new) = two_files().await;
    let handle = filesystem.handles.open(caller(), new, append()).await.unwrap();
    write(&filesystem, handle, 0, b"er").await;
    sync(&filesystem, handle).await.unwrap();
    cluster.latency_ms.store(2 * MOMENT.as_millis() as u32, Ordering::SeqCst);
    truncate_too_slow(&filesystem, new).await;
    assert!(filesystem.try_write(caller(), handle, 0, b"early").is_none());
    write(&filesystem, handle, 0, b"later").await;
    sync(&filesystem, handle).await.unwrap();
    assert_eq!(cluster.contents(new), b"later");
}
