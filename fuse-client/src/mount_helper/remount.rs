//! Implements `mount -o remount,…`. The kernel changes the options, and the client detects the change. Buffered changes
//! are stored before the mount becomes read-only.

use std::fs::File;
use std::path::Path;

use cairn_runtime::lifetime::Server;
use cairn_runtime::mount_table::{self, Mount};
use cairn_runtime::telemetry;
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount_remount};

use super::Failure;
use super::options::Options;

pub(super) fn remount(point: &Path, options: &Options) -> Result<(), Failure> {
    let shown = point.display();
    let failed = |reason: String| Failure::Mount(format!("{shown}: {reason}"));
    let found = point.canonicalize().and_then(|point| mount_table::at(&point));
    let mounted = found.map_err(|error| failed(error.to_string()))?;
    let mounted = mounted.ok_or_else(|| failed("nothing is mounted there".to_owned()))?;
    let command_line = Server::find(mounted.user(), &mounted.device).and_then(|client| client.command_line());
    check_changes(&mounted, command_line.as_deref(), options).map_err(failed)?;
    let is_strict = command_line.iter().flatten().any(|argument| argument == "--strictatime");
    // An fsync on a Cairn directory stores all of the client's pending changes.
    let store = || {
        let stored = if options.read_only { File::open(point).and_then(|root| root.sync_all()) } else { Ok(()) };
        stored.map_err(|error| failed(format!("cannot store the pending changes: {error}")))
    };
    // Store the pending changes before the remount as well as after it. If storing fails now, the mount is still
    // unchanged. If it succeeds, little remains to be stored after the remount.
    store()?;
    let flags = [
        (options.read_only, MountFlags::RDONLY),
        (options.noatime, MountFlags::NOATIME),
        (!options.noatime, if is_strict { MountFlags::STRICTATIME } else { MountFlags::RELATIME }),
        (options.suid.map_or(mounted.has_option("nosuid"), |is_allowed| !is_allowed), MountFlags::NOSUID),
        (options.dev.map_or(mounted.has_option("nodev"), |is_allowed| !is_allowed), MountFlags::NODEV),
        (options.noexec, MountFlags::NOEXEC),
        (options.nosymfollow, MountFlags::NOSYMFOLLOW),
        (mounted.has_option("nodiratime"), MountFlags::NODIRATIME),
        (mounted.has_shared_option("sync"), MountFlags::SYNCHRONOUS),
    ];
    let flags = flags.into_iter().filter(|(is_on, _)| *is_on).map(|(_, flag)| flag).collect();
    mount_remount(point, flags, c"").map_err(|error| {
        failed(match error {
            Errno::BUSY => format!("files are open for writing; 'fuser -vm {shown}' lists the processes"),
            Errno::PERM => "only root can change the options of a mount; unmount it, and mount it again".to_owned(),
            Errno::INVAL => "nothing is mounted there".to_owned(),
            error => error.to_string(),
        })
    })?;
    store()
}

/// Rejects changed options that would need a restart of the client. Unchanged options are accepted, because mount(8)
/// also passes on the options from /etc/fstab.
fn check_changes(mounted: &Mount, command_line: Option<&[String]>, options: &Options) -> Result<(), String> {
    let mut changed = options.unchangeable(command_line.unwrap_or_default());
    // If an ordinary user mounts with `strictatime`, the mount table still shows `relatime`. mount(8) copies `relatime`
    // from the table, so that option does not mean that the user wants a change.
    changed.retain(|option| option != "relatime" || !mounted.has_option("relatime"));
    if command_line.is_none() && !changed.is_empty() {
        let unknown = std::mem::take(&mut changed).join(", ");
        telemetry::print_warning(format!("mount.cairn: a remount does not change {unknown}"));
    }
    if options.allow_other && !mounted.has_shared_option("allow_other") {
        changed.push("allow_other".to_owned());
    }
    if changed.is_empty() {
        return Ok(());
    }
    Err(format!("a remount cannot change {}: unmount it, and mount it again", changed.join(", ")))
}
