//! Every kind of request ends by its timeout and by a fatal signal while the session is uncertain. The test plays the
//! kernel, because Linux sends most requests only after a lookup or a permission check, which would fail first.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::Running;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;

use super::handover_support::{REQUEST, SECOND, lock, stored};
use crate::memory_cluster::{
    Kernel, MemoryCluster, caller, impatient, make_directory, mount_as, mount_under, name, until,
};

const INTERRUPT: u32 = 36;
const OWNER: u32 = 7;
/// These need no cluster, and never wait. `syncfs` does so only for unstored changes, with a timeout of its own.
const IMMEDIATE: [&str; 7] = ["forget", "release", "releasedir", "access", "bmap", "poll", "syncfs"];

/// The name of a request's handler, and the request's operation, inode and body.
type Request = (&'static str, u32, InodeId, Vec<u8>);

fn body(words: &[u32], names: &str) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).chain(names.bytes()).collect()
}

fn requests([file, directory, link]: [InodeId; 3], [open, listing]: [u32; 2]) -> Vec<Request> {
    let (of_file, of_directory, regular) = (file.0 as u32, directory.0 as u32, libc::S_IFREG | 0o644);
    let mut chmod = [0; 22];
    (chmod[0], chmod[17]) = (1, regular);
    let locking = |kind: i32, is_flock: u32| body(&[open, 0, OWNER, 0, 0, 0, 9, 0, kind as u32, 1, is_flock, 0], "");
    let transfer = |handle, flags, data| body(&[handle, 0, 0, 0, 1, flags, 0, 0, 0, 0], data);
    let listed = body(&[listing, 0, 0, 0, 4096, 0, 0, 0, 0, 0], "");
    vec![
        ("lookup", 1, directory, body(&[], "absent\0")),
        ("lookup", 1, directory, body(&[], ".snapshots\0")),
        ("lookup", 1, directory, body(&[], "..\0")),
        ("getattr", 3, file, body(&[0; 4], "")),
        ("statx", 52, file, body(&[0; 6], "")),
        ("setattr", 4, file, body(&chmod, "")),
        ("readlink", 5, link, Vec::new()),
        ("symlink", 6, directory, body(&[], "symlink\0target\0")),
        ("mknod", 8, directory, body(&[regular, 0, 0, 0], "node\0")),
        ("mkdir", 9, directory, body(&[0o755, 0], "directory\0")),
        ("unlink", 10, directory, body(&[], "link\0")),
        ("rmdir", 11, InodeId::ROOT, body(&[], "directory\0")),
        ("rename", 12, directory, body(&[of_directory, 0], "link\0renamed\0")),
        ("link", 13, directory, body(&[of_file, 0], "second\0")),
        ("open", 14, file, body(&[0, 0], "")),
        ("read", 15, file, transfer(open, 0, "")),
        ("write", 16, file, transfer(open, 0, "w")),
        // The writeback of a mapping.
        ("write", 16, file, transfer(open, 1, "m")),
        ("statfs", 17, InodeId::ROOT, Vec::new()),
        ("fsync", 20, file, body(&[open, 0, 0, 0], "")),
        ("setxattr", 21, file, body(&[1, 0, 0, 0], "user.a\0v")),
        ("getxattr", 22, file, body(&[64, 0], "user.a\0")),
        ("getxattr", 22, file, body(&[64, 0], "user.cairn.locations.0\0")),
        ("listxattr", 23, file, body(&[64, 0], "")),
        ("removexattr", 24, file, body(&[], "user.a\0")),
        ("flush", 25, file, body(&[open, 0, 0, 0, OWNER + 1, 0], "")),
        // This one releases a lock.
        ("flush", 25, file, body(&[open, 0, 0, 0, OWNER, 0], "")),
        ("readdir", 28, directory, listed.clone()),
        ("readdirplus", 44, directory, listed),
        ("fsyncdir", 30, directory, body(&[listing, 0, 0, 0], "")),
        ("getlk", 31, file, locking(libc::F_WRLCK, 0)),
        ("setlk", 32, file, locking(libc::F_WRLCK, 0)),
        ("setlk", 32, file, locking(libc::F_UNLCK, 0)),
        ("flock", 32, file, locking(libc::F_WRLCK, 1)),
        ("setlk", 33, file, locking(libc::F_WRLCK, 0)),
        ("flock", 33, file, locking(libc::F_WRLCK, 1)),
        ("create", 35, directory, body(&[2, regular, 0, 0], "created\0")),
        ("tmpfile", 51, directory, body(&[2, regular, 0, 0], "/\0")),
        ("ioctl", 39, file, body(&[open, 0, 0, libc::FS_IOC_GETFLAGS as u32, 0, 0, 0, 8], "")),
        ("fallocate", 43, file, body(&[open, 0, 0, 0, 9, 0, 0, 0], "")),
        ("lseek", 46, file, body(&[open, 0, 0, 0, libc::SEEK_DATA as u32, 0], "")),
        ("copy_file_range", 47, file, body(&[open, 0, 0, 0, of_file, 0, open, 0, 8, 0, 1, 0, 0, 0], "")),
    ]
}

/// Returns mounts whose sessions are uncertain, each with the requests for it.
async fn cut_off(call_timeout: Duration) -> ([(Kernel, Vec<Request>); 2], impl Sized) {
    let cluster = MemoryCluster::start().await;
    let settings = MountSettings { call_timeout, ..impatient(false) };
    let client = mount_as(&cluster, settings.clone()).await;
    let core = client.filesystem.clone();
    let (file, open) = stored(&core, "file", b"data").await;
    let directory = make_directory(&core, InodeId::ROOT, "directory", 0o755).await;
    let link = core.names.make_node(caller(), directory, name("link"), NewNode::Symlink("target".into()), 0o777).await;
    core.lock(REQUEST, open, lock(file, OWNER.into(), 0)).await.expect("lock");
    let handles = [open, core.directories.open_directory(directory)].map(|handle| handle as u32);
    cluster.grant("guest", "/", false, (1000, 1000)).await;
    let mounts = [client, mount_under(&cluster, "guest", settings).await];
    mounts.iter().for_each(|mount| cluster.cut_off(mount.session, true));
    until("the sessions are uncertain", || mounts.iter().all(|it| it.filesystem.may_have_lost_its_session())).await;
    let [client, guest] = mounts.each_ref().map(|mount| Kernel::mount(mount.filesystem.clone()));
    let requests = requests([file, directory, link.expect("symlink").inode], handles);
    // Only under a grant without root does the client need the cluster to open a directory.
    ([(client, requests), (guest, vec![("opendir", 27, directory, body(&[0, 0], ""))])], (cluster, mounts))
}

/// Sends all requests from a process. Returns for each its mount, its name, whether it waits for a lock, and its number.
fn send<'k>(mounts: &'k [(Kernel, Vec<Request>)], process: &Running) -> Vec<(&'k Kernel, &'static str, bool, u64)> {
    let all = mounts.iter().flat_map(|(kernel, requests)| requests.iter().map(move |request| (kernel, request)));
    Vec::from_iter(all.map(|(kernel, (what, operation, inode, body))| {
        (kernel, *what, *operation == 33, kernel.send_from(process.id(), *operation, inode.0, body))
    }))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_request_ends_by_its_timeout_and_by_a_fatal_signal() {
    let ((timed, _first), (endless, _second)) = tokio::join!(cut_off(5 * SECOND), cut_off(3600 * SECOND));
    let table = include_str!("../../../../fuse-client/src/fuse_adapter/guarded.rs").split("|adapter, call|").nth(1);
    let starts = table.expect("the table").lines().filter_map(|line| line.strip_prefix("        ")?.split_once('('));
    let handled = starts.map(|(name, _)| name).filter(|name| name.chars().all(|it| it.is_lowercase() || it == '_'));
    let tested = timed.iter().flat_map(|(_, requests)| requests).map(|request| request.0).chain(IMMEDIATE);
    assert_eq!(BTreeSet::from_iter(handled), BTreeSet::from_iter(tested));

    let mut process = Running::start(Command::new("sleep").arg("600"));
    let (timing_out, interrupted) = (send(&timed, &process), send(&endless, &process));
    for (kernel, .., unique) in &interrupted {
        kernel.send(INTERRUPT, 0, &unique.to_ne_bytes());
    }
    for (kernel, what, _, unique) in timing_out {
        assert_eq!(kernel.answer(unique).map(|answer| answer.0), Some(libc::ETIMEDOUT), "{what}");
    }
    // By now, the other caller has had a harmless signal for seconds. That ends only a wait for a lock.
    for &(kernel, what, waits_for_lock, unique) in &interrupted {
        match waits_for_lock {
            true => assert_eq!(kernel.answer(unique).map(|answer| answer.0), Some(libc::EINTR), "{what}"),
            false => assert!(!kernel.has_answered(unique), "{what}"),
        }
    }
    // Until it is reaped, the process shows the signal like one that waits in the kernel.
    process.kill().expect("kill");
    for (kernel, what, _, unique) in interrupted.into_iter().filter(|(_, _, waits_for_lock, _)| !waits_for_lock) {
        assert!(kernel.answer(unique).is_some_and(|answer| answer.0 != 0), "{what}");
    }
}
