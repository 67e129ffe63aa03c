//! A change that a client has acknowledged is kept through a pause, an expiry and a crash. If it conflicts with
//! another client's change, the application gets an error before it can build on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::filesystem::locks::Locked;
use cairn_client::snapshots::SnapshotTree;
use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode, RenameMode};
use rand::RngExt;
use tokio::time::sleep;

use super::absence_support::{ABSENCES, Absence, Scene, files, sparse_copy};
use super::handover_support::{
    REQUEST, RecordingKernel, SECOND, is_stale, journal, lock, mapped_write, open, slow_write,
};
use crate::memory_cluster::{caller, name, read, read_write, sync, until, write};

#[tokio::test(start_paused = true)]
async fn changes_and_locks_survive_a_client_that_only_reads() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let (core, large) = (scene.client.core(), vec![7; 100_000]);
        let (config, handle) = scene.put(&core, "config", b"old").await;
        core.handles.release(scene.put(&core, "obsolete", b"old").await.1);
        core.writeback.sync_directory(caller()).await.expect("fsync");
        write(&core, handle, 0, b"new").await;
        core.updates
            .set_attributes(caller(), config, AttributeChanges { mode: Some(0o666), ..Default::default() })
            .await
            .expect("chmod");
        core.lock(REQUEST, handle, lock(config, 7, 0)).await.expect("a free range");
        core.handles.release(scene.put(&core, "large", &large).await.1);
        core.handles.release(scene.put(&core, "draft", b"text").await.1);
        scene.rename("draft", "final").await.expect("rename");
        core.names.unlink(caller(), scene.directory, name("obsolete")).await.expect("unlink");
        assert!(core.delegations.unsent_operations() > 0);

        scene.client.leave(absence).await;
        assert_eq!(scene.files().await, files([("config", b"old"), ("obsolete", b"old")]), "{absence:?}");
        scene.other.handles.release(scene.put(&scene.other, "theirs", b"unrelated").await.1);
        scene.client.come_back(absence).await;

        let now = scene.client.core();
        assert!(!Arc::ptr_eq(&now, &core), "{absence:?}: the session must be resumed");
        assert_eq!(
            (now.writeback.sync_directory(caller()).await, sync(&now, handle).await),
            (Ok(()), Ok(())),
            "{absence:?}"
        );
        let expected = files([("config", b"new"), ("final", b"text"), ("large", &large), ("theirs", b"unrelated")]);
        assert_eq!(scene.files().await, expected, "{absence:?}");
        assert_eq!(scene.other.reader.attributes(REQUEST, config).await.expect("stat").mode, 0o666);
        let theirs = scene.other.handles.open(caller(), config, read_write()).await.expect("open");
        assert_eq!(
            scene.other.lock(REQUEST, theirs, lock(config, 8, 0)).await,
            Err(FsError::Locked.into()),
            "{absence:?}"
        );
        now.locks.close_locks(REQUEST, config, 7).await;
        scene.other.lock(REQUEST, theirs, lock(config, 8, 0)).await.expect("the restored lock is released");
        now.handles.release(handle);
        // The releases of idle files wait in the operation log, which this client stores only when it must.
        sleep(10 * SECOND).await;
        now.writeback.sync_directory(caller()).await.expect("fsync");
        assert_eq!(scene.client.cluster.open_files(scene.client.mount.session), 0, "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn data_that_conflicts_is_saved_and_nothing_builds_on_it() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let (shared, handle) = scene.put(&core, "shared", b"the first version").await;
        let (_, own) = scene.put(&core, "own", b"old").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        write(&core, handle, 0, b"buffered and lost").await;
        write(&core, own, 0, b"new").await;

        scene.client.leave(absence).await;
        scene.other.handles.release(scene.put(&scene.other, "shared", b"the other version").await.1);
        scene.client.come_back(absence).await;

        let now = scene.client.core();
        assert!(scene.client.has_recovered(b"buffered and lost"), "{absence:?}");
        let reopened = now.handles.open(caller(), shared, read_write()).await.expect("open");
        for number in [handle, reopened] {
            let written = now
                .writer
                .write(caller(), &now.handles.handle(number).expect("a handle"), 20, Bytes::from_static(b"x"))
                .await;
            written.expect_err("the write would follow lost data");
        }
        scene.rename("shared", "published").await.expect_err("the name would present lost data");
        now.names.link(caller(), shared, scene.directory, name("linked")).await.expect_err("so would a link");
        now.writeback.sync_directory(caller()).await.expect_err("an fsync of any directory reports the loss");
        sync(&now, reopened).await.expect_err("so does an fsync of the file");
        sync(&now, handle).await.expect_err("and one of each handle that was open");
        assert_eq!(
            [sync(&now, handle).await, sync(&now, reopened).await, sync(&now, own).await],
            [Ok(()), Ok(()), Ok(())]
        );
        now.writeback.sync_directory(caller()).await.expect("a loss is reported once");
        scene.rename("shared", "published").await.expect("the loss has been reported");
        assert_eq!(scene.files().await, files([("own", b"new"), ("published", b"the other version")]), "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_returning_client_never_shows_lost_data_on_top_of_newer_data() {
    let mut scene = Scene::lazy().await;
    let core = scene.client.core();
    let (inode, handle) = scene.put(&core, "shared", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    write(&core, handle, 2, b"buffered and lost").await;
    scene.client.leave(Absence::Pause).await;
    scene.other.handles.release(scene.put(&scene.other, "shared", b"theirs").await.1);
    scene.client.cluster.cut_off(scene.client.mount.session, false);
    core.reader.attributes(REQUEST, inode).await.expect_err("the session must be resumed first");
    scene.client.come_back(Absence::Pause).await;
    let now = scene.client.core();
    let (attributes, data) = tokio::join!(now.reader.attributes(REQUEST, inode), read(&now, handle));
    assert_eq!((attributes.expect("stat").size, &data[..]), (6, &b"theirs"[..]));
}

#[tokio::test(start_paused = true)]
async fn the_log_is_stored_up_to_its_first_conflict() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let (existing, handle) = scene.put(&core, "existing", b"old").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        core.lock(REQUEST, handle, lock(existing, 7, 0)).await.expect("a free range");
        for (text, data) in [("before", "first"), ("same", "the second file"), ("after", "the third file")] {
            core.handles.release(scene.put(&core, text, data.as_bytes()).await.1);
        }
        write(&core, handle, 0, b"new").await;

        scene.client.leave(absence).await;
        scene.other.handles.release(scene.put(&scene.other, "same", b"theirs").await.1);
        scene.client.come_back(absence).await;

        let now = scene.client.core();
        assert!(scene.client.has_recovered(b"the second file") && scene.client.has_recovered(b"the third file"));
        now.writeback.sync_directory(caller()).await.expect_err("operations are lost");
        sync(&now, handle).await.expect("this file has lost nothing");
        scene.rename("same", "published").await.expect_err("this is not the file that the application has written");
        let same =
            open(&now, now.lookups.lookup(caller(), scene.directory, name("same")).await.expect("lookup").inode).await;
        assert_eq!([sync(&now, same).await.is_err(), sync(&now, same).await.is_err()], [true, false], "{absence:?}");
        now.handles.release(scene.put(&now, "later", b"works").await.1);
        now.writeback.sync_directory(caller()).await.expect("the conflict is over");
        let expected = files([("before", b"first"), ("existing", b"new"), ("later", b"works"), ("same", b"theirs")]);
        assert_eq!(scene.files().await, expected, "{absence:?}");
        assert_eq!(scene.client.cluster.held_locks(existing), 1, "{absence:?}");
    }
}

/// The lookup of the lost name waits for a silent client, for longer than one call may take.
#[tokio::test(start_paused = true)]
async fn a_file_in_the_place_of_a_lost_one_is_found_however_its_lookup_is_interrupted() {
    for interruption in ["timeout", "crash", "eviction"] {
        let mut scene = Scene::lazy().await;
        let (core, other, cluster) = (scene.client.core(), scene.other.clone(), scene.client.cluster.clone());
        core.handles.release(scene.put(&core, "same", b"mine").await.1);
        assert!(core.delegations.unsent_operations() > 0);
        cluster.end(scene.client.mount.session).await;
        sleep(8 * SECOND).await;
        let (theirs, handle) = scene.put(&other, "same", b"theirs").await;
        other.writeback.sync_directory(caller()).await.expect("fsync");
        write(&other, handle, 0, b"buffered").await;
        cluster.cut_off(cluster.exclusive_holder(theirs).expect("the second client"), true);

        scene.client.mount = scene.client.mount.reconnect(&core.remains()).await;
        let successor = scene.client.core();
        let mut inheriting = Box::pin(successor.inherit(&core));
        assert!(tokio::time::timeout(4 * SECOND, &mut inheriting).await.is_err(), "the lookup waits");
        match interruption {
            "timeout" => successor.drop_leftovers(inheriting.await.expect("a session")).await,
            "crash" => {
                scene.client.leave(Absence::Crash).await;
                scene.client.come_back(Absence::Crash).await;
            }
            _ => {
                cluster.end(scene.client.mount.session).await;
                inheriting.await.expect("the successor has taken over");
                scene.client.come_back(Absence::Expiry).await;
            }
        }

        let now = scene.client.core();
        assert!(scene.rename("same", "published").await.is_err(), "{interruption}: this is another client's file");
        let same = open(&now, theirs).await;
        assert_eq!([sync(&now, same).await.is_err(), sync(&now, same).await.is_err()], [true, false], "{interruption}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_removal_spares_a_file_that_another_client_has_written() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        core.handles.release(scene.put(&core, "file", b"mine").await.1);
        core.writeback.sync_directory(caller()).await.expect("fsync");
        core.names.unlink(caller(), scene.directory, name("file")).await.expect("unlink");
        assert!(core.delegations.unsent_operations() > 0);
        scene.client.leave(absence).await;
        scene.other.handles.release(scene.put(&scene.other, "file", b"theirs").await.1);
        sleep(3 * SECOND).await;
        scene.client.come_back(absence).await;
        scene.client.core().writeback.sync_directory(caller()).await.expect_err("the removal is lost");
        assert_eq!(scene.files().await, files([("file", b"theirs")]), "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn data_is_saved_if_another_client_has_replaced_or_removed_the_file() {
    for (absence, replaces) in ABSENCES.into_iter().flat_map(|absence| [(absence, true), (absence, false)]) {
        let mut scene = Scene::lazy().await;
        let (core, other, directory) = (scene.client.core(), scene.other.clone(), scene.directory);
        let (_, handle) = scene.put(&core, "file", b"old").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        write(&core, handle, 0, b"a buffered line").await;
        scene.client.leave(absence).await;
        if replaces {
            other.handles.release(scene.put(&other, "new", b"theirs").await.1);
            let [from, to] = ["new", "file"].map(|text| (directory, name(text)));
            other.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
        } else {
            other.names.unlink(caller(), directory, name("file")).await.expect("unlink");
        }
        other.writeback.sync_directory(caller()).await.expect("fsync");
        scene.client.come_back(absence).await;
        scene.client.core().writeback.sync_directory(caller()).await.expect_err("the line is in no file");
        assert!(scene.client.has_recovered(b"a buffered line"), "{absence:?}");
    }
}

/// SQLite commits by removing its journal. If that is lost, another client rolls the transaction back.
#[tokio::test(start_paused = true)]
async fn a_database_gets_no_lock_after_its_commit_was_undone() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let (core, other, directory) = (scene.client.core(), scene.other.clone(), scene.directory);
        let [(database, handle), (unrelated, usable)] =
            [scene.put(&core, "database", b"new").await, scene.put(&core, "unrelated", b"new").await];
        core.handles.release(scene.put(&core, "journal", b"old").await.1);
        core.writeback.sync_directory(caller()).await.expect("fsync");
        core.names.unlink(caller(), directory, name("journal")).await.expect("unlink");
        assert!(core.delegations.unsent_operations() > 0);
        scene.client.leave(absence).await;
        other.handles.release(scene.put(&other, "database", b"old").await.1);
        other.names.unlink(caller(), directory, name("journal")).await.expect("the journal still exists");
        other.writeback.sync_directory(caller()).await.expect("fsync");
        scene.client.come_back(absence).await;

        let now = scene.client.core();
        let refused = now.lock(REQUEST, handle, lock(database, 7, 0)).await;
        assert_eq!(refused, Err(FsError::Conflict.into()), "{absence:?}");
        now.lock(REQUEST, usable, lock(unrelated, 7, 0)).await.expect("nobody has changed this file");
        let reopened = now.handles.open(caller(), database, read_write()).await.expect("open");
        now.lock(REQUEST, reopened, lock(database, 7, 0)).await.expect("a new connection has no cached pages");
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_during_the_wait_for_a_lock_refuses_the_lock() {
    let scene = Scene::lazy().await;
    let (core, other) = (scene.client.core(), &scene.other);
    let (inode, handle) = scene.put(&core, "database", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    let theirs = other.handles.open(caller(), inode, read_write()).await.expect("open");
    other.lock(REQUEST, theirs, lock(inode, 8, 0)).await.expect("a free range");
    let waiting = core.lock_waiting(REQUEST, handle, lock(inode, 7, 0), std::future::pending());
    let (refused, ()) = tokio::join!(waiting, async {
        sleep(3 * SECOND).await;
        core.handles.handle(handle).expect("a handle").file().lock().record_failure(FsError::Conflict.into());
        other.locks.close_locks(REQUEST, inode, 8).await;
    });
    assert_eq!(refused, Err(FsError::Conflict.into()));
    other.lock(REQUEST, theirs, lock(inode, 8, 0)).await.expect("the refused lock is not held");
}

#[tokio::test(start_paused = true)]
async fn a_lost_rename_of_a_directory_can_be_repeated() {
    let mut scene = Scene::lazy().await;
    let core = scene.client.core();
    core.names.make_node(caller(), scene.directory, name("old"), NewNode::Directory, 0o755).await.expect("mkdir");
    core.writeback.sync_directory(caller()).await.expect("fsync");
    scene.rename("old", "new").await.expect("rename");
    assert!(core.delegations.unsent_operations() > 0);
    scene.client.cluster.end(scene.client.mount.session).await;
    scene.client.come_back(Absence::Expiry).await;
    scene.client.core().writeback.sync_directory(caller()).await.expect_err("the rename is lost");
    scene.rename("old", "new").await.expect("no fsync could report a loss of this directory alone");
}

#[tokio::test(start_paused = true)]
async fn only_the_lock_that_another_client_has_taken_is_lost() {
    for absence in ABSENCES {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let [(taken, stale), (kept, handle)] =
            [scene.put(&core, "taken", b"old").await, scene.put(&core, "kept", b"old").await];
        core.writeback.sync_directory(caller()).await.expect("fsync");
        for (inode, number) in [(taken, stale), (kept, handle)] {
            core.lock(REQUEST, number, lock(inode, 7, 0)).await.expect("a free range");
            write(&core, number, 0, b"written under the lock").await;
        }
        scene.client.leave(absence).await;
        let theirs = scene.other.handles.open(caller(), taken, read_write()).await.expect("open");
        let late = scene.other.lock_waiting(REQUEST, theirs, lock(taken, 8, 0), std::future::pending()).await;
        assert_eq!(late, Ok(Locked::Granted), "{absence:?}");
        scene.other.locks.close_locks(REQUEST, taken, 8).await;
        scene.client.come_back(absence).await;

        let now = scene.client.core();
        assert!(is_stale(&now.handles.handle(stale)), "{absence:?}");
        sync(&now, handle).await.expect("nothing of this file is lost");
        assert_eq!(scene.files().await, files([("kept", b"written under the lock"), ("taken", b"old")]), "{absence:?}");
        assert_eq!([taken, kept].map(|inode| scene.client.cluster.held_locks(inode)), [0, 1], "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mapping_is_written_back_unless_another_client_has_changed_the_file() {
    let kinds = [(false, true), (true, true), (false, false), (true, false)];
    let cases = [Absence::Expiry, Absence::Crash].into_iter().flat_map(|at| kinds.map(|kind| (at, kind)));
    for (absence, (is_changed, is_leased)) in cases {
        let mut scene = Scene::lazy().await;
        let core = scene.client.core();
        let (inode, handle) = scene.put(&core, "mapped", b"the former page").await;
        core.writeback.sync_directory(caller()).await.expect("fsync");
        if !is_leased {
            scene.other.reader.attributes(REQUEST, inode).await.expect("stat");
            core.reader.read_pages(REQUEST, &core.handles.handle(handle).expect("open"), 0, 4096).await.expect("read");
        }
        scene.client.leave(absence).await;
        if is_changed {
            scene.other.handles.release(scene.put(&scene.other, "mapped", b"their good page").await.1);
        }
        scene.client.cluster.cut_off(scene.client.mount.session, false);
        sleep(8 * SECOND).await;
        let remains = if absence == Absence::Crash {
            journal(&scene.client.journal).remains().expect("a journal")
        } else {
            core.remains()
        };
        let (now, kernel) =
            (scene.client.mount.reconnect(&remains).await.filesystem, Arc::new(RecordingKernel::default()));
        now.set_kernel(kernel.clone());
        // An invalidation ends only after the writeback of its pages.
        let locked = kernel.locked_page.lock().await;
        let leftovers = match absence {
            Absence::Crash => now.recover(&remains, &SnapshotTree::default()).await,
            _ => now.inherit(&core).await,
        };
        let page = slow_write(&now, mapped_write(inode, handle), Bytes::from_static(b"the mapped page"));
        page.await.expect("no application waits for the reply");
        drop(locked);
        now.drop_leftovers(leftovers.expect("a session")).await;
        assert_eq!(sync(&now, handle).await.is_err(), is_changed, "{absence:?}, {is_leased}");
        assert_eq!(scene.client.has_recovered(b"the mapped page"), is_changed, "{absence:?}");
        let expected = if is_changed { "their good page" } else { "the mapped page" };
        assert_eq!(scene.files().await["mapped"], expected.as_bytes(), "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_evicted_client_replays_nothing_and_reports_closed_files() {
    let mut scene = Scene::lazy().await;
    let core = scene.client.core();
    let (inode, handle) = scene.put(&core, "file", b"old").await;
    core.writeback.sync_directory(caller()).await.expect("fsync");
    write(&core, handle, 0, b"closed and lost").await;
    core.handles.release(handle);
    core.handles.release(scene.put(&core, "new", b"never created").await.1);
    scene.client.cluster.end(scene.client.mount.session).await;
    scene.client.come_back(Absence::Expiry).await;
    assert!(scene.client.has_recovered(b"closed and lost") && scene.client.has_recovered(b"never created"));

    scene.client.leave(Absence::Crash).await;
    scene.client.come_back(Absence::Crash).await;
    let now = scene.client.core();
    now.writeback.sync_directory(caller()).await.expect_err("a crash does not hide the loss");
    scene.rename("file", "published").await.expect_err("the file is incomplete");
    now.updates
        .set_attributes(caller(), inode, AttributeChanges { size: Some(0), ..Default::default() })
        .await
        .expect("truncate");
    scene.rename("file", "published").await.expect("an emptied file builds on nothing");
    assert_eq!(scene.files().await, files([("published", b"")]));
}

/// The client and its successors die at random moments, while batches and commits are in flight. Repeating a rename or
/// a removal, or replaying a write on top of a later truncation, makes the files differ from the model.
#[tokio::test(start_paused = true)]
async fn crashes_at_any_moment_lose_nothing_and_repeat_nothing() {
    let mut dice = Seed::new("crashes at any moment").rng(0);
    let mut scene = Scene::start(Duration::from_millis(15)).await;
    scene.client.cluster.jitter_ms.store(4, Ordering::SeqCst);
    let mut model: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for round in 0..40 {
        let core = scene.client.core();
        let made =
            core.names.make_node(caller(), InodeId::ROOT, name(&format!("{round}")), NewNode::Directory, 0o755).await;
        scene.directory = made.expect("mkdir").inode;
        until("the client buffers", || core.delegations.performs_mutations_locally() && core.granted_bytes() > 0).await;
        model.clear();
        for step in 0..dice.random_range(1..60_u8) {
            let [text, other] = [(); 2].map(|()| format!("file{}", dice.random_range(0..4)));
            match (dice.random_range(0..10), model.contains_key(&text)) {
                (0, true) => {
                    core.names.unlink(caller(), scene.directory, name(&text)).await.expect("unlink");
                    model.remove(&text);
                }
                (1..3, true) => {
                    scene.rename(&text, &other).await.expect("rename");
                    let moved = model.remove(&text).expect("a file");
                    model.insert(other, moved);
                }
                (3, true) => {
                    let inode =
                        core.lookups.lookup(caller(), scene.directory, name(&text)).await.expect("lookup").inode;
                    let changes = AttributeChanges { size: Some(50), ..Default::default() };
                    core.updates.set_attributes(caller(), inode, changes).await.expect("truncate");
                    model.entry(text).or_default().resize(50, 0);
                }
                (4, _) => sleep(Duration::from_millis(dice.random_range(0..120))).await,
                (choice, _) => {
                    let (_, handle) = scene.put(&core, &text, &[step]).await;
                    let (offset, length) = (dice.random_range(1..9000), dice.random_range(1..20_000));
                    write(&core, handle, offset as u64, &vec![step; length]).await;
                    if choice == 5 {
                        sync(&core, handle).await.expect("fsync");
                    }
                    core.handles.release(handle);
                    let bytes = model.entry(text).or_default();
                    bytes.resize(bytes.len().max(offset + length), 0);
                    bytes[0] = step;
                    bytes[offset..offset + length].fill(step);
                }
            }
        }
        sleep(Duration::from_micros(dice.random_range(0..20_000))).await;
        loop {
            scene.client.mount.kill();
            scene.client.journal = sparse_copy(&scene.client.journal);
            let lifetime =
                if dice.random_bool(0.5) { 60 * SECOND } else { Duration::from_millis(dice.random_range(10..60)) };
            if tokio::time::timeout(lifetime, scene.client.recover()).await.is_ok() {
                break;
            }
        }
        assert_eq!(scene.client.core().writeback.sync_directory(caller()).await, Ok(()), "round {round}");
        assert!(scene.files().await == model, "round {round}");
    }
}
