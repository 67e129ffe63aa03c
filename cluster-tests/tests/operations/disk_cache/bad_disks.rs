//! A cache whose disk is corrupt, removed, full, hanging or not mounted fails no read and blocks nothing.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{
    FileSystem, LoopDisk, OwnMount, PowerLossHost, Running, SmallDisks, Stopped, names, program, run, wait_until,
};
use rustix::mount::{MountFlags, UnmountFlags, unmount};

use super::support::{
    BLOCK, BOUND, MIB, OPTIONS, assert_fails, assert_reads, cluster, command, data_files, directory, json, mount,
    served_during, state, store,
};
use crate::mount_command::Machine;

fn machine() -> Machine {
    let machine = Machine::new();
    machine.cluster.switch_defragmentation_off();
    machine
}

fn options(cache: &Path) -> String {
    format!("{OPTIONS},cache_dir={}", cache.display())
}

fn wait_for_suspension(point: &Path, is_suspended: bool) {
    wait_until("a change of the cache's state", BOUND, || state(point)["suspended"] == is_suspended);
}

#[test]
fn damaged_and_removed_cache_files_are_fetched_again() {
    let cluster = cluster();
    let bytes = store(&cluster, "file", 16 * MIB);
    json("warm", mount(&cluster, "first", "64M", &[]).point());
    let files = Vec::from_iter(data_files(&directory(&cluster)).into_iter().map(|(path, _)| path));
    assert_eq!(files.len(), 16 * MIB / BLOCK);
    let [flipped, truncated, swapped, intact] = files.first_chunk().expect("four files");
    let open = |path| File::options().write(true).open(path).expect("open");
    open(flipped).write_all_at(&[0; 64], 70_000).expect("write");
    open(truncated).set_len(BLOCK as u64 / 4).expect("truncate");
    fs::copy(intact, swapped).expect("copy");

    let second = mount(&cluster, "second", "64M", &[]);
    let file = second.point().join("file");
    assert!(served_during(&cluster, || assert_reads(&file, &bytes)) > 2 * BLOCK);
    assert_eq!(json("warm", &file)["cached_bytes"], 16 * MIB);
    // A late read is served by the network and leaves its file unchecked, whereas warming checks every file.
    assert!(state(second.point())["corrupt_files"].as_u64() >= Some(2));
    assert_eq!(cluster.counter("chunk1", "cairn_chunk_verification_failures_total", ""), 0.0);

    // A running client could create a file in the directory while `rm` empties it.
    let stopped = Stopped::new(second.pid());
    fs::rename(directory(&cluster), cluster.outside().join("removed")).expect("rename");
    run(Command::new("rm").arg("-rf").arg(cluster.outside().join("removed")));
    drop(stopped);
    assert_reads(&file, &bytes);
    wait_until("a new cache directory", BOUND, || {
        assert_reads(&file, &bytes);
        !data_files(&directory(&cluster)).is_empty()
    });
}

#[test]
fn a_small_disk_keeps_its_floor_and_a_full_one_fails_no_read() {
    let cluster = cluster();
    let bytes = store(&cluster, "file", 40 * MIB);
    let (_disk, disk) =
        (SmallDisks::mount(&cluster.outside(), &["disk".to_owned()], 32), cluster.outside().join("disk"));
    let place = format!("--cache-dir={}/cache", disk.display());
    let flags = [&place, "--cache-size=1G", "--cache-free=50%", "--local-files=false", "--read-memory-mib=8"];
    let first = OwnMount::with_flags(&cluster, "first", &flags);
    assert_reads(first.point().join("file"), &bytes);
    assert_fails(&mut command("warm", first.point()), "does not fit");
    wait_until("the floor", BOUND, || {
        let space = rustix::fs::statvfs(&disk).expect("statvfs");
        (space.f_blocks / 2..space.f_blocks * 7 / 8).contains(&space.f_bavail)
    });
    drop(first);

    run(&mut command("clear", disk.join("cache")));
    assert!(fs::write(disk.join("filler"), &bytes).is_err());
    let second = OwnMount::with_flags(&cluster, "second", &flags);
    assert_reads(second.point().join("file"), &bytes);
    assert_fails(&mut command("warm", second.point()), "disk");
}

/// Runs a command that a hanging disk must not block.
#[track_caller]
fn finishes(command: &mut Command) {
    assert!(Running::start(command).exit(BOUND / 2).success(), "{command:?}");
}

/// Mounts with a cache on `disk`, and uses the mount while the value that `hang` returns exists.
fn outlasts_a_hang<T>(machine: &Machine, disk: &Path, hang: impl FnOnce() -> T) {
    let client = machine.client("data", &options(&disk.join("cache")));
    let [warm, cold] = ["data/warm", "data/cold"].map(|name| store(&machine.cluster, name, 12 * MIB));
    json("warm", client.point.join("warm"));
    let hanging = hang();
    let read_both = || {
        assert_reads(client.point.join("warm"), &warm);
        assert_reads(client.point.join("cold"), &cold);
    };
    read_both();
    finishes(Command::new(program("cairn-mount")).arg("--reload").arg(&client.point));
    read_both();
    finishes(Command::new("umount").arg(&client.point));

    let late = machine.client("late", &options(&disk.join("cache")));
    let bytes = store(&machine.cluster, "late/file", MIB);
    assert_reads(late.point.join("file"), &bytes);
    assert_fails(&mut command("warm", &late.point), "the disk of the cache is failing");
    drop(hanging);
    wait_for_suspension(&late.point, false);
    assert_eq!(json("warm", &late.point)["cached_bytes"], MIB);
    finishes(Command::new("umount").arg(&late.point));
}

#[test]
fn a_disk_that_answers_nothing_blocks_no_read_handover_unmount_or_mount() {
    let machine = machine();
    let outside = machine.cluster.outside();
    let host = PowerLossHost::start(&outside, &outside.join("backing"), &["disk"]);
    outlasts_a_hang(&machine, &outside.join("disk"), || Stopped::new(host.pid()));
}

#[test]
fn a_frozen_disk_blocks_no_read_handover_unmount_or_mount() {
    let machine = machine();
    let point = machine.cluster.outside().join("disk");
    let disk = LoopDisk::mount(FileSystem::Ext4, 128, &point);
    outlasts_a_hang(&machine, &point, || disk.freeze());
}

#[test]
fn nothing_is_written_beneath_a_volume_of_fstab_that_is_not_mounted() {
    let machine = machine();
    let volume = machine.files.mount_point("volume");
    fs::write("/etc/fstab", format!("/dev/mapper/cache {} ext4 nofail 0 2\n", volume.display())).expect("fstab");
    let client = machine.client("data", &options(&volume.join("cache")));
    let [before, after] = ["data/before", "data/after"].map(|name| store(&machine.cluster, name, 12 * MIB));
    assert_reads(client.point.join("before"), &before);
    assert_fails(&mut command("warm", &client.point), "not mounted");
    assert_eq!(names(&volume), [""; 0]);

    rustix::mount::mount("cairn-small-disk", &volume, "tmpfs", MountFlags::empty(), c"size=64m").expect("mount");
    wait_for_suspension(&client.point, false);
    json("warm", client.point.join("before"));
    assert_eq!(data_files(&volume).len(), 12 * MIB / BLOCK);

    unmount(&volume, UnmountFlags::DETACH).expect("unmount");
    wait_until("the client to notice the unmount", BOUND, || {
        assert_reads(client.point.join("after"), &after);
        assert_eq!(names(&volume), [""; 0]);
        state(&client.point)["suspended"] == true
    });
    assert_fails(&mut command("warm", &client.point), "not mounted");
    assert_eq!(names(&volume), [""; 0]);
}

#[test]
fn a_cache_from_before_the_encryption_stays_unused_while_its_volume_is_not_mounted() {
    let machine = machine();
    let volume = machine.files.mount_point("volume");
    let old = machine.client("old", &options(&volume.join("cache")));
    store(&machine.cluster, "old/file", BLOCK);
    json("warm", &old.point);
    finishes(Command::new("umount").arg(&old.point));
    fs::write("/etc/fstab", format!("/dev/mapper/cache {} ext4 nofail 0 2\n", volume.display())).expect("fstab");
    let new = machine.client("new", &options(&volume.join("cache")));
    store(&machine.cluster, "new/file", MIB);
    assert_fails(&mut command("warm", &new.point), "not mounted");
    assert_eq!(data_files(&volume).len(), 1);
}
