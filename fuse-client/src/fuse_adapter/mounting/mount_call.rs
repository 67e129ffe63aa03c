//! Mounts the file system. This module uses the fuser library, unless the settings need mount(2) flags that fuser
//! cannot pass.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use cairn_proto::protocol::metadata::AccessRule;
use cairn_runtime::mount_table;
use fuser::{Config, MountOption, Session, SessionACL};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::process::{geteuid, getgid, getuid};

use super::readers::thread_count;
use crate::fuse_adapter::guarded::Guarded;
use cairn_client::settings::MountSettings;

/// Returns the configuration of the fuser library, without mount options. If the mount `is_transferable` to another
/// process, its threads share one descriptor. The kernel fails the unanswered requests of a cloned descriptor when that
/// descriptor is closed, and the library does not reveal its clones.
pub(crate) fn config(settings: &MountSettings, is_transferable: bool) -> Config {
    let mut config = Config::default();
    config.acl = if geteuid().is_root() || settings.allow_other { SessionACL::All } else { SessionACL::Owner };
    config.n_threads = Some(thread_count());
    config.clone_fd = !is_transferable;
    config
}

/// Mounts the file system at a canonical path. If root mounts it, every user has access.
pub(crate) fn mount(
    adapter: Guarded,
    path: &Path,
    settings: &MountSettings,
    mut config: Config,
) -> io::Result<Session<Guarded>> {
    let is_root = geteuid().is_root();
    if is_root && (settings.no_symlinks || settings.no_directory_atime || settings.access_rule == AccessRule::Strict) {
        return mount_directly(adapter, path, settings, config);
    }
    let for_root = [
        (settings.no_symlinks, "nosymfollow"),
        (!settings.no_suid, "suid"),
        (!settings.no_devices, "dev"),
        (settings.kernel_read_ahead_kib != MountSettings::default().kernel_read_ahead_kib, "read-ahead-kb"),
    ];
    if let Some((_, option)) = for_root.iter().find(|(is_on, _)| *is_on && !is_root) {
        return Err(io::Error::other(format!("only root can mount with {option}: mount as root, or omit the option")));
    }
    config.mount_options = vec![
        MountOption::FSName(settings.source.clone()),
        // This sets the file system type to `fuse.cairn`, which umount(8) uses to find its helper program.
        MountOption::Subtype("cairn".into()),
        MountOption::DefaultPermissions,
        if settings.no_suid { MountOption::NoSuid } else { MountOption::Suid },
        if settings.no_devices { MountOption::NoDev } else { MountOption::Dev },
    ];
    let switches = [
        (settings.noatime, MountOption::NoAtime),
        (settings.read_only, MountOption::RO),
        (settings.no_programs, MountOption::NoExec),
        (settings.synchronous, MountOption::Sync),
    ];
    config.mount_options.extend(switches.into_iter().filter_map(|(is_on, option)| is_on.then_some(option)));
    Session::new(adapter, path, &config)
}

/// Calls mount(2) directly. The mount flags must be passed in this call instead of a later remount. Other mount
/// namespaces may have copies of the mount, and a remount would not affect those copies.
fn mount_directly(
    adapter: Guarded,
    path: &Path,
    settings: &MountSettings,
    config: Config,
) -> io::Result<Session<Guarded>> {
    let switches = [
        (settings.noatime, MountFlags::NOATIME),
        (settings.access_rule == AccessRule::Strict, MountFlags::STRICTATIME),
        (settings.no_directory_atime, MountFlags::NODIRATIME),
        (settings.read_only, MountFlags::RDONLY),
        (settings.no_suid, MountFlags::NOSUID),
        (settings.no_devices, MountFlags::NODEV),
        (settings.no_programs, MountFlags::NOEXEC),
        (settings.no_symlinks, MountFlags::NOSYMFOLLOW),
        (settings.synchronous, MountFlags::SYNCHRONOUS),
    ];
    let flags = switches.into_iter().filter_map(|(is_on, flag)| is_on.then_some(flag)).collect();
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let (descriptor, user, group) = (device.as_raw_fd(), getuid().as_raw(), getgid().as_raw());
    let options = format!("fd={descriptor},rootmode=40000,user_id={user},group_id={group}");
    let options = CString::new(options + ",default_permissions,allow_other")?;
    rustix::mount::mount(settings.source.as_str(), path, mount_table::CAIRN, flags, options.as_c_str())?;
    let session = Session::from_fd(adapter, device.into(), SessionACL::All, config);
    if session.is_err() {
        // An error from the unmount is ignored, because the caller needs to see the original error.
        let _ = rustix::mount::unmount(path, UnmountFlags::DETACH);
    }
    session
}
