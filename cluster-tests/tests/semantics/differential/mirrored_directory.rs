//! A directory that exists on ext4 and in the cluster: operations on its names, and listings while it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rand::RngExt;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, SeekFrom};
use rustix::io::Errno;

use crate::calls::{Entry, LISTING_BYTES, next_entries, remaining_entries};
use crate::differential::roots::Roots;
use crate::history::History;

/// An operation on names, which are given by their numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NameOperation {
    Create(u64),
    Mkdir(u64),
    Symlink(u64),
    Link(u64, u64),
    Rename(u64, u64, RenameFlags),
    Unlink(u64),
    Rmdir(u64),
    Stat(u64),
}

/// The type, link count and size that `stat` returns. The size of a directory is not comparable.
type Attributes = (FileType, u64, Option<u64>);

/// Names have different lengths, so that responses to the kernel end at different entries.
fn name(number: u64) -> String {
    let padding = if number % 97 == 5 { 240 } else { number % 23 };
    format!("{number}{}", "-".repeat(padding as usize))
}

impl NameOperation {
    /// An operation on the names below `names`. Many of them fail, and must fail as they do on ext4.
    pub(crate) fn random(rng: &mut impl RngExt, names: u64) -> Self {
        let (one, two) = (rng.random_range(0..names), rng.random_range(0..names));
        match rng.random_range(0..16) {
            0..3 => Self::Create(one),
            3 => Self::Mkdir(one),
            4 => Self::Symlink(one),
            5 => Self::Link(one, two),
            6..9 => Self::Rename(one, two, RenameFlags::empty()),
            9 => Self::Rename(one, two, RenameFlags::NOREPLACE),
            10 => Self::Rename(one, two, RenameFlags::EXCHANGE),
            11..13 => Self::Unlink(one),
            13 => Self::Rmdir(one),
            _ => Self::Stat(one),
        }
    }

    fn apply(self, directory: &Path) -> Result<Option<Attributes>, Errno> {
        let path = |number| directory.join(name(number));
        let mode = Mode::from_raw_mode(0o755);
        match self {
            Self::Create(one) => drop(rustix::fs::open(path(one), OFlags::CREATE | OFlags::EXCL | OFlags::RDWR, mode)?),
            Self::Mkdir(one) => rustix::fs::mkdir(path(one), mode)?,
            Self::Symlink(one) => rustix::fs::symlink(name(one + 1), path(one))?,
            Self::Link(one, two) => rustix::fs::linkat(CWD, path(one), CWD, path(two), AtFlags::empty())?,
            Self::Rename(one, two, flags) => rustix::fs::renameat_with(CWD, path(one), CWD, path(two), flags)?,
            Self::Unlink(one) => rustix::fs::unlink(path(one))?,
            Self::Rmdir(one) => rustix::fs::rmdir(path(one))?,
            Self::Stat(one) => {
                let stat = rustix::fs::lstat(path(one))?;
                let kind = FileType::from_raw_mode(stat.st_mode);
                return Ok(Some((kind, stat.st_nlink, (kind != FileType::Directory).then_some(stat.st_size as u64))));
            }
        }
        Ok(None)
    }

    /// The names that a successful operation adds, removes or points to another inode.
    fn changed(self) -> Vec<u64> {
        match self {
            Self::Create(one) | Self::Mkdir(one) | Self::Symlink(one) | Self::Unlink(one) | Self::Rmdir(one) => {
                vec![one]
            }
            Self::Link(_, two) => vec![two],
            Self::Rename(one, two, _) => vec![one, two],
            Self::Stat(_) => Vec::new(),
        }
    }
}

pub(crate) struct MirroredDirectory {
    reference: PathBuf,
    mounts: [PathBuf; 2],
    /// The names that have changed since the current listing began.
    changed: BTreeSet<String>,
    pub(crate) history: History,
}

impl MirroredDirectory {
    pub(crate) fn create(roots: &Roots, mount: usize, name: &str) -> Self {
        let (reference, mounts) = (roots.reference.join(name), roots.mounts.each_ref().map(|root| root.join(name)));
        fs::create_dir(&reference).expect("mkdir on ext4");
        fs::create_dir(&mounts[mount]).expect("mkdir");
        Self { reference, mounts, changed: BTreeSet::new(), history: History::new(roots.seed, name) }
    }

    /// Returns whether the operation succeeded.
    pub(crate) fn apply(&mut self, mount: usize, operation: NameOperation) -> bool {
        self.history.record(mount, format_args!("{operation:?}"));
        let expected = operation.apply(&self.reference);
        self.history.expect_equal(&expected, &operation.apply(&self.mounts[mount]));
        if expected.is_ok() {
            self.changed.extend(operation.changed().into_iter().map(name));
        }
        expected.is_ok()
    }

    /// Tries to remove the directory itself, and returns whether that succeeded.
    pub(crate) fn remove(&mut self, mount: usize) -> bool {
        self.history.record(mount, "rmdir of the directory");
        let expected = rustix::fs::rmdir(&self.reference);
        self.history.expect_equal(&expected, &rustix::fs::rmdir(&self.mounts[mount]));
        expected.is_ok()
    }

    /// The number of entries, without `.` and `..`.
    pub(crate) fn len(&self) -> u64 {
        list(&self.reference).len() as u64 - 2
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        NameOperation::Stat(number).apply(&self.reference).is_ok()
    }

    /// Compares a complete listing.
    pub(crate) fn verify(&mut self, mount: usize) {
        self.list_while(mount, |_, _| None);
    }

    /// Lists the directory. After each `getdents64`, `between` is given the number of entries listed so far and may
    /// change the directory. If it returns a smaller number, which must be at least 1, the listing seeks back to the
    /// position after that many entries, as `seekdir` does.
    ///
    /// POSIX leaves open whether changed names are listed. Every other name must be listed exactly once.
    pub(crate) fn list_while(&mut self, mount: usize, mut between: impl FnMut(&mut Self, usize) -> Option<usize>) {
        self.history.record(mount, "opendir");
        self.changed.clear();
        let mut expected = list(&self.reference);
        let directory = File::open(&self.mounts[mount]).unwrap_or_else(|error| self.history.fail(error));
        let mut listed = Vec::new();
        loop {
            self.history.record(mount, format_args!("getdents64 after {} entries", listed.len()));
            let entries = next_entries(&directory, LISTING_BYTES).unwrap_or_else(|error| self.history.fail(error));
            if entries.is_empty() {
                break;
            }
            listed.extend(entries);
            if listed.len() > 2 * (expected.len() + self.changed.len()) {
                self.history.fail("the listing does not end");
            }
            if let Some(kept) = between(self, listed.len()) {
                listed.truncate(kept);
                let position = listed[kept - 1].behind;
                self.history.record(mount, format_args!("seekdir to {position}, after {kept} entries"));
                rustix::fs::seek(&directory, SeekFrom::Start(position))
                    .unwrap_or_else(|error| self.history.fail(error));
            }
        }
        expected.retain(|name, _| !self.changed.contains(name));
        for Entry { name, kind, .. } in listed.iter().filter(|entry| !self.changed.contains(&entry.name)) {
            match expected.remove(name) {
                Some(expected) => self.history.expect_equal(&(name, expected), &(name, *kind)),
                None => self.history.fail(format_args!("{name} is listed twice, or does not exist")),
            }
        }
        if let Some((name, _)) = expected.first_key_value() {
            self.history.fail(format_args!("{} entries are not listed, such as {name}", expected.len()));
        }
    }
}

fn list(reference: &Path) -> BTreeMap<String, FileType> {
    let directory = File::open(reference).expect("opendir on ext4");
    let entries = remaining_entries(&directory).expect("getdents64 on ext4");
    entries.into_iter().map(|entry| (entry.name, entry.kind)).collect()
}
