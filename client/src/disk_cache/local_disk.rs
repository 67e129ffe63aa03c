//! The directory of a cache on a local file system. All files are opened relative to a directory whose owner and mode
//! were checked, so no data lands in a directory that another user has put in its place.

use std::fs::{DirBuilder, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::fs::{self as sys, Advice, AtFlags, CWD, Dir, FileType, FlockOperation, Mode, OFlags};
use rustix::io::Errno;

use super::disk::{Capacity, Disk, DiskFile, Listed, Name, OpenFile, PAGE_BYTES};

/// The subdirectory that contains everything that the cache creates.
const FORMAT: &str = "v1";
/// The file that identifies a cache. Backup programs skip a directory that has it (<https://bford.info/cachedir/>).
const TAG: &str = "CACHEDIR.TAG";
const TAG_TEXT: &[u8] = b"Signature: 8a477f597d28d172789f06886806bc55\n# This directory is a disk cache of Cairn.\n";
const LEDGER: &str = "ledger";
const PROBE: &str = "probe";

/// The reason why a directory cannot be used as a cache.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The path names something else.
    #[error("{} is not a directory: choose a directory for the cache", .0.display())]
    NotDirectory(PathBuf),
    /// The directory belongs to another user.
    #[error(
        "the cache directory {} belongs to user {owner}, but this client runs as user {user}: change its owner, or \
         choose another directory", path.display())]
    Owner {
        /// The directory.
        path: PathBuf,
        /// Its owner.
        owner: u32,
        /// The user of this process.
        user: u32,
    },
    /// The directory is not private.
    #[error(
        "the cache directory {0} has mode {mode:04o}, but it holds file data and must have mode 0700: run \
         `chmod 700 {0}`, or choose a new subdirectory", path.display())]
    Mode {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// No client has used the directory as its cache.
    #[error("{} is not a disk cache of Cairn: name the directory that the clients have as their cache", .0.display())]
    NotCache(PathBuf),
    /// The file system has failed or refused a call.
    #[error("cannot use the cache directory {}: {error}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// The failure.
        error: io::Error,
    },
}

impl DirectoryError {
    pub(super) fn io(path: &Path, error: impl Into<io::Error>) -> Self {
        Self::Io { path: path.to_owned(), error: error.into() }
    }

    /// Returns whether an administrator has to correct a setting or a permission. Otherwise the disk is at fault.
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::NotDirectory(_) | Self::Owner { .. } | Self::Mode { .. } | Self::NotCache(_) => true,
            Self::Io { error, .. } => error.kind() == io::ErrorKind::PermissionDenied,
        }
    }
}

/// A cache directory.
pub(super) struct LocalDisk {
    path: PathBuf,
    /// Whether this process is a client, which creates the directory and must own it.
    is_client: bool,
    /// The directory [`FORMAT`], unless the last check has failed.
    root: Mutex<Option<Arc<OwnedFd>>>,
    /// The file system on which the directory was first found. If the path leads to another one, the cache's volume was
    /// unmounted, and the disk beneath it may not be encrypted.
    device: OnceLock<u64>,
}

impl LocalDisk {
    pub(super) fn new(path: PathBuf, is_client: bool) -> Self {
        Self { path, is_client, root: Mutex::default(), device: OnceLock::new() }
    }

    /// Opens a directory that a client has used, without changing it.
    pub(super) fn existing(path: &Path) -> Result<Self, DirectoryError> {
        let disk = Self::new(path.to_owned(), false);
        disk.attach().map(|_| disk)
    }

    /// Opens and checks the directory again.
    pub(super) fn attach(&self) -> Result<Arc<OwnedFd>, DirectoryError> {
        let root = if self.is_client { self.create_root() } else { self.find_root() }.map(Arc::new);
        *self.root.lock() = root.as_ref().ok().cloned();
        root
    }

    fn create_root(&self) -> Result<OwnedFd, DirectoryError> {
        let path = || self.path.clone();
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => DirectoryError::NotDirectory(path()),
            _ => DirectoryError::io(&self.path, error),
        };
        cairn_runtime::locked_storage::check_volume(&self.path).map_err(|error| failed(io::Error::other(error)))?;
        let nearest = self.path.ancestors().find_map(|path| path.metadata().ok());
        if self.device.get().is_some_and(|device| nearest.is_none_or(|nearest| nearest.dev() != *device)) {
            return Err(failed(io::Error::other("its file system is no longer mounted")));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path).map_err(failed)?;
        let top = sys::open(&self.path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let top = File::from(top.map_err(|error| failed(error.into()))?);
        let (found, user) = (top.metadata().map_err(failed)?, rustix::process::geteuid().as_raw());
        if found.uid() != user {
            return Err(DirectoryError::Owner { path: path(), owner: found.uid(), user });
        }
        if found.mode() & 0o777 != 0o700 {
            return Err(DirectoryError::Mode { path: path(), mode: found.mode() & 0o777 });
        }
        self.device.get_or_init(|| found.dev());
        let create = || {
            make_directory(&top, FORMAT)?;
            let root = open(&top, FORMAT, OFlags::DIRECTORY)?;
            if !has_tag(&root)? {
                open(&root, TAG, OFlags::WRONLY | OFlags::CREATE)?.write_all_at(TAG_TEXT, 0)?;
            }
            Ok(root.into())
        };
        create().map_err(failed)
    }

    fn find_root(&self) -> Result<OwnedFd, DirectoryError> {
        let failed = |error| DirectoryError::io(&self.path, error);
        match present(open(CWD, self.path.join(FORMAT), OFlags::DIRECTORY)) {
            Ok(Some(root)) if has_tag(&root).map_err(failed)? => Ok(root.into()),
            Err(error) if error.kind() != io::ErrorKind::NotADirectory => Err(failed(error)),
            _ => Err(DirectoryError::NotCache(self.path.clone())),
        }
    }

    fn root(&self) -> io::Result<Arc<OwnedFd>> {
        let root = self.root.lock().clone();
        root.map_or_else(|| self.attach().map_err(io::Error::other), Ok)
    }
}

fn open(directory: impl AsFd, path: impl rustix::path::Arg, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    Ok(sys::openat(directory, path, flags, Mode::RUSR | Mode::WUSR)?.into())
}

fn make_directory(parent: impl AsFd, name: &str) -> io::Result<()> {
    match sys::mkdirat(parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => Ok(()),
        made => Ok(made?),
    }
}

fn has_tag(root: &File) -> io::Result<bool> {
    let Some(tag) = present(open(root, TAG, OFlags::RDONLY))? else { return Ok(false) };
    Ok(DiskFile::read(&tag, 0..TAG_TEXT.len() as u64)? == TAG_TEXT)
}

/// Turns the error for a missing file into `None`.
fn present<T>(result: Result<T, impl Into<io::Error>>) -> io::Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn describe(directory: impl AsFd, path: &str, name: Name) -> io::Result<Option<Listed>> {
    let found = present(sys::statat(directory, path, AtFlags::SYMLINK_NOFOLLOW))?;
    Ok(found.filter(|found| FileType::from_raw_mode(found.st_mode) == FileType::RegularFile).map(|found| {
        let used = Duration::new(found.st_mtime.max(0) as u64, found.st_mtime_nsec as u32);
        Listed { name, bytes: (found.st_blocks as u64 * 512).max(PAGE_BYTES), used }
    }))
}

impl Disk for LocalDisk {
    fn check(&self) -> io::Result<()> {
        self.attach().map(drop).map_err(io::Error::other)
    }

    fn probe(&self) -> io::Result<()> {
        self.check()?;
        let file = open(self.root()?, PROBE, OFlags::WRONLY | OFlags::CREATE)?;
        file.write_all_at(&[1], 0).and_then(|()| file.sync_data())
    }

    fn open(&self, name: Name) -> io::Result<Option<OpenFile<'_>>> {
        let file = present(open(self.root()?, name.to_string(), OFlags::RDONLY | OFlags::NOATIME))?;
        Ok(file.map(|file| {
            // Without this advice, the kernel would read ahead, and keep those pages.
            let _ = sys::fadvise(&file, 0, None, Advice::Random);
            Box::new(file) as OpenFile<'_>
        }))
    }

    fn create(&self, name: Name) -> io::Result<OpenFile<'_>> {
        let (root, path) = (self.root()?, name.to_string());
        let create = || open(&root, &path, OFlags::WRONLY | OFlags::CREATE);
        if let Some(file) = present(create())? {
            return Ok(Box::new(file));
        }
        make_directory(&root, &format!("{:03x}", name.subdirectory()))?;
        Ok(Box::new(create()?))
    }

    fn lock_ledger(&self, creates: bool) -> io::Result<Option<OpenFile<'_>>> {
        let flags = if creates { OFlags::RDWR | OFlags::CREATE } else { OFlags::RDWR };
        let file = match present(open(self.root()?, LEDGER, flags))? {
            Some(file) => file,
            None if creates => open(self.attach().map_err(io::Error::other)?, LEDGER, flags)?,
            None => return Ok(None),
        };
        rustix::io::retry_on_intr(|| sys::flock(&file, FlockOperation::LockExclusive))?;
        Ok(Some(Box::new(file)))
    }

    fn list(&self, subdirectory: usize) -> io::Result<Vec<Listed>> {
        let prefix = format!("{subdirectory:03x}");
        let Some(directory) = present(open(self.root()?, &prefix, OFlags::DIRECTORY))? else { return Ok(Vec::new()) };
        let mut files = Vec::new();
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            let text = entry.file_name().to_str().unwrap_or_default();
            let name = u128::from_str_radix(text, 16).ok().map(Name);
            if let Some(name) = name.filter(|name| name.to_string() == format!("{prefix}/{text}")) {
                files.extend(describe(&directory, text, name)?);
            }
        }
        Ok(files)
    }

    fn find(&self, name: Name) -> io::Result<Option<Listed>> {
        describe(self.root()?, &name.to_string(), name)
    }

    fn remove(&self, name: Name) -> io::Result<()> {
        present(sys::unlinkat(self.root()?, name.to_string(), AtFlags::empty())).map(drop)
    }

    fn capacity(&self) -> io::Result<[Capacity; 2]> {
        let disk = sys::fstatvfs(self.root()?)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        // A file system that allocates inodes on demand reports none.
        let free_inodes = if disk.f_files == 0 { u64::MAX } else { disk.f_favail };
        Ok([
            Capacity { total: bytes(disk.f_blocks), free: bytes(disk.f_bavail) },
            Capacity { total: disk.f_files, free: free_inodes },
        ])
    }

    fn now(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

impl DiskFile for File {
    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let length = (range.end - range.start) as usize;
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let at = range.start + bytes.len() as u64;
            match rustix::io::pread(self, rustix::buffer::spare_capacity(&mut bytes), at) {
                Ok(0) => break,
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn used(&self) -> io::Result<Duration> {
        Ok(self.metadata()?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default())
    }

    fn touch(&self) -> io::Result<()> {
        self.set_modified(SystemTime::now())
    }

    fn drop_pages(&self, range: Range<u64>) {
        let _ = sys::fadvise(self, range.start, NonZeroU64::new(range.end - range.start), Advice::DontNeed);
    }
}
