//! `umount`: has the client store everything, unmounts, and returns when the client has exited. If the client cannot
//! store everything, the mount stays.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::Parser;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount as unmount_here};

use super::options::Options;
use super::{Failure, enter, remount};
use crate::lifetime::{Ended, Server};
use crate::mount_table;

/// The mount gives up by itself when nothing has moved for some seconds; data that moves may take this long.
const BOUND: Duration = Duration::from_secs(60);

/// Unmounts a Cairn cluster: umount(8) calls this for the type fuse.cairn
#[derive(Debug, Parser)]
#[command(version = cairn_common::program_version::text())]
pub(super) struct UnmountCall {
    /// Where it is mounted
    directory: PathBuf,
    /// End calls that still wait for the cluster
    #[arg(short)]
    force: bool,
    /// Take it out of sight; it ends when nobody uses it any more
    #[arg(short)]
    lazy: bool,
    /// Make it read-only if it cannot be unmounted
    #[arg(short)]
    read_only: bool,
    /// Say what is done
    #[arg(short)]
    verbose: bool,
    /// There is no table of mounts beside the kernel's
    #[arg(short)]
    no_table: bool,
    /// The mount namespace of this file
    #[arg(short = 'N')]
    namespace: Option<PathBuf>,
    /// The type under which it was called
    #[arg(short = 't')]
    kind: Option<String>,
}

pub(super) fn unmount(call: UnmountCall) -> Result<(), Failure> {
    enter(call.namespace.as_deref())?;
    let failed = |reason: String| Failure::Mount(format!("{}: {reason}", call.directory.display()));
    let found = mount_table::find(&call.directory).map_err(|error| failed(error.to_string()))?;
    let mounted = found.ok_or_else(|| failed("nothing is mounted there".to_owned()))?;
    let server = Server::find(mounted.user, &mounted.device);
    // The client recognizes this program, and stores everything before it responds. Other errors are no obstacle: the
    // client is dead, or has nothing to store and no cluster.
    if !call.force && !call.lazy && matches!(rustix::fs::statfs(&call.directory), Err(Errno::BUSY)) {
        return Err(failed(
            "it stays mounted, because the last changes cannot be stored: try again when the cluster is available \
             (see 'cairnctl status'), or discard them with 'umount -f'"
                .to_owned(),
        ));
    }
    match detach(&call) {
        Err(Errno::BUSY) if call.read_only => {
            let current = Options::parse(&[mounted.options], true).map_err(failed)?;
            return remount::remount(&call.directory, &Options { read_only: true, ..current });
        }
        Err(Errno::BUSY) => {
            return Err(failed(format!("it is in use: 'fuser -vm {}' shows by whom", call.directory.display())));
        }
        Err(Errno::PERM) => with_fusermount(&call.directory, call.lazy).map_err(failed)?,
        other => other.map_err(|error| failed(error.to_string()))?,
    }
    // Who still uses it may do so for long.
    let is_elsewhere = call.lazy || mount_table::has(&mounted.device).unwrap_or(false);
    let Some(server) = server.filter(|_| !is_elsewhere) else { return Ok(()) };
    match server.wait(BOUND) {
        Ended::Stored | Ended::Serves => Ok(()),
        Ended::Lost(_) if call.force => Ok(()),
        Ended::Lost(what) => Err(failed(format!("it is unmounted, but {what}"))),
        Ended::Stores => Err(failed("it is unmounted, and still stores what was written: see its log".to_owned())),
    }
}

fn detach(call: &UnmountCall) -> Result<(), Errno> {
    let mut flags = UnmountFlags::NOFOLLOW;
    flags.set(UnmountFlags::FORCE, call.force);
    flags.set(UnmountFlags::DETACH, call.lazy);
    unmount_here(&call.directory, flags)
}

/// An ordinary user's way.
fn with_fusermount(point: &Path, lazy: bool) -> Result<(), String> {
    let mut command = Command::new("fusermount3");
    command.arg("-u").args(lazy.then_some("-z")).arg("--").arg(point);
    let output = command.output().map_err(|error| format!("cannot run fusermount3: {error}; install fuse3"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}
