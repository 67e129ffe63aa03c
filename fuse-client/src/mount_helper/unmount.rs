//! Implements `umount`. The helper makes the client store all changes, unmounts the file system, and returns when the
//! client has exited. If the client cannot store all changes, the file system stays mounted.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_runtime::lifetime::{Ended, Server};
use cairn_runtime::mount_table;
use clap::Parser;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount as unmount_here};

use super::options::Options;
use super::{Failure, enter, remount};

/// The maximum time that the helper waits for a client that is still transferring data. A client that makes no progress
/// stops trying after several seconds.
const BOUND: Duration = Duration::from_secs(60);

/// Unmounts a Cairn cluster. umount(8) runs this helper for the file system type fuse.cairn
#[derive(Debug, Parser)]
#[command(version = cairn_runtime::program_version::text())]
pub(super) struct UnmountCall {
    /// The mount point
    directory: PathBuf,
    /// Force the unmount: abort calls that are waiting for the cluster, and discard changes that cannot be stored
    #[arg(short)]
    force: bool,
    /// Detach the mount now, and let the client exit when the mount is no longer in use
    #[arg(short)]
    lazy: bool,
    /// Remount read-only if the mount is busy
    #[arg(short)]
    read_only: bool,
    /// Accepted for compatibility and ignored
    #[arg(short)]
    verbose: bool,
    /// Accepted for compatibility and ignored, because Cairn does not write /etc/mtab
    #[arg(short)]
    no_table: bool,
    /// Unmount in the mount namespace that this file refers to
    #[arg(short = 'N')]
    namespace: Option<PathBuf>,
    /// The file system type that umount(8) passes on. It is ignored
    #[arg(short = 't')]
    kind: Option<String>,
}

pub(super) fn unmount(call: UnmountCall) -> Result<(), Failure> {
    enter(call.namespace.as_deref())?;
    let failed = |reason: String| Failure::Mount(format!("{}: {reason}", call.directory.display()));
    let found = mount_table::at(&call.directory).map_err(|error| failed(error.to_string()))?;
    let mounted = found.ok_or_else(|| failed("nothing is mounted there".to_owned()))?;
    let server = Server::find(mounted.user(), &mounted.device);
    // The client recognizes a statfs from this helper, and stores all changes before it responds. Errors other than
    // EBUSY do not prevent the unmount. Such errors mean that the client is dead, or that the client has nothing to
    // store and cannot reach the cluster.
    if !call.force && !call.lazy && matches!(rustix::fs::statfs(&call.directory), Err(Errno::BUSY)) {
        return Err(failed(
            "the file system stays mounted because the last changes cannot be stored: try again when the cluster is \
             available (see 'cairnctl status'), or discard the changes with 'umount -f'"
                .to_owned(),
        ));
    }
    let mut flags = UnmountFlags::NOFOLLOW;
    flags.set(UnmountFlags::FORCE, call.force);
    flags.set(UnmountFlags::DETACH, call.lazy);
    match unmount_here(&call.directory, flags) {
        Err(Errno::BUSY) if call.read_only => {
            let current = Options::parse(&[mounted.options, mounted.shared_options], true).map_err(failed)?;
            return remount::remount(&call.directory, &Options { read_only: true, ..current });
        }
        Err(Errno::BUSY) => {
            return Err(failed(format!(
                "the file system is in use; 'fuser -vm {}' lists the processes",
                call.directory.display()
            )));
        }
        Err(Errno::PERM) => with_fusermount(&call.directory, call.lazy).map_err(failed)?,
        other => other.map_err(|error| failed(error.to_string()))?,
    }
    // Do not wait for the client if the file system may still be in use, because it can stay in use indefinitely.
    let is_elsewhere = call.lazy || mount_table::has_device(&mounted.device).unwrap_or(false);
    let Some(server) = server.filter(|_| !is_elsewhere) else { return Ok(()) };
    match server.wait(BOUND) {
        Ended::Stored | Ended::Serves => Ok(()),
        Ended::Lost(_) if call.force => Ok(()),
        Ended::Lost(what) => Err(failed(format!("the file system is unmounted, but {what}"))),
        Ended::Stores => {
            Err(failed("the file system is unmounted, but the client is still storing data: see its log".to_owned()))
        }
    }
}

/// Unmounts with `fusermount3`, which is required for users other than root.
pub(crate) fn with_fusermount(point: &Path, lazy: bool) -> Result<(), String> {
    let mut command = Command::new("fusermount3");
    command.arg("-u").args(lazy.then_some("-z")).arg("--").arg(point);
    let output = command.output().map_err(|error| format!("cannot run fusermount3: {error}; install fuse3"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}
