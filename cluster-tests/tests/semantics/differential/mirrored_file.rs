//! A file that exists on ext4 and in the cluster. Every operation is applied to ext4 and through one of the mounts, and
//! the results must be equal.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};

use crate::differential::contents::{check_seeks, compare_all, compare_read, count_pieces, size_of};
use crate::differential::operation::{Operation, Outcome, copy};
use crate::differential::roots::{MOUNTS, Roots};
use crate::history::History;

pub(crate) struct MirroredFile {
    roots: Roots,
    /// `None` once the file is unlinked.
    name: Option<String>,
    reference: File,
    /// A mount opens the file when it first needs it.
    open: [Option<File>; 2],
    pub(crate) history: History,
}

impl MirroredFile {
    /// Creates the file and leaves it open on this mount.
    pub(crate) fn create(roots: &Roots, mount: usize, name: &str) -> Self {
        let mut history = History::new(roots.seed, name);
        history.record(mount, "create");
        let create = |root: &Path| File::options().read(true).write(true).create_new(true).open(root.join(name));
        let reference = create(&roots.reference).expect("create on ext4");
        let mut open = [None, None];
        open[mount] = Some(create(&roots.mounts[mount]).unwrap_or_else(|error| history.fail(error)));
        Self { roots: roots.clone(), name: Some(name.to_owned()), reference, open, history }
    }

    pub(crate) fn size(&self) -> u64 {
        size_of(&self.reference)
    }

    /// The least number of extents that Cairn needs for this range.
    pub(crate) fn pieces(&self, range: Range<u64>) -> u64 {
        count_pieces(&self.reference, range)
    }

    pub(crate) fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// Whether this mount has the file open, or can open it.
    pub(crate) fn is_reachable(&self, mount: usize) -> bool {
        self.has_name() || self.open[mount].is_some()
    }

    /// Opens the file for reading and writing, unless it is open on this mount.
    pub(crate) fn open(&mut self, mount: usize) {
        self.open_with(mount, true);
    }

    pub(crate) fn open_for_reading(&mut self, mount: usize) {
        self.open_with(mount, false);
    }

    /// Compares the size that `stat` of the name returns.
    pub(crate) fn look_up(&mut self, mount: usize) {
        self.history.record(mount, "stat of the name");
        let found = fs::metadata(self.path(mount)).unwrap_or_else(|error| self.history.fail(error));
        self.history.expect_equal(&self.size(), &found.len());
    }

    /// Closes the file and checks the result, which reports failed background writes.
    pub(crate) fn close(&mut self, mount: usize) {
        let Some(file) = self.open[mount].take() else { return };
        self.history.record(mount, "close");
        // SAFETY: the descriptor was owned by `file`, and nothing uses it afterwards.
        if unsafe { libc::close(file.into_raw_fd()) } != 0 {
            self.history.fail(io::Error::last_os_error());
        }
    }

    pub(crate) fn apply(&mut self, mount: usize, operation: Operation) {
        self.open(mount);
        self.history.record(mount, format_args!("{operation:?}"));
        let expected = match operation {
            // Syncing the reference would only cost time.
            Operation::Fsync | Operation::Fdatasync => Ok(Outcome::Done),
            _ => operation.apply(&self.reference),
        };
        self.history.expect_equal(&expected, &operation.apply(self.mounted(mount)));
    }

    /// `copy_file_range` from another file.
    pub(crate) fn copy_from(&mut self, mount: usize, source: &mut Self, from: u64, to: u64, length: u64) {
        source.open(mount);
        self.open(mount);
        source.history.record(mount, format_args!("copy {length} from {from} to {:?}", self.name));
        self.history.record(mount, format_args!("copy {length} from {from} of {:?} to {to}", source.name));
        let expected = copy((&source.reference, from), (&self.reference, to), length);
        self.history.expect_equal(&expected, &copy((source.mounted(mount), from), (self.mounted(mount), to), length));
    }

    pub(crate) fn read(&mut self, mount: usize, offset: u64, length: u64) {
        let what = format!("read {length} at {offset}");
        self.check(mount, &what, |reference, mounted| compare_read(reference, mounted, offset, length));
    }

    pub(crate) fn seek(&mut self, mount: usize, offset: u64) {
        let what = format!("SEEK_DATA and SEEK_HOLE from {offset}");
        self.check(mount, &what, |reference, mounted| check_seeks(reference, mounted, offset));
    }

    /// Compares all contents and the attributes.
    pub(crate) fn verify(&mut self, mount: usize) {
        self.check(mount, "read everything", compare_all);
        self.apply(mount, Operation::Stat);
    }

    /// The same through a new read-only descriptor, which the client serves under a shared lease.
    pub(crate) fn verify_as_reader(&mut self, mount: usize) {
        self.close(mount);
        self.open_for_reading(mount);
        self.verify(mount);
        self.close(mount);
    }

    /// Compares the file through every mount that can reach the file.
    pub(crate) fn verify_everywhere(&mut self) {
        for mount in MOUNTS {
            if self.is_reachable(mount) {
                self.verify(mount);
            }
        }
    }

    /// Removes the name. Mounts that have the file open can still use it.
    pub(crate) fn unlink(&mut self, mount: usize) {
        self.history.record(mount, "unlink");
        let name = self.name.take().expect("the file has a name");
        fs::remove_file(self.roots.reference.join(&name)).expect("unlink on ext4");
        fs::remove_file(self.roots.mounts[mount].join(&name)).unwrap_or_else(|error| self.history.fail(error));
    }

    /// Renames this file over another one, which loses its name.
    pub(crate) fn rename_over(&mut self, mount: usize, target: &mut Self) {
        let (from, to) = self.name.take().zip(target.name.take()).expect("both files have a name");
        self.history.record(mount, format_args!("rename over {to}"));
        target.history.record(mount, format_args!("replace with {from}"));
        let rename = |root: &Path| fs::rename(root.join(&from), root.join(&to));
        rename(&self.roots.reference).expect("rename on ext4");
        rename(&self.roots.mounts[mount]).unwrap_or_else(|error| self.history.fail(error));
        self.name = Some(to);
    }

    fn open_with(&mut self, mount: usize, write: bool) {
        if self.open[mount].is_none() {
            self.history.record(mount, if write { "open" } else { "open for reading" });
            let opened = File::options().read(true).write(write).open(self.path(mount));
            self.open[mount] = Some(opened.unwrap_or_else(|error| self.history.fail(error)));
        }
    }

    fn path(&self, mount: usize) -> PathBuf {
        self.roots.mounts[mount].join(self.name.as_ref().expect("the file has a name"))
    }

    fn check(&mut self, mount: usize, what: &str, check: impl FnOnce(&File, &File) -> Result<(), String>) {
        self.open(mount);
        self.history.record(mount, what);
        check(&self.reference, self.mounted(mount)).unwrap_or_else(|difference| self.history.fail(difference));
    }

    fn mounted(&self, mount: usize) -> &File {
        self.open[mount].as_ref().expect("the file was opened")
    }
}
