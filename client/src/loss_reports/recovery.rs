//! Saves lost changes in the recovery directory, under `UID/TIME-SESSION-RANDOM/`. Only that user and root can enter
//! the directory `UID`. The user controls its entries, while the client may run as root. Every step therefore works
//! relative to an open directory, follows no symlink, and writes only to files that it has just created.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::RequestId;
use cairn_proto::printable::ShellPath;
use cairn_runtime::durable_file;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, fchmod, mkdirat, openat, renameat, syncfs, unlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::inventory::Item;
use super::manifest::{KnownPaths, Manifest, data_file};

const MANIFEST: &str = "manifest.txt";
const NEW_MANIFEST: &str = "manifest.tmp";
/// For more files than this, one sync of the file system is faster than a sync of each file.
pub(super) const MAX_SEPARATE_SYNCS: usize = 32;

/// The result of saving.
#[derive(Default)]
pub(super) struct Outcome {
    /// The disk has not finished yet.
    pub(super) is_pending: bool,
    /// The indexes of the items that could not be saved, each with the reason.
    pub(super) failures: BTreeMap<usize, String>,
}

impl Outcome {
    pub(super) const PENDING: Self = Self { is_pending: true, failures: BTreeMap::new() };

    /// Returns whether everything is durable.
    pub(super) fn is_complete(&self) -> bool {
        !self.is_pending && self.failures.is_empty()
    }
}

/// The files of one report in the recovery directory.
pub(super) struct Recovery {
    root: PathBuf,
    /// The name of the report's directory. It has a random part, so that no user can create it in advance.
    name: String,
    manifest: Manifest,
    items: Arc<Vec<Item>>,
    /// The indexes of each user's items.
    by_user: BTreeMap<u32, Vec<usize>>,
}

impl Recovery {
    pub(super) fn new(root: PathBuf, manifest: Manifest, items: Arc<Vec<Item>>) -> Self {
        let time = manifest.time.to_string().replace(" UTC", "Z").replace(' ', "T").replace(':', "");
        let name = format!("{time}-{}-{:08x}", manifest.session, RequestId::random().0 as u32);
        let mut by_user = BTreeMap::<_, Vec<_>>::new();
        for (index, item) in items.iter().enumerate() {
            by_user.entry(user_of(item)).or_default().push(index);
        }
        Self { root, name, manifest, items, by_user }
    }

    /// Returns the outcome in which nothing was saved.
    pub(super) fn failed(&self, reason: &str) -> Outcome {
        Outcome { is_pending: false, failures: (0..self.items.len()).map(|index| (index, reason.to_owned())).collect() }
    }

    /// Returns the report's directory for display, with `*` in place of several users. Returns `None` if nothing was
    /// saved.
    pub(super) fn location(&self, outcome: &Outcome) -> Option<String> {
        let user = match self.by_user.keys().collect::<Vec<_>>()[..] {
            [only] => only.to_string(),
            _ => "*".to_owned(),
        };
        (outcome.failures.len() < self.items.len()).then(|| format!("{}/{user}/{}", ShellPath(&self.root), self.name))
    }

    /// Returns the file that holds an item's data, or else its manifest, for display.
    pub(super) fn saved_at(&self, index: usize, outcome: &Outcome) -> Option<String> {
        let item = self.items.get(index).filter(|_| !outcome.failures.contains_key(&index))?;
        let file = data_file(item).unwrap_or_else(|| MANIFEST.to_owned());
        let path = self.root.join(user_of(item).to_string()).join(&self.name).join(file);
        Some(format!("{}{}", ShellPath(&path), if outcome.is_pending { " (still being written)" } else { "" }))
    }

    /// Durably saves the data, and manifests with the names that are known without the leader. This call blocks.
    pub(super) fn save(&self) -> Outcome {
        let mut outcome = Outcome::default();
        for (user, indexes) in &self.by_user {
            if let Err(error) = self.save_for(*user, indexes, &mut outcome) {
                outcome.failures.extend(indexes.iter().map(|index| (*index, error.to_string())));
            }
        }
        if let Some(error) = outcome.failures.values().next() {
            tracing::error!(
                directory = %ShellPath(&self.root), count = outcome.failures.len(), %error,
                "cannot save lost changes in the recovery directory; make it writable and free some space, or choose \
                 another directory with --recovery-dir"
            );
        }
        outcome
    }

    /// Replaces the manifests with ones that have the paths from the leader. This call blocks.
    pub(super) fn add_paths(&self, known: &KnownPaths, outcome: &Outcome) {
        for (user, indexes) in &self.by_user {
            let written = self.open(*user).and_then(|to| self.write_manifest(&to, *user, indexes, known, outcome));
            if let Err(error) = written {
                let directory = ShellPath(&self.root);
                tracing::warn!(%directory, user, %error, "cannot add the paths to a manifest of lost changes");
            }
        }
    }

    fn save_for(&self, user: u32, indexes: &[usize], outcome: &mut Outcome) -> io::Result<()> {
        let directory = self.open(user)?;
        // The manifest comes first, so that it exists even if the data fills the disk or the client dies.
        self.write_manifest(&directory, user, indexes, &KnownPaths::new(), outcome)?;
        let files: Vec<_> = indexes.iter().filter_map(|at| Some((*at, data_file(&self.items[*at])?))).collect();
        let (syncs_each, earlier_failures) = (files.len() <= MAX_SEPARATE_SYNCS, outcome.failures.len());
        for (index, name) in files {
            if let Err(error) = write_file(&directory, &name, user, &self.items[index].content.writes, syncs_each) {
                outcome.failures.insert(index, error.to_string());
            }
        }
        if outcome.failures.len() > earlier_failures {
            // If this fails too, the first manifest remains, and names a data file that does not exist.
            let _ = self.write_manifest(&directory, user, indexes, &KnownPaths::new(), outcome);
        }
        if syncs_each { directory.sync_all() } else { Ok(syncfs(&directory)?) }
    }

    fn write_manifest(
        &self,
        directory: &File,
        user: u32,
        indexes: &[usize],
        known: &KnownPaths,
        outcome: &Outcome,
    ) -> io::Result<()> {
        let items = indexes.iter().map(|index| (&self.items[*index], outcome.failures.get(index)));
        write_file(directory, NEW_MANIFEST, user, &[(0, self.manifest.text(items, known).into())], true)?;
        renameat(directory, NEW_MANIFEST, directory, MANIFEST)?;
        directory.sync_all()
    }

    /// Opens a user's directory of this report, and creates whatever is missing.
    fn open(&self, user: u32) -> io::Result<File> {
        durable_file::create_directory(&self.root).map_err(io::Error::other)?;
        let root = open_directory(CWD, &self.root, geteuid().as_raw())?;
        private_directory(&private_directory(&root, &user.to_string(), user)?, &self.name, user)
    }
}

fn user_of(item: &Item) -> u32 {
    item.owner.unwrap_or_else(|| geteuid().as_raw())
}

/// Opens a directory that is not a symlink, and that belongs to `user` or to the client's own user.
fn open_directory(parent: impl std::os::fd::AsFd, path: &Path, user: u32) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = File::from(openat(parent, path, flags, Mode::empty()).map_err(|error| match error {
        Errno::LOOP | Errno::NOTDIR => io::Error::other(format!("{} is a symlink or a file", ShellPath(path))),
        error => error.into(),
    })?);
    match directory.metadata()?.uid() {
        owner if owner == user || owner == geteuid().as_raw() => Ok(directory),
        owner => Err(io::Error::other(format!("{} belongs to another user ({owner})", ShellPath(path)))),
    }
}

/// Opens or durably creates a directory that only `user` can enter.
fn private_directory(parent: &File, name: &str, user: u32) -> io::Result<File> {
    match mkdirat(parent, name, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(error) => return Err(error.into()),
    }
    let directory = open_directory(parent, Path::new(name), user)?;
    fchmod(&directory, Mode::RWXU)?;
    give_to(&directory, user);
    parent.sync_all()?;
    Ok(directory)
}

/// Changes the owner if the client may do so. Otherwise the file remains private to the client's own user.
fn give_to(file: &File, user: u32) {
    if let Err(error) = fchown(file, Some(user), None) {
        tracing::debug!(user, %error, "a file in the recovery directory keeps the client's user as its owner");
    }
}

/// Creates a sparse file. After an error the file is removed, because its holes could be mistaken for data.
fn write_file(directory: &File, name: &str, user: u32, writes: &[(u64, Bytes)], syncs: bool) -> io::Result<()> {
    // An earlier attempt may have left the file.
    let _ = unlinkat(directory, name, AtFlags::empty());
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?);
    let written = writes.iter().try_for_each(|(offset, bytes)| file.write_all_at(bytes, *offset));
    give_to(&file, user);
    written.and_then(|()| if syncs { file.sync_all() } else { Ok(()) }).inspect_err(|_| {
        let _ = unlinkat(directory, name, AtFlags::empty());
    })
}
