//! A lock on a deleted file stops its user only if another client may have used it. Users can list their stops, and
//! root can let open descriptors write again.

use std::sync::Arc;

use bytes::Bytes;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, RenameMode};
use cairn_proto::protocol::stops::{STOP_REPORT_INTERVAL, StopKind};
use tokio::time::sleep;

use super::absence_support::{Absence, Client, SESSION_TIMEOUT, Scene};
use super::handover_support::{REQUEST, RecordingKernel, SECOND, is_stale, lock, mapped_write, slow_write};
use crate::memory_cluster::{MemoryCluster, caller, create_in, make_directory, name, read_write, sync, try_write};

const AFFECTED: u32 = 1000;

fn user(uid: u32) -> Caller {
    Caller { uid, ..caller() }
}

/// A lock of the first client.
struct Held {
    user: u32,
    directory: InodeId,
    name: String,
    inode: InodeId,
    handle: u64,
}

/// Creates `/USER/USER.lock`, and locks it for that user.
async fn take_lock(scene: &Scene, uid: u32, write: bool) -> Held {
    let (core, text) = (scene.client.core(), format!("{uid}.lock"));
    let directory = make_directory(&core, InodeId::ROOT, &uid.to_string(), 0o777).await;
    let (made, handle) =
        core.handles.create(user(uid), directory, name(&text), 0o666, read_write()).await.expect("create");
    core.writeback.sync_directory(caller()).await.expect("fsync");
    core.lock(REQUEST, handle, LockRequest { write, pid: 4711, ..lock(made.inode, 7, 0) }).await.expect("a free range");
    Held { user: uid, directory, name: text, inode: made.inode, handle }
}

/// Locks a file for a moment.
async fn lock_briefly(core: &Arc<Filesystem>, (inode, handle): (InodeId, u64)) {
    core.lock(REQUEST, handle, lock(inode, 8, 0)).await.expect("a free range");
    core.locks.close_locks(REQUEST, inode, 8).await;
}

/// Lets the other client perform some steps on a lock file.
async fn perform(scene: &Scene, held: &Held, steps: &[&str]) {
    let (other, mut directory, mut files) = (&scene.other, held.directory, Vec::new());
    let (locked, text, top) = (held.inode, held.name.as_str(), held.user.to_string());
    for step in steps {
        let rename = |from: &str, to: &str| {
            other.names.rename(caller(), (directory, name(from)), (directory, name(to)), RenameMode::Replace)
        };
        match *step {
            "open" => files.push((locked, other.handles.open(caller(), locked, read_write()).await.expect("open"))),
            "remove" => other.names.unlink(caller(), directory, name(text)).await.expect("unlink"),
            "create" => files.push(create_in(other, directory, text, 0o666).await),
            "prepare" => files.push(create_in(other, directory, "new", 0o666).await),
            "replace" => rename("new", text).await.expect("rename"),
            "move" => rename(text, "old").await.expect("rename"),
            "back" => rename("old", text).await.expect("rename"),
            "purge" => other.names.unlink(caller(), directory, name("old")).await.expect("unlink"),
            "rmdir" => other.names.remove_directory(caller(), InodeId::ROOT, name(&top)).await.expect("rmdir"),
            "move directory" => {
                let [from, to] = [name(&top), name(&format!("{top}.old"))].map(|name| (InodeId::ROOT, name));
                other.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
            }
            "elsewhere" => directory = make_directory(other, InodeId::ROOT, &format!("{top}.other"), 0o777).await,
            "lock" => lock_briefly(other, files[files.len() - 1]).await,
            "hold" => {
                let (inode, handle) = files[files.len() - 1];
                other.lock(REQUEST, handle, lock(inode, 8, 0)).await.expect("a free range");
            }
            _ => unreachable!(),
        }
    }
    files.into_iter().for_each(|(_, handle)| other.handles.release(handle));
    other.writeback.sync_directory(caller()).await.expect("fsync");
}

async fn is_stopped(scene: &Scene, uid: u32) -> bool {
    let access = Access { user: Some(uid), need: Need::Change(InodeId::ROOT) };
    scene.client.core().gate.admit(&access).await.is_err()
}

#[tokio::test(start_paused = true)]
async fn a_lock_on_a_deleted_file_stops_its_user_only_if_another_client_has_used_it() {
    let cases: [(&[&str], bool); 16] = [
        (&["remove"], false),
        (&["remove", "create"], false),
        (&["prepare", "replace"], false),
        (&["prepare", "lock", "remove"], false),
        (&["remove", "elsewhere", "create", "lock"], false),
        (&["open", "lock", "remove"], true),
        (&["remove", "create", "lock"], true),
        (&["remove", "create", "lock", "remove"], true),
        (&["prepare", "replace", "lock"], true),
        (&["prepare", "hold", "replace"], true),
        (&["move", "create", "lock", "purge"], true),
        (&["remove", "rmdir", "elsewhere", "create", "lock"], true),
        (&["remove", "move directory"], true),
        (&["move directory", "remove"], true),
        // The cluster follows eight names of a file.
        (&["move", "back", "move", "back", "move", "back", "move", "purge"], false),
        (&["move", "back", "move", "back", "move", "back", "move", "back", "remove"], true),
    ];
    // The steps precede the expiry or follow it. Before it, the cluster either knows the lock or has a claim.
    let moments = [None, Some(Absence::Pause), Some(Absence::Expiry)];
    let (mut scene, mut all) = (Scene::lazy().await, Vec::new());
    for moment in moments {
        for (steps, stops) in cases {
            if steps[0] != "open" || moment == Some(Absence::Expiry) {
                let held = take_lock(&scene, AFFECTED + all.len() as u32, true).await;
                all.push((moment, steps, stops, held));
            }
        }
    }
    for now in moments {
        if let Some(absence) = now {
            scene.client.leave(absence).await;
        }
        for (moment, steps, _, held) in &all {
            if *moment == now {
                perform(&scene, held, steps).await;
            }
        }
    }
    sleep(30 * SECOND).await;
    scene.client.come_back(Absence::Expiry).await;
    for (moment, steps, stops, Held { user, handle, .. }) in all {
        assert!(is_stale(&scene.client.core().handles.handle(handle)), "{steps:?}, {moment:?}");
        assert_eq!(is_stopped(&scene, user).await, stops, "{steps:?}, {moment:?}");
        let is_named = scene.client.has_recovered(format!("path: /{user}/{user}.lock").as_bytes());
        assert_eq!(
            is_named,
            stops && !steps.contains(&"rmdir") && !steps.contains(&"move directory"),
            "{steps:?}, {moment:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_on_an_own_removed_file_stops_nobody() {
    let cluster = MemoryCluster::with_session_timeout(SESSION_TIMEOUT).await;
    let (client, other) = (Client::start(&cluster, SECOND).await, Client::start(&cluster, SECOND).await.core());
    let mut scene = Scene { client, other, directory: InodeId::ROOT };
    let held = take_lock(&scene, AFFECTED, true).await;
    let core = scene.client.core();
    core.names.unlink(user(AFFECTED), held.directory, name(&held.name)).await.expect("unlink");
    core.writeback.sync_directory(caller()).await.expect("fsync");
    scene.client.leave(Absence::Expiry).await;
    perform(&scene, &held, &["create", "lock"]).await;
    scene.client.come_back(Absence::Expiry).await;
    assert!(!is_stopped(&scene, AFFECTED).await);
}

#[tokio::test(start_paused = true)]
async fn the_former_name_ends_with_a_lock_that_a_refused_upgrade_releases() {
    let scene = Scene::lazy().await;
    let (core, other) = (scene.client.core(), &scene.other);
    let (inode, mine) = create_in(&core, scene.directory, "lock", 0o666).await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    let owner = LockOwner { kind: LockKind::Flock, id: 7 };
    let shared = LockRequest { inode, owner, range: LockRange::WHOLE, write: false, pid: 1 };
    core.lock(REQUEST, mine, shared).await.expect("a free lock");
    let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
    other.lock(REQUEST, theirs, shared).await.expect("a shared lock");
    other.names.unlink(caller(), scene.directory, name("lock")).await.expect("unlink");
    let path = async || {
        let (session, top, inodes) = (scene.client.mount.session, InodeId::ROOT, vec![inode]);
        let message = MetadataRequest::FileFates { session, top, inodes };
        let reply = core.backend().metadata().ask(REQUEST, "ask", message).await;
        let Ok(MetadataReply::FileFates(mut fates)) = reply else { panic!("{reply:?}") };
        fates.remove(0).path
    };
    assert_eq!(path().await, Some(b"/job/lock".to_vec()));
    core.lock(REQUEST, mine, LockRequest { write: true, ..shared }).await.expect_err("the other client has a lock");
    assert_eq!(path().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_stop_is_listed_for_its_user_and_in_the_status_until_it_ends() {
    let mut scene = Scene::lazy().await;
    let held = take_lock(&scene, AFFECTED, true).await;
    let (data, mapped) = {
        let core = scene.client.core();
        core.handles.create(user(AFFECTED), scene.directory, name("data"), 0o666, read_write()).await.expect("create")
    };
    scene.client.leave(Absence::Expiry).await;
    perform(&scene, &held, &["open", "lock", "remove"]).await;
    sleep(30 * SECOND).await;
    scene.client.come_back(Absence::Expiry).await;
    assert!(scene.client.has_recovered(b"process 4711"));
    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;

    let (core, cluster) = (scene.client.core(), scene.client.cluster.clone());
    let listed = async |viewer| {
        let (stops, _) = core.stops.list(Some(viewer)).await;
        Vec::from_iter(stops.into_iter().map(|stop| (stop.kind, stop.user, stop.path)))
    };
    let expected = [(StopKind::Lock, Some(AFFECTED), Some(b"/1000/1000.lock".to_vec()))];
    assert_eq!([listed(AFFECTED).await, listed(0).await], [expected.clone(), expected]);
    assert_eq!(listed(1001).await, []);
    let reported = async || {
        let reply = cluster.administer(&AdminRequest::Report { part_timeout_ms: 5000 }).await;
        let Ok(AdminReply::Report(_, details)) = reply else { panic!("{reply:?}") };
        let mounts = details.stopped.expect("the stops");
        Vec::from_iter(mounts.iter().flat_map(|mount| &mount.stops).map(|stop| stop.kind))
    };
    // Only a client with a kernel has users.
    core.set_kernel(Arc::new(RecordingKernel::default()));
    core.drop_leftovers(Default::default()).await;
    sleep(SECOND).await;
    assert_eq!(reported().await, [StopKind::Lock]);
    cluster.change_leader().await;
    sleep(2 * STOP_REPORT_INTERVAL).await;
    assert_eq!(reported().await, [StopKind::Lock]);

    slow_write(&core, mapped_write(data.inode, mapped), Bytes::from_static(b"a page")).await.expect("a reply");
    assert!(scene.client.has_recovered(b"had lost an exclusive lock"));
    core.handles.release(held.handle);
    sleep(SECOND).await;
    assert_eq!(reported().await, [StopKind::Mount, StopKind::Descriptor, StopKind::File]);
    sync(&core, mapped).await.expect_err("the page is lost");
    sleep(SECOND).await;
    assert_eq!((reported().await, listed(0).await), (Vec::new(), Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn the_report_of_a_lost_shared_lock_goes_to_its_user() {
    let mut scene = Scene::lazy().await;
    take_lock(&scene, AFFECTED, false).await;
    scene.client.cluster.end(scene.client.mount.session).await;
    scene.client.come_back(Absence::Expiry).await;
    let users = std::fs::read_dir(&scene.client.recovery).expect("a directory").flatten().map(|it| it.file_name());
    assert_eq!(Vec::from_iter(users), [AFFECTED.to_string().as_str()]);
    assert!(!is_stopped(&scene, AFFECTED).await);
}

#[tokio::test(start_paused = true)]
async fn a_cleared_descriptor_writes_again_and_its_next_fsync_fails_once() {
    for crashes in [false, true] {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let (_, handle) = scene.put(&core, "log", b"old").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        for round in ["first loss", "second loss"] {
            let core = scene.client.core();
            try_write(&core, handle, 0, b"mine").await.expect(round);
            scene.client.cluster.end(scene.client.mount.session).await;
            scene.client.come_back(Absence::Expiry).await;
            try_write(&scene.client.core(), handle, 0, b"late").await.expect_err(round);
            scene.client.core().gate.clear_losses();
            if crashes {
                scene.client.leave(Absence::Crash).await;
                scene.client.come_back(Absence::Crash).await;
            }
            assert_eq!(scene.client.core().stops.list(Some(0)).await, (Vec::new(), 0), "{round}");
            let core = scene.client.core();
            try_write(&core, handle, 0, b"more").await.expect(round);
        }
        let core = scene.client.core();
        assert_eq!([sync(&core, handle).await.is_ok(), sync(&core, handle).await.is_ok()], [false, true]);
        assert_eq!(scene.files().await["log"], b"more");
    }
}
