//! sync(2) and syncfs(2) store the mount's changes, and end during an outage. The tests play the kernel, because only
//! those with FUSE protocol 7.47 send the request.

use std::sync::Arc;

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::gate::Need;
use cairn_client::filesystem::shutdown::STORE_TIMEOUT;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::lifecycle::request::{Admission, Wait};
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::InodeId;
use tokio::time::sleep;

use super::absence_support::{Scene, files};
use super::late_requests::request;
use crate::memory_cluster::{Kernel, caller};

const SYNCFS: u32 = 50;
/// The position of FUSE_HAS_SYNCFS, which is bit 44 of the flags, in the word `flags2` at byte 32 of the answer to INIT.
const HAS_SYNCFS: u32 = 1 << (44 - 32);

/// Performs a SYNCFS as the adapter does.
pub(super) async fn syncfs(core: Arc<Filesystem>, caller: Caller) -> Result<(), ClientError> {
    let (serving, kind) = (Arc::new(Serving::new(core)), (InodeId::ROOT, Need::Nothing, Wait::UntilDeadline));
    request(&serving, kind, None, move |admission: Admission| admission.sync_mount(caller)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_asks_for_syncfs_and_answers_it_by_storing_everything() {
    let scene = Scene::lazy().await;
    let core = scene.client.core();
    scene.put(&core, "result", &vec![7; 200_000]).await;
    let kernel = Kernel::mount_with_protocol(core.clone(), 47);
    assert_ne!(u32::from_ne_bytes(kernel.agreed[32..36].try_into().expect("a word")) & HAS_SYNCFS, 0);
    assert!(core.unstored.has_any());
    assert_eq!(kernel.ask(SYNCFS, InodeId::ROOT.0, &[0; 8]).0, 0);
    assert!(!core.unstored.has_any());
}

#[tokio::test(start_paused = true)]
async fn syncfs_outlasts_a_short_outage_and_fails_in_a_long_one_without_a_loss() {
    for is_long in [false, true] {
        let scene = Scene::lazy().await;
        let (core, cluster, session) = (scene.client.core(), &scene.client.cluster, scene.client.mount.session);
        scene.put(&core, "result", b"data").await;
        cluster.cut_off(session, true);
        let syncing = tokio::spawn(syncfs(core.clone(), caller()));
        sleep(STORE_TIMEOUT.mul_f64(if is_long { 1.5 } else { 0.5 })).await;
        assert_eq!(syncing.is_finished(), is_long);
        cluster.cut_off(session, false);
        let mut result = syncing.await.expect("no panic");
        if is_long {
            assert!(matches!(result, Err(ClientError::TimedOut { .. })), "{result:?}");
            result = syncfs(core.clone(), caller()).await;
        }
        result.expect("the cluster is back");
        assert!(!core.unstored.has_any());
        assert_eq!(scene.files().await, files([("result", b"data")]));
    }
}

#[tokio::test(start_paused = true)]
async fn syncfs_needs_no_cluster_if_everything_is_stored() {
    let scene = Scene::lazy().await;
    let core = scene.client.core();
    syncfs(core.clone(), caller()).await.expect("a healthy cluster");
    scene.client.cluster.cut_off(scene.client.mount.session, true);
    sleep(10 * STORE_TIMEOUT).await;
    syncfs(core, caller()).await.expect("nothing to store");
}
