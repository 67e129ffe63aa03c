//! Detects whether a path is on a Cairn mount. A cluster must not store its own data or its backups there.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cairn_proto::protocol::admin::SessionStatus;
use cairn_runtime::backing_device::BackingDevice;
use cairn_runtime::mount_table;
use rustix::fs::{FsWord, fstatfs, statfs};
use rustix::io::Errno;

use crate::error::ControlError;

/// The type that statfs(2) reports for every FUSE file system.
const FUSE: FsWord = 0x6573_5546;

/// Returns the device of a path. If the path does not exist, returns the device of the nearest existing ancestor. All
/// subvolumes of a btrfs file system count as the same device.
pub(crate) fn device_of(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|path| BackingDevice::of(path).ok()).map(|found| found.number())
}

/// Returns whether the mount table lists a device as a mount of any Cairn cluster. See also [`check_known`].
pub(crate) fn is_cairn(device: u64) -> bool {
    mount_table::all()
        .is_ok_and(|all| all.iter().any(|mount| mount.is_cairn() && mount.device_number() == Some(device)))
}

/// Returns false if the type of the file system rules out a Cairn mount. The path need not exist, and `-` is standard
/// output.
pub(crate) fn may_be_cairn(path: &Path) -> bool {
    let anchored = Path::new(".").join(path);
    let found = match path == Path::new("-") {
        true => Some(fstatfs(std::io::stdout())),
        false => anchored.ancestors().map(statfs).find(|found| !matches!(found, Err(Errno::NOENT))),
    };
    found.and_then(Result::ok).is_none_or(|found| found.f_type == FUSE)
}

/// Fails if a path may be on a Cairn mount, and the mount table cannot be read to find out.
pub(crate) fn check_known(path: &Path) -> Result<(), ControlError> {
    match mount_table::all() {
        Err(error) if may_be_cairn(path) => Err(ControlError::unusable(
            path,
            format!(
                "it may be on a Cairn mount, and /proc does not list the mounts: {error}; mount /proc, or choose a \
                 place on a local disk"
            ),
        )),
        _ => Ok(()),
    }
}

/// Fails if the directory is on a mount of any Cairn cluster.
pub(crate) fn check_local(directory: &Path) -> Result<(), ControlError> {
    check_known(directory)?;
    match device_of(directory).is_some_and(is_cairn) {
        true => Err(ControlError::unusable(directory, "it is on a Cairn mount: specify a directory on a local disk")),
        false => Ok(()),
    }
}

/// Returns whether a device number belongs to the mount of one of these sessions. A session's client name has the form
/// `HOST:MOUNT_POINT (NAME)`.
pub(crate) fn has_session(device: u64, sessions: &[SessionStatus]) -> bool {
    let host = format!("{}:", rustix::system::uname().nodename().to_string_lossy());
    let mut points = sessions.iter().filter_map(|session| session.client.strip_prefix(&host)?.rsplit_once(" ("));
    points.any(|(point, _)| Path::new(point).metadata().is_ok_and(|found| found.dev() == device))
}
