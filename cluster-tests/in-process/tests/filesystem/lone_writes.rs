//! Files that are opened for one small synced write, without a registration.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_client::filesystem::Filesystem;
use cairn_client::open_files::OpenOptions;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::InodeFlags;
use tokio::time::sleep;

use super::absence_support::{ABSENCES, Absence, Scene};
use super::handover::hand_over;
use super::handover_support::{REQUEST, SECOND, lock, open};
use crate::memory_cluster::{
    append, caller, look_up, mount_under, name, read, store_file, sync, try_write, until, write,
};

const SMALL: usize = 16 << 10;

async fn append_and_sync(core: &Arc<Filesystem>, file: InodeId, lengths: &[usize]) {
    let handle = core.handles.open(caller(), file, append()).await.expect("open");
    for length in lengths {
        write(core, handle, 0, &vec![7; *length]).await;
    }
    sync(core, handle).await.expect("fsync");
    core.handles.release(handle);
}

/// Stores the files `0` to `2`, and makes a lone write to the first. Returns the other two.
async fn prepare(core: &Arc<Filesystem>, directory: InodeId, data: &[u8]) -> [InodeId; 2] {
    let mut files = Vec::new();
    for text in ["0", "1", "2"] {
        files.push(store_file(core, directory, text, 0o666, data).await);
    }
    sleep(5 * SECOND).await;
    append_and_sync(core, files[0], &[1]).await;
    [files[1], files[2]]
}

async fn start(data: &[u8]) -> (Scene, Arc<Filesystem>, [InodeId; 2]) {
    let scene = Scene::start(SECOND).await;
    let (core, files) = (scene.client.core(), prepare(&scene.client.core(), scene.directory, data).await);
    (scene, core, files)
}

#[tokio::test(start_paused = true)]
async fn a_large_or_second_write_registers_its_file_and_the_next_one() {
    for (lengths, opens) in [(&[SMALL][..], 0), (&[SMALL + 1], 2), (&[1, 1], 2)] {
        let (scene, core, [file, next]) = start(b"").await;
        let (cluster, before) = (&scene.client.cluster, scene.client.cluster.opens());
        append_and_sync(&core, file, lengths).await;
        append_and_sync(&core, next, &[1]).await;
        assert_eq!((cluster.opens() - before, cluster.contents(file).len()), (opens, lengths.iter().sum()));
        until("every registration is released", || cluster.all_open_files() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_returns_soon_is_locked_or_can_be_mapped_gets_its_lease() {
    for (case, is_leased) in [("later", false), ("soon", true), ("locked", true), ("readable", true)] {
        let (scene, core, [file, _]) = start(b"").await;
        append_and_sync(&core, file, &[1]).await;
        if case != "soon" {
            sleep(core.settings().write_release_delay).await;
        }
        let options = OpenOptions { write_only: case != "readable", ..append() };
        let handle = core.handles.open(caller(), file, options).await.expect("open");
        if case == "locked" {
            core.lock(REQUEST, handle, lock(file, 1, 0)).await.expect("a lock");
        }
        assert_eq!(scene.client.cluster.exclusive_holder(file).is_some(), is_leased, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_append_takes_one_entry_and_stays_inline_only_in_a_small_file() {
    for (size, blocks) in [(SMALL - 1, 0), (SMALL, 1)] {
        let (scene, core, [file, _]) = start(&vec![1; size]).await;
        let counts = || (scene.client.cluster.raft_entries(), scene.client.cluster.puts.load(Ordering::SeqCst));
        let before = counts();
        append_and_sync(&core, file, &[1]).await;
        assert_eq!(counts(), (before.0 + 1, before.1 + blocks));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unregistered_writer_keeps_its_file_until_it_closes_it() {
    for case in ["own removal", "removal", "failover", "handover"] {
        let (scene, mut core, [file, _]) = start(b"old").await;
        let (cluster, before) = (&scene.client.cluster, scene.client.cluster.opens());
        let handle = core.handles.open(caller(), file, append()).await.expect("open");
        match case {
            "failover" => cluster.change_leader().await,
            "handover" => core = hand_over(&scene.client.mount).await.filesystem,
            _ => {}
        }
        let remover = if case == "own removal" { &core } else { &scene.other };
        remover.names.unlink(caller(), scene.directory, name("1")).await.expect("unlink");
        sleep(5 * SECOND).await;
        assert_eq!(cluster.opens() - before, u64::from(case == "handover"), "{case}");
        write(&core, handle, 0, b" new").await;
        write(&core, handle, 0, b" more").await;
        sync(&core, handle).await.expect("fsync");
        assert_eq!(cluster.contents(file), b"old new more", "{case}");
        core.handles.release(handle);
        until("the file is deleted", || cluster.find(file).is_none()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_append_follows_the_data_of_another_client_and_is_seen_at_once() {
    for absence in ABSENCES.map(Some).into_iter().chain([None]) {
        let (mut scene, core, [file, _]) = start(b"old").await;
        let handle = core.handles.open(caller(), file, append()).await.expect("open");
        if let Some(absence) = absence {
            scene.client.leave(absence).await;
            scene.client.come_back(absence).await;
        }
        let theirs = open(&scene.other, file).await;
        scene.put(&scene.other, "1", b"theirs").await;
        write(&scene.client.core(), handle, 0, b" mine").await;
        assert_eq!(read(&scene.other, theirs).await, b"theirs mine", "{absence:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_immutable_flag_refuses_the_open_or_the_write() {
    let (scene, core, [file, closed]) = start(b"old").await;
    let handle = core.handles.open(caller(), file, append()).await.expect("open");
    for inode in [file, closed] {
        let flags = InodeFlags { immutable: true, ..InodeFlags::default() };
        scene.other.flags.set_flags(REQUEST, inode, flags).await.expect("chattr");
    }
    look_up(&core, scene.directory, "2").await;
    core.handles.open(caller(), closed, append()).await.expect_err("the file is immutable");
    try_write(&core, handle, 0, b"new").await.expect_err("the file is immutable");
}

#[tokio::test(start_paused = true)]
async fn a_client_with_a_limited_grant_registers_every_writer() {
    for (path, last_user, opens) in [("/", u32::MAX, 0), ("/job", u32::MAX, 1), ("/", 1000, 1)] {
        let scene = Scene::lazy().await;
        let cluster = &scene.client.cluster;
        cluster.grant("guest", path, false, (0, last_user)).await;
        let core = mount_under(cluster, "guest", MountSettings::default()).await.filesystem;
        let ([file, _], before) = (prepare(&core, scene.directory, b"").await, cluster.opens());
        append_and_sync(&core, file, &[1]).await;
        assert_eq!(cluster.opens() - before, opens, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_suspensions_do_not_wait_for_each_other() {
    let (scene, core, files) = start(b"old").await;
    let other = &scene.other;
    let first = other.lookups.lookup(caller(), scene.directory, name("0")).await.expect("lookup").inode;
    append_and_sync(other, first, &[1]).await;
    for (lone, holder, file, text) in [(&core, other, files[0], "1"), (other, &core, files[1], "2")] {
        look_up(lone, scene.directory, text).await;
        lone.handles.open(caller(), file, append()).await.expect("open");
        scene.put(holder, text, b"new").await;
        assert_eq!(scene.client.cluster.exclusive_holder(file), Some(holder.backend().session()));
    }
    let snapshots = Default::default();
    let (one, two) = tokio::join!(core.suspend(&snapshots, 2 * SECOND), other.suspend(&snapshots, 2 * SECOND));
    one.and(two).expect("both are suspended");
}

#[tokio::test(start_paused = true)]
async fn a_recovery_does_not_wait_for_the_holder_of_a_lone_file_and_keeps_the_file() {
    let (mut scene, core, [file, _]) = start(b"old").await;
    let handle = core.handles.open(caller(), file, append()).await.expect("open");
    let (_, theirs) = scene.put(&scene.other, "1", b"theirs").await;
    scene.client.leave(Absence::Crash).await;
    scene.client.cluster.cut_off(scene.other.backend().session(), true);
    tokio::time::timeout(2 * SECOND, scene.client.recover()).await.expect("the recovery needs no other client");
    scene.client.cluster.cut_off(scene.other.backend().session(), false);
    sync(&scene.other, theirs).await.expect("fsync");
    scene.other.handles.release(theirs);
    scene.other.names.unlink(caller(), scene.directory, name("1")).await.expect("unlink");
    sleep(15 * SECOND).await;
    write(&scene.client.core(), handle, 0, b" mine").await;
    sync(&scene.client.core(), handle).await.expect("fsync");
    assert_eq!(scene.client.cluster.contents(file), b"theirs mine");
}
