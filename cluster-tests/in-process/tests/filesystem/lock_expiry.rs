//! Other clients wait for the leases and locks of a silent client until the lease timeout. It then loses only the locks
//! that another client has taken, and nothing else.

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::locks::Locked;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::LEASE_TIMEOUT;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use tokio::time::{Instant, sleep};

use super::absence_support::{ABSENCES, Absence, Client, SESSION_TIMEOUT, Scene};
use super::handover_support::{REQUEST, SECOND, is_stale, lock, open};
use crate::memory_cluster::{MemoryCluster, caller, mount, name, read, read_write, sync, write};

#[tokio::test(start_paused = true)]
async fn a_call_waits_45_seconds_for_the_lease_of_a_silent_client() {
    for (seconds, expires) in [(42, false), (48, true)] {
        let cluster = MemoryCluster::with_timeouts(LEASE_TIMEOUT, SESSION_TIMEOUT).await;
        let (client, other) = (Client::start(&cluster, 3600 * SECOND).await, mount(&cluster).await.filesystem);
        let mut scene = Scene { client, other: other.clone(), directory: InodeId::ROOT };
        let core = scene.client.core();
        let (inode, handle) = scene.put(&core, "file", b"old").await;
        sync(&core, handle).await.expect("fsync");
        write(&core, handle, 0, b"newer").await;
        cluster.cut_off(scene.client.mount.session, true);
        let begun = Instant::now();
        let stat = async {
            loop {
                match other.reader.attributes(REQUEST, inode).await {
                    Err(ClientError::TimedOut { .. }) => {}
                    found => break (found.expect("stat").size, begun.elapsed().as_secs()),
                }
            }
        };
        let ((size, waited), ()) = tokio::join!(stat, async {
            sleep(seconds * SECOND).await;
            Box::pin(scene.client.come_back(Absence::Pause)).await;
        });
        assert_eq!((size, core.has_lost_its_session()), (if expires { 3 } else { 5 }, expires));
        assert!(!expires || (44..=46).contains(&waited), "the call has waited for {waited} s");
        sync(&scene.client.core(), handle).await.expect("fsync");
        assert_eq!(cluster.contents(inode), b"newer");
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_open_files_outlast_the_locks_until_the_session_timeout() {
    for (changes_leader, times_out) in [(false, false), (true, false), (false, true)] {
        let mut scene = Scene::lazy().await;
        let (core, other, directory) = (scene.client.core(), scene.other.clone(), scene.directory);
        // The second file is open only for reading, so the cluster has no registration for it.
        let (shown, theirs) = scene.put(&other, "shown", b"shown").await;
        sync(&other, theirs).await.expect("fsync");
        other.handles.release(theirs);
        sleep(5 * SECOND).await;
        let ((_, temporary), reader) = (scene.put(&core, "temporary", b"scratch").await, open(&core, shown).await);
        core.names.unlink(caller(), directory, name("temporary")).await.expect("unlink");
        let (database, _) = scene.put(&core, "database", b"-").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        scene.client.leave(Absence::Pause).await;
        let theirs = open(&other, database).await;
        let wanted = LockRequest { write: false, ..lock(database, 8, 0) };
        assert_eq!(other.lock_waiting(REQUEST, theirs, wanted, std::future::pending()).await, Ok(Locked::Granted));
        if changes_leader {
            scene.client.cluster.change_leader().await;
        }
        other.names.unlink(caller(), directory, name("shown")).await.expect("unlink");
        other.writeback.sync_directory(caller()).await.expect("fsync");
        sleep(if times_out { SESSION_TIMEOUT } else { 30 * SECOND }).await;
        assert_eq!(scene.client.cluster.find(shown).is_none(), times_out);
        scene.client.come_back(Absence::Expiry).await;

        let now = scene.client.core();
        if times_out {
            assert!(is_stale(&now.handles.handle(temporary)));
        } else {
            assert_eq!([read(&now, temporary).await, read(&now, reader).await], [&b"scratch"[..], &b"shown"[..]]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_local_lock_survives_the_compatible_locks_of_another_client() {
    let kinds = ["another range", "the other kind", "both shared", "a conflict"];
    for (absence, kind) in ABSENCES.into_iter().flat_map(|absence| kinds.map(|kind| (absence, kind))) {
        let mut scene = Scene::lazy().await;
        let (core, other) = (scene.client.core(), scene.other.clone());
        let (inode, handle) = scene.put(&core, "file", b"old").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        let own = LockRequest { write: kind != "both shared", ..lock(inode, 7, 0) };
        core.lock(REQUEST, handle, own).await.expect("a free range");
        assert_eq!(scene.client.cluster.held_locks(inode), 0, "the lock is local");
        scene.client.leave(absence).await;
        let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
        let flock = LockOwner { kind: LockKind::Flock, id: theirs };
        let wanted = match kind {
            "another range" => lock(inode, 8, 100),
            "the other kind" => LockRequest { owner: flock, range: LockRange::WHOLE, ..own },
            _ => LockRequest { write: false, ..lock(inode, 8, 0) },
        };
        assert_eq!(other.lock_waiting(REQUEST, theirs, wanted, std::future::pending()).await, Ok(Locked::Granted));
        other.locks.unlock(REQUEST, inode, wanted.owner, wanted.range).await.expect("unlock");
        scene.client.come_back(absence).await;

        let is_lost = is_stale(&scene.client.core().handles.handle(handle));
        let is_free = other.lock(REQUEST, theirs, lock(inode, 8, 0)).await.is_ok();
        assert_eq!([is_lost, is_free], [kind == "a conflict"; 2], "{absence:?}: {kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_the_retained_lock_of_a_silent_client() {
    let scene = Scene::lazy().await;
    let (core, cluster) = (scene.client.core(), &scene.client.cluster);
    // The client only reads this file, so the cluster grants its lock.
    let (inode, made) = scene.put(&scene.other, "lock", b"-").await;
    sync(&scene.other, made).await.expect("fsync");
    scene.other.handles.release(made);
    let (_, data) = scene.put(&core, "data", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    // The calls of this client time out after 5 s.
    let hasty = mount(cluster).await.filesystem;
    hasty.reader.attributes(REQUEST, inode).await.expect("stat");
    let shared = LockRequest { write: false, ..lock(inode, 7, 0) };
    core.lock(REQUEST, open(&core, inode).await, shared).await.expect("a free range");
    write(&core, data, 0, b"new").await;
    core.locks.close_locks(REQUEST, inode, 7).await;
    assert_eq!(cluster.held_locks(inode), 1, "the lock is retained");
    cluster.cut_off(scene.client.mount.session, true);
    let begun = Instant::now();
    sleep(8 * SECOND).await;

    let theirs = hasty.handles.open(caller(), inode, read_write()).await.expect("open");
    hasty.lock(REQUEST, theirs, lock(inode, 9, 100)).await.expect("another range is free");
    hasty.locks.close_locks(REQUEST, inode, 9).await;
    hasty.lock(REQUEST, theirs, lock(inode, 8, 0)).await.expect("no application holds the lock");
    assert!(begun.elapsed() > 10 * SECOND, "the lock lasted for {:?}", begun.elapsed());
}
