//! A planned handover keeps everything that applications have open, and the mount stays consistent with other mounts.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use cairn_cluster_tests::harness::{
    DevCluster, Locker, SharedMapping, errno, free_address, http, open, own_loopback, run, said, shell, wait_for,
    wait_until,
};
use cairn_runtime::mount_control::Ending;
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;

use super::client::{BOUND, Client, signal, small_cluster, start};

/// The number of entries in a directory whose listing takes several requests.
const ENTRIES: usize = 1500;

pub(super) fn read(file: &File) -> String {
    let mut bytes = [0; 100];
    let length = file.read_at(&mut bytes, 0).expect("read");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

/// Opens files in all ways, replaces the client with `replace`, and checks that nothing has changed for them.
fn keeps_everything(cluster: &DevCluster, client: &mut Client, replace: impl FnOnce(&mut Client)) {
    let (here, there) = (client.point.clone(), cluster.mount(1));
    fs::create_dir(here.join("many")).expect("mkdir");
    (0..ENTRIES).for_each(|number| drop(open(&here.join(format!("many/a-rather-long-name-{number}")))));
    fs::create_dir(here.join("old")).expect("mkdir");
    fs::write(here.join("old/file"), "in a snapshot").expect("write");
    cluster.administer(&["snapshot", "create", "/old", "first"]);
    let mut holder = Locker::with("f", "w", &here.join("locked"));
    holder.expect("posix f wr 0 10 try", "ok");
    holder.expect("flock f ex try", "ok");
    let mut remote = Locker::with("f", "w", &there.join("locked"));
    remote.expect("posix f wr 20 10 try", "ok");
    let [mut waiter, mut interrupted] = [(); 2].map(|()| Locker::with("f", "w", &here.join("locked")));
    waiter.waits("posix f wr 20 10 wait");
    interrupted.expect("catch interrupt", "ok");
    interrupted.waits("flock f ex wait");
    let mut shell = Command::new("sh");
    shell.args(["-c", "read -r _; cat file"]).current_dir(here.join("old"));
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh");

    let in_snapshot = File::open(here.join("old/.snapshots/first/file")).expect("open");
    let mut listing = fs::read_dir(here.join("many")).expect("opendir");
    let mut names = Vec::from_iter(listing.by_ref().take(10));
    let [written, unlinked, mapped] = ["written", "unlinked", "mapped"].map(|name| open(&here.join(name)));
    fs::remove_file(here.join("unlinked")).expect("unlink");
    mapped.set_len(4).expect("truncate");
    let mut mapping = SharedMapping::of(&mapped, 4).expect("mmap");
    written.write_all_at(b"one", 0).expect("write");
    unlinked.write_all_at(b"unnamed", 0).expect("write");
    mapping.bytes_mut()[..2].copy_from_slice(b"ma");
    rustix::fs::getxattr(&here, "user.cairn.noreplace", &mut [0; 8]).expect("getxattr");

    replace(client);

    written.write_all_at(b" two", 3).expect("write");
    written.sync_all().expect("fsync");
    mapping.bytes_mut()[2..].copy_from_slice(b"ps");
    mapping.sync().expect("msync");
    let stored = ["written", "mapped"].map(|name| fs::read_to_string(there.join(name)).expect("read"));
    assert_eq!(stored, ["one two", "maps"]);
    assert_eq!([read(&unlinked), read(&in_snapshot)], ["unnamed", "in a snapshot"]);
    names.extend(listing);
    let mut names = Vec::from_iter(names.into_iter().map(|entry| entry.expect("readdir").file_name()));
    assert_eq!(names.len(), ENTRIES);
    names.sort();
    names.dedup();
    assert_eq!(names.len(), ENTRIES);
    assert_eq!(errno(fs::rename(here.join("written"), here.join("mapped"))), Some(libc::EEXIST));
    drop(shell.stdin.take());
    assert_eq!(shell.wait_with_output().expect("sh").stdout, b"in a snapshot");

    remote.refused("posix f wr 0 10 try", libc::EAGAIN);
    remote.refused("flock f sh try", libc::EAGAIN);
    interrupted.interrupt();
    interrupted.wakes(&format!("errno {}", libc::EINTR));
    assert_eq!(waiter.answer(std::time::Duration::ZERO), None, "the lock is not free yet");
    remote.expect("posix f un 20 10 try", "ok");
    waiter.wakes("ok");
    holder.expect("close f", "ok");
    remote.expect("posix f wr 0 10 try", "ok");
    remote.expect("flock f ex wait", "ok");
    assert_eq!(client.sessions(), 1, "the session continues");
}

#[test]
fn every_kind_of_handover_keeps_files_listings_mappings_and_locks() {
    let cluster = small_cluster();
    let metrics = free_address(own_loopback());
    let mut client = Client::start(&cluster, &["--metrics", &metrics.to_string()]);
    keeps_everything(&cluster, &mut client, |client| {
        let (_, watch) = client.hold_mount();
        client.replace_by(|_, old| signal(old, Signal::HUP));
        assert_eq!(client.runtime.block_on(watch.ended()), Ending::HandedOver);
        assert_eq!(client.exit_status(), Some(0));
        client.reload();
        client.take_over();
        client.replace_by(|client, _| {
            let (held, watch) = client.hold_mount();
            let successor = client.prepare(&held);
            client.suspend();
            assert_eq!(client.runtime.block_on(watch.ended()), Ending::Suspended);
            successor.go();
        });
    });
    wait_for("the last client to report its readiness", BOUND, || {
        http(metrics, "GET", "/readyz").filter(|(status, _)| *status == 200)
    });

    // The last client can end the mount, although it has not made it.
    let (held, watch) = client.hold_mount();
    fs::write(client.point.join("last"), "stored").expect("write");
    signal(watch.pid() as i32, Signal::TERM);
    assert_eq!(client.runtime.block_on(watch.ended()), Ending::Unmounted { failed: false });
    assert!(!client.socket.exists());
    // A mount namespace that another test has just created keeps a copy of the mount for a moment.
    wait_until("the end of the connection", BOUND, || !held.is_connected());
    assert_eq!(fs::read_to_string(cluster.mount(1).join("last")).expect("read"), "stored");
}

#[test]
fn the_oldest_kernel_supports_planned_handovers() {
    let cluster = small_cluster();
    let mut client = Client::as_linux(&cluster, Some("5.15"), &["--supervise"]);
    keeps_everything(&cluster, &mut client, Client::reload);
    unmount(&client.point, UnmountFlags::empty()).expect("umount");
    assert_eq!(client.exit_status(), Some(0), "the supervisor exits with its last client");
}

fn can_read(path: &Path) -> bool {
    said(Command::new("cat").arg(path).uid(4321).gid(4321).current_dir("/")).0 == 0
}

/// Lets the kernel cache all that it can, changes it through another mount, and checks that the changes are visible.
/// `replace` gets a function that makes some of the changes. The others follow when the successor serves the mount.
pub(super) fn sees_changes(
    cluster: &DevCluster,
    client: &mut Client,
    replace: impl FnOnce(&mut Client, &dyn Fn(), &dyn Fn()),
) {
    let (here, there) = (client.point.clone(), cluster.mount(1));
    // Another user must be able to reach the mount.
    run(Command::new("chmod").arg("a+x").arg(cluster.outside()).arg(cluster.outside().join("..")));
    let times = ["during", "after"];
    for time in times {
        fs::create_dir(there.join(time)).expect("mkdir");
        for name in ["open", "closed", "removed", "secret"] {
            fs::write(there.join(time).join(name), "old").expect("write");
        }
        run(Command::new("setfacl").args(["-m", "u:4321:r,o::-"]).arg(there.join(time).join("secret")));
        assert!(can_read(&here.join(time).join("secret")));
    }
    let files = times.map(|time| open(&here.join(time).join("open")));
    let mut mappings = files.each_ref().map(|file| SharedMapping::of(file, 3).expect("mmap"));
    // The ACL that denies the access is copied from another file, because the test cannot run setfacl during the gap.
    let mut denial = [0; 200];
    fs::write(there.join("model"), "").expect("write");
    run(Command::new("setfacl").args(["-m", "u:4321:-,g::r,o::-"]).arg(there.join("model")));
    let length = rustix::fs::getxattr(there.join("model"), "system.posix_acl_access", &mut denial).expect("getxattr");
    let fill_caches = || {
        for (time, file) in times.iter().zip(&files) {
            let at = |name: &str| here.join(time).join(name);
            assert_eq!([read(file), fs::read_to_string(at("closed")).expect("read")], ["old", "old"]);
            assert!(at("removed").exists() && !at("added").exists());
        }
    };
    let change = |time: &str| {
        let at = |name: &str| there.join(time).join(name);
        for name in ["open", "closed"] {
            // The kernel must not notice the change merely by the size or the modification time.
            let (file, modified) =
                (open(&at(name)), fs::metadata(at(name)).and_then(|it| it.modified()).expect("stat"));
            file.write_all_at(b"new", 0).and_then(|()| file.set_modified(modified)).expect("write");
            file.sync_all().expect("fsync");
        }
        fs::rename(at("removed"), at("added")).expect("rename");
        let flags = rustix::fs::XattrFlags::empty();
        rustix::fs::setxattr(at("secret"), "system.posix_acl_access", &denial[..length], flags).expect("setxattr");
        fs::rename(at("secret"), at("renamed")).expect("rename");
    };
    assert!(mappings.iter_mut().all(|mapping| mapping.bytes_mut() == b"old"));

    replace(client, &fill_caches, &|| change("during"));
    change("after");

    for ((time, file), mapping) in times.iter().zip(&files).zip(&mut mappings) {
        let at = |name: &str| here.join(time).join(name);
        assert!(!at("removed").exists() && at("added").exists(), "{time}");
        assert_eq!([read(file), fs::read_to_string(at("closed")).expect("read")], ["new", "new"], "{time}");
        assert_eq!(mapping.bytes_mut(), b"new", "{time}");
        assert!(!can_read(&at("renamed")), "{time}");
    }
}

#[test]
fn changes_of_another_mount_during_a_suspension_and_afterwards_are_seen() {
    let (cluster, mut client) = start(&[]);
    sees_changes(&cluster, &mut client, |client, fill_caches, change| {
        client.replace_by(|client, _| {
            let (held, _) = client.hold_mount();
            let successor = client.prepare(&held);
            fill_caches();
            client.suspend();
            change();
            successor.go();
        });
    });
}

#[test]
fn a_mount_of_an_inode_keeps_its_root_when_the_directory_is_renamed() {
    let cluster = small_cluster();
    let whole = cluster.mount(1);
    fs::create_dir(whole.join("volume")).expect("mkdir");
    fs::write(whole.join("volume/file"), "here").expect("write");
    open(&whole.join("volume/file")).sync_all().expect("fsync");
    let inode = fs::metadata(whole.join("volume")).expect("stat").ino().to_string();
    let mut client = Client::start(&cluster, &["--folder-inode", &inode]);
    fs::rename(whole.join("volume"), whole.join("moved")).expect("rename");
    client.reload();
    assert_eq!(fs::read_to_string(client.point.join("file")).expect("read"), "here");
}

#[test]
fn a_file_of_the_trash_stays_open() {
    let (cluster, mut client) = start(&["--supervise"]);
    cluster.administer(&["trash", "set", "--keep", "24h", "--browse", "on"]);
    let (path, removed) = (client.point.join("file"), client.point.join(".cairn-trash/file"));
    fs::write(&path, "removed").expect("write");
    crate::trash::support::settle(&cluster, &client.point);
    fs::remove_file(&path).expect("unlink");
    let file = File::open(&removed).expect("open");
    for replace in [Client::reload, Client::kill] {
        client.wait_until_supervised();
        replace(&mut client);
        assert_eq!(read(&file), "removed");
    }
}

/// The layout of SETXATTR depends on a capability that is fixed when the mount is made.
#[test]
fn setxattr_works_after_a_handover() {
    let (cluster, mut client) = start(&[]);
    client.reload();
    let script = "install -m 2755 -o 1000 -g 7 /dev/null file
        setpriv --reuid 1000 --regid 1000 --clear-groups setfacl -m u:9:r file";
    run(&mut shell(&client.point, script));
    let stored = fs::metadata(cluster.mount(1).join("file")).expect("stat");
    assert_eq!(stored.mode() & 0o7777, 0o755, "the owner is not in the group");
}
