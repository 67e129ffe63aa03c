//! Timeouts and file operations that the tests of this directory share.
//!
//! A test that has files open on a frozen mount must not start a program, because the new process closes those files
//! and waits for the mount.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, open, wait_until};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// The longest time that any step may take on a busy machine.
pub(super) const BOUND: Duration = Duration::from_secs(120);
/// Short leases and short sessions.
pub(super) const SHORT_SESSIONS: &str = "session_ms=6000,exclusive_lease_ms=3000";
/// Short leases, and sessions that outlast every pause of a test.
pub(super) const LONG_SESSIONS: &str = "session_ms=120000,lease_ms=3100,exclusive_lease_ms=3000";
/// A pause that is longer than a short lease.
pub(super) const BEYOND_LEASE: Duration = Duration::from_millis(4500);
/// A pause that is longer than a short session.
pub(super) const BEYOND_SESSION: Duration = Duration::from_secs(8);

pub(super) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Waits until the first client has reserved inode numbers. It then changes the directories that it has created without
/// asking the leader.
pub(super) fn await_local_names(cluster: &DevCluster) {
    let (entries, mut attempts) = (|| cluster.counter("meta1", "cairn_raft_entries_total", ""), 0..);
    wait_until("a mkdir needs no Raft entry", BOUND, || {
        let probe = cluster.mount(1).join(format!("probe{}", attempts.next().expect("a number")));
        fs::create_dir(&probe).and_then(|()| sync(&probe)).expect("mkdir");
        let before = entries();
        fs::create_dir(probe.join("inner")).expect("mkdir");
        entries() == before
    });
}

/// Creates a file and locks it. The file and its name are stored.
pub(super) fn lock(path: &Path) -> File {
    let file = open(path);
    flock(&file, FlockOperation::NonBlockingLockExclusive).expect("nobody else has the lock");
    file.sync_all().expect("fsync");
    file
}

/// Checks that the lock on `held` still excludes another client, which sees the file at `elsewhere`.
#[track_caller]
pub(super) fn assert_still_locked(held: &File, elsewhere: &Path) {
    held.sync_all().expect("the locked file is usable");
    let other = open(elsewhere);
    assert_eq!(flock(&other, FlockOperation::NonBlockingLockExclusive), Err(Errno::WOULDBLOCK), "the lock is lost");
    flock(held, FlockOperation::Unlock).expect("the holder can unlock the file");
    flock(&other, FlockOperation::LockExclusive).expect("the lock is free");
}

#[track_caller]
pub(super) fn assert_contains(path: &Path, expected: &[u8]) {
    let found = fs::read(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    let start = String::from_utf8_lossy(&found[..found.len().min(40)]);
    let (length, wanted) = (found.len(), expected.len());
    assert!(found == expected, "{} has other data ({length} of {wanted} bytes): {start:?}", path.display());
}
