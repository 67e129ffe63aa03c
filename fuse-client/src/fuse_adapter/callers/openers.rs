//! Finds the processes that have certain files of a mount open. The search may miss a process, and sends no request to
//! any file system.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use cairn_client::kernel::kernel_caches::Opener;
use cairn_proto::ids::InodeId;
use cairn_runtime::mount_table::{self, Mount};

use super::procfs;

/// Returns one entry for each of these files and each visible process that has it open. `device` identifies the mount.
pub(crate) fn find(device: &str, inodes: &BTreeSet<InodeId>) -> Vec<Opener> {
    let mut found = Vec::new();
    for pid in numbers_in(Path::new("/proc")).filter(|pid| *pid != std::process::id()) {
        found.extend(of_process(pid, device, inodes).unwrap_or_default());
    }
    found
}

fn numbers_in(directory: &Path) -> impl Iterator<Item = u32> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

fn of_process(pid: u32, device: &str, inodes: &BTreeSet<InodeId>) -> Option<Vec<Opener>> {
    let identify = |descriptor: u32| {
        let text = procfs::read(pid, &format!("fdinfo/{descriptor}")).ok()?;
        let inode = Some(InodeId(field(&text, "ino:")?.parse().ok()?)).filter(|inode| inodes.contains(inode))?;
        Some((descriptor, inode, field(&text, "mnt_id:")?.parse::<u64>().ok()?))
    };
    let candidates = Vec::from_iter(numbers_in(&procfs::path(pid, "fdinfo").ok()?).filter_map(identify));
    if candidates.is_empty() {
        return None;
    }
    let mounts = mount_table::parse(&fs::read(procfs::path(pid, "mountinfo").ok()?).ok()?);
    let status = procfs::read(pid, "status").ok()?;
    let users = Vec::from_iter(field(&status, "Uid:")?.split_whitespace().filter_map(|id| id.parse().ok()));
    let command = procfs::read(pid, "comm").ok()?.trim_end_matches('\n').to_owned();
    let mut found = BTreeMap::new();
    for (descriptor, inode, id) in candidates {
        if let Some(mount) = mounts.iter().find(|mount| mount.id == id && mount.device == device) {
            let path = path_below(mount, pid, descriptor);
            found.insert(inode, Opener { inode, pid, users: users.clone(), command: command.clone(), path });
        }
    }
    Some(found.into_values().collect())
}

/// Returns the path of an open file from the root of its file system. The kernel keeps it after a removal.
fn path_below(mount: &Mount, pid: u32, descriptor: u32) -> Option<Vec<u8>> {
    let target = fs::read_link(procfs::path(pid, &format!("fd/{descriptor}")).ok()?).ok()?;
    let path = mount.root.join(target.strip_prefix(&mount.path).ok()?).into_os_string().into_vec();
    Some(path.strip_suffix(b" (deleted)").unwrap_or(&path).to_vec())
}
