//! Finds the file system and the block devices that a directory is stored on.
//!
//! `st_dev` identifies neither the file system nor the devices reliably. btrfs reports a different anonymous device
//! number for each subvolume, and none of these numbers names a block device. The mount table has one device number for
//! the whole file system, together with the name of the mounted device.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, major, minor};

use crate::mount_table::{self, Mount};

/// The file system that a directory is on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackingDevice {
    number: u64,
    /// The source of the mount, such as `/dev/sdb1`. The source is looked up only if `number` is an anonymous device
    /// number.
    source: Option<PathBuf>,
}

impl BackingDevice {
    /// Looks up the file system of a path. Without a mount table, the path's own device number is used.
    pub fn of(path: &Path) -> io::Result<Self> {
        let file = File::from(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
        let number = file.metadata()?.dev();
        let mounted = if major(number) == 0 { mount_of(&file) } else { None };
        Ok(mounted.unwrap_or(Self { number, source: None }))
    }

    /// Returns the device number of the file system. Until the next reboot, two paths have the same number if and only
    /// if they are on the same file system.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the directories in `/sys` of the block devices that hold the file system. The list is empty for a file
    /// system in memory or on the network.
    pub fn block_devices(&self) -> Vec<PathBuf> {
        self.block_devices_in(Path::new("/sys"))
    }

    fn block_devices_in(&self, sys: &Path) -> Vec<PathBuf> {
        let own = sys.join(format!("dev/block/{}:{}", major(self.number), minor(self.number)));
        if own.exists() {
            return vec![own];
        }
        let Some(source) = self.source.as_ref().filter(|source| source.starts_with("/dev")) else { return Vec::new() };
        // A service may be unable to see the device node in `/dev`. The code therefore looks the device up by name, and
        // does not need the node.
        let source = source.canonicalize().unwrap_or_else(|_| source.clone());
        let is_source = |device: &PathBuf| {
            let mapped = fs::read_to_string(device.join("dm/name"));
            device.file_name() == source.file_name()
                || mapped.is_ok_and(|name| source == Path::new("/dev/mapper").join(name.trim_end()))
        };
        // A btrfs file system can span several devices, but the mount's source names only one of them.
        let mut members = entries(&sys.join("fs/btrfs")).into_iter().map(|system| entries(&system.join("devices")));
        members
            .find(|devices| devices.iter().any(is_source))
            .unwrap_or_else(|| entries(&sys.join("class/block")).into_iter().filter(is_source).collect())
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn mount_of(file: &File) -> Option<BackingDevice> {
    let information = fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let mount = information.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    find_mount(mount_table::all().ok()?, mount.parse().ok()?)
}

fn find_mount(mounts: Vec<Mount>, id: u64) -> Option<BackingDevice> {
    let mount = mounts.into_iter().find(|mount| mount.id == id)?;
    Some(BackingDevice { number: mount.device_number()?, source: Some(mount.source.into()) })
}

#[cfg(test)]
mod tests {
    use rustix::fs::makedev;

    use super::*;

    const TABLE: &[u8] = b"\
        3 1 8:1 / / rw shared:1 - ext4 /dev/cairn-a1 rw\n\
        30 3 0:41 /one /mnt/a\\040-\\040b rw shared:2 master:1 - btrfs /dev/cairn-b rw,subvol=/one\n\
        31 3 0:41 /two /mnt/two rw - btrfs /dev/cairn-b rw,subvol=/two\n\
        32 3 0:42 / /mnt/mapped rw - btrfs /dev/mapper/cairn-secret rw\n\
        33 3 0:43 / /mnt/memory rw - tmpfs cairn-b rw\n\
        34 3 0:44 / /mnt/other rw - other /dev/cairn-d rw\n";

    #[test]
    fn subvolumes_are_one_file_system() {
        let number = |mount| find_mount(mount_table::parse(TABLE), mount).map(|device| device.number());
        assert_eq!(number(3), Some(makedev(8, 1)));
        assert_eq!([number(30), number(31)], [Some(makedev(0, 41)); 2]);
        assert_eq!(number(32), Some(makedev(0, 42)));
        assert_eq!(number(1), None);
    }

    #[test]
    fn block_devices_are_found_by_number_or_by_source() {
        let sys = tempfile::tempdir().unwrap();
        let directories = [
            "dev/block/8:1",
            "class/block/cairn-b",
            "class/block/cairn-d",
            "fs/btrfs/features",
            "fs/btrfs/first/devices/cairn-b",
            "fs/btrfs/first/devices/cairn-c",
            "fs/btrfs/second/devices/dm-3/dm",
        ];
        for directory in directories {
            fs::create_dir_all(sys.path().join(directory)).unwrap();
        }
        fs::write(sys.path().join("fs/btrfs/second/devices/dm-3/dm/name"), "cairn-secret\n").unwrap();
        let names = |mount| {
            let mut devices = find_mount(mount_table::parse(TABLE), mount).unwrap().block_devices_in(sys.path());
            devices.sort();
            devices.iter().map(|device| device.file_name().unwrap().to_str().unwrap()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([3, 30, 32, 33, 34].map(names), ["8:1", "cairn-b cairn-c", "dm-3", "", "cairn-d"]);
    }
}
