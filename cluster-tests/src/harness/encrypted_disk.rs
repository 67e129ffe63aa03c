//! An ext4 file system on a loop device, with directories that fscrypt encrypts. It uses the kernel's interface
//! (`linux/fscrypt.h`) directly, so no tool and no system-wide configuration are needed.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::mount::{UnmountFlags, unmount};

use super::programs::{require_program, run};

/// The size of the sparse image. Servers need free space to accept writes.
const IMAGE_BYTES: u64 = 3 << 30;
const SET_POLICY: libc::Ioctl = libc::_IOR::<[u8; 12]>(b'f' as u32, 19);
const ADD_KEY: libc::Ioctl = libc::_IOWR::<[u8; 80]>(b'f' as u32, 23);
const AES_256_XTS: u8 = 1;
const AES_256_CTS: u8 = 4;

/// The version of an encryption policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// What `e4crypt` sets.
    V1 = 1,
    /// What `fscrypt` sets.
    V2 = 2,
}

/// The disk. It is unmounted when dropped.
pub struct EncryptedDisk {
    directory: tempfile::TempDir,
}

impl EncryptedDisk {
    /// Creates and mounts an empty file system.
    pub fn create() -> Self {
        require_program("mkfs.ext4", "e2fsprogs");
        let directory = tempfile::Builder::new().prefix("cairn-encrypted-").tempdir().expect("temporary directory");
        let disk = Self { directory };
        File::create(disk.image()).and_then(|file| file.set_len(IMAGE_BYTES)).expect("image");
        let options = ["-q", "-F", "-b", "4096", "-N", "4096", "-J", "size=8", "-O", "encrypt"];
        run(Command::new("mkfs.ext4").args(options).arg(disk.image()));
        fs::create_dir(disk.root()).expect("mount point");
        disk.mount();
        disk
    }

    /// Returns the mount point.
    pub fn root(&self) -> PathBuf {
        self.directory.path().join("volume")
    }

    /// Returns the file that holds the raw device.
    pub fn image(&self) -> PathBuf {
        self.directory.path().join("image")
    }

    /// Mounts the file system. All encrypted directories are locked.
    pub fn mount(&self) {
        run(Command::new("mount").args(["-t", "ext4", "-o", "loop"]).arg(self.image()).arg(self.root()));
    }

    /// Unmounts the file system, which removes its keys from the kernel.
    pub fn unmount(&self) {
        // A waiting server may be looking at it.
        unmount(self.root(), UnmountFlags::DETACH).expect("it is mounted");
    }

    /// Creates an unlocked directory that is encrypted with the key of this number.
    pub fn encrypt(&self, name: &str, key: u8, policy: Policy) -> PathBuf {
        let path = self.root().join(name);
        fs::create_dir(&path).expect("directory");
        let identifier = self.unlock(key, policy);
        let mut argument = match policy {
            Policy::V1 => [&[0, AES_256_XTS, AES_256_CTS, 0][..], &identifier[..8]].concat(),
            Policy::V2 => [&[2, AES_256_XTS, AES_256_CTS, 0, 0, 0, 0, 0][..], &identifier[..]].concat(),
        };
        ioctl(&path, SET_POLICY, &mut argument);
        path
    }

    /// Returns whether the kernel offers direct I/O in one of the disk's encrypted directories. That depends on the
    /// kernel's version.
    pub fn offers_direct_io(&self, name: &str) -> bool {
        let file = tempfile::tempfile_in(self.root().join(name)).expect("the directory is unlocked");
        statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).expect("statx").stx_dio_offset_align > 0
    }

    /// Adds the key of this number to the file system, and returns its identifier.
    pub fn unlock(&self, key: u8, policy: Policy) -> Vec<u8> {
        // `struct fscrypt_add_key_arg`: the kind of identifier, the identifier, the key's size, and the key.
        let mut argument = [0; 80 + 64];
        argument[..4].copy_from_slice(&(policy as u32).to_ne_bytes());
        argument[8..16].fill(key);
        argument[40..44].copy_from_slice(&64u32.to_ne_bytes());
        blake3::Hasher::new().update(&[key]).finalize_xof().fill(&mut argument[80..]);
        ioctl(&self.root(), ADD_KEY, &mut argument);
        argument[8..24].to_vec()
    }
}

impl Drop for EncryptedDisk {
    fn drop(&mut self) {
        // A test may have left it unmounted.
        let _ = unmount(self.root(), UnmountFlags::DETACH);
    }
}

fn ioctl(directory: &Path, request: libc::Ioctl, argument: &mut [u8]) {
    let opened = File::open(directory).expect("directory");
    // SAFETY: the callers pass a buffer with the size and layout of their request.
    let result = unsafe { libc::ioctl(opened.as_raw_fd(), request, argument.as_mut_ptr()) };
    assert_eq!(result, 0, "this test needs root and CONFIG_FS_ENCRYPTION: {}", std::io::Error::last_os_error());
}
