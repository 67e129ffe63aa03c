//! Keeps the metadata of an earlier release in `checkpoint/`, from which [`super::roll_back`] restores it.
//!
//! The version in `identity.toml` makes each step atomic. While it is that of the earlier release, the data directory is
//! unchanged or completely restored, and `checkpoint/` is a leftover. With the present version, which earlier releases
//! refuse, the checkpoint is complete as long as it has its own `identity.toml`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_net::identity::ACCESS_FILE;
use cairn_proto::protocol::metadata_space::floor;
use cairn_runtime::durable_file;
use parking_lot::Mutex;

use crate::damage::within;
use crate::disk_space::sizes::measure;
use crate::node_identity::{self, IDENTITY_FILE};
use crate::options::GroupError;
use crate::snapshot_directory::copy_database;
use crate::{acquaintances, elapsed, startup, state_store};

const DIRECTORY: &str = "checkpoint";
/// What a rollback replaces, besides the identity. A renewed certificate stays.
const PARTS: [&str; 7] =
    ["state", "log", "snapshots", state_store::CREATED_FILE, acquaintances::FILE, elapsed::FILE, ACCESS_FILE];
/// A marker file: all members were ready for a rollback, so others may have rolled back already.
const DECIDED_FILE: &str = "DECIDED";
/// A marker file: the upgraded metadata is being replaced.
const RESTORING_FILE: &str = "RESTORING";

/// Prepares a data directory for the start of the server. If an earlier release has left it, keeps the checkpoint.
/// Blocks for the duration of the I/O.
pub fn keep(data: &Path) -> Result<(), GroupError> {
    keep_on(data, || measure(data))
}

/// `disk` returns the capacity and the free space.
fn keep_on(data: &Path, disk: impl FnOnce() -> Option<(u64, u64)>) -> Result<(), GroupError> {
    let failed = |source| GroupError::Io { what: "cannot keep the metadata of the earlier release".into(), source };
    if !node_identity::is_of_earlier_release(data)? {
        return check_undecided(data).map_err(|error| GroupError::Refused(error.to_string()));
    }
    let identity = node_identity::load(data)?.0;
    // A damaged directory stays as it is, so that its files can be put back. The log's lock keeps other processes out.
    let _locked = startup::examine_only(data, identity.node)?;
    if !node_identity::is_of_earlier_release(data)? {
        return Ok(());
    }
    let checkpoint = data.join(DIRECTORY);
    remove(&checkpoint).map_err(failed)?;
    // The links take no space at first, but compactions then replace the files of the running server.
    let bytes = size_of_parts(data).map_err(failed)?;
    if let Some((capacity, free)) = disk()
        && let needed = bytes + floor(capacity, bytes)
        && free < needed
    {
        return Err(GroupError::Refused(format!(
            "{} has {} MiB free, but the upgrade needs {} MiB to keep the metadata of the earlier release. Nothing was \
             changed. Free some space or enlarge the file system, or start the earlier release again",
            data.display(),
            free >> 20,
            needed.div_ceil(1 << 20)
        )));
    }
    let copy = || {
        durable_file::create_directory(&checkpoint).map_err(io::Error::other)?;
        copy_parts(data, &checkpoint)?;
        copy_database(&data.join(IDENTITY_FILE), &checkpoint.join(IDENTITY_FILE))
    };
    if let Err(error) = copy() {
        // The next start removes whatever remains.
        let _ = remove(&checkpoint);
        return Err(failed(error));
    }
    node_identity::write_identity(data, &identity)?;
    tracing::info!(bytes, directory = %checkpoint.display(), "kept the metadata of the earlier release");
    Ok(())
}

/// The checkpoint of a running server.
pub struct Checkpoint {
    data: PathBuf,
    bytes: Mutex<Option<u64>>,
}

impl Checkpoint {
    /// Measures the checkpoint, or finishes its removal.
    pub(crate) fn open(data: &Path) -> io::Result<Self> {
        let bytes = match exists(data)? {
            true => Some(size_of_parts(&data.join(DIRECTORY))?),
            false => remove(&data.join(DIRECTORY)).map(|()| None)?,
        };
        Ok(Self { data: data.to_owned(), bytes: Mutex::new(bytes) })
    }

    /// Returns the size of the checkpoint, or `None` if there is none.
    pub fn bytes(&self) -> Option<u64> {
        *self.bytes.lock()
    }

    /// Removes the checkpoint. Blocks for the duration of the I/O.
    pub fn discard(&self) -> io::Result<()> {
        discard(&self.data)?;
        *self.bytes.lock() = None;
        Ok(())
    }
}

pub(crate) fn exists(data: &Path) -> io::Result<bool> {
    data.join(DIRECTORY).join(IDENTITY_FILE).try_exists()
}

pub(crate) fn discard(data: &Path) -> io::Result<()> {
    durable_file::remove(&data.join(DIRECTORY).join(IDENTITY_FILE)).map_err(io::Error::other)?;
    remove(&data.join(DIRECTORY))
}

/// Keeps this release from starting on the upgraded metadata.
pub(crate) fn decide(data: &Path) -> io::Result<()> {
    durable_file::write(&data.join(DIRECTORY).join(DECIDED_FILE), b"").map_err(io::Error::other)
}

pub(crate) fn is_decided(data: &Path) -> io::Result<bool> {
    Ok(exists(data)? && data.join(DIRECTORY).join(DECIDED_FILE).try_exists()?)
}

pub(crate) fn is_restoring(data: &Path) -> io::Result<bool> {
    Ok(exists(data)? && data.join(DIRECTORY).join(RESTORING_FILE).try_exists()?)
}

/// Fails during a rollback.
pub(crate) fn check_undecided(data: &Path) -> io::Result<()> {
    let unfinished = "a rollback of this server was interrupted; run `cairn-meta roll-back` again";
    if is_restoring(data)? {
        return Err(io::Error::other(unfinished));
    }
    if is_decided(data)? {
        let marker = data.join(DIRECTORY).join(DECIDED_FILE);
        return Err(io::Error::other(format!(
            "{unfinished}. If that command has succeeded on no server, you can instead delete {} and keep this release",
            marker.display()
        )));
    }
    Ok(())
}

/// Replaces the upgraded metadata with the checkpoint. An interrupted call can be repeated.
pub(crate) fn restore(data: &Path) -> io::Result<()> {
    let checkpoint = data.join(DIRECTORY);
    durable_file::write(&checkpoint.join(RESTORING_FILE), b"").map_err(io::Error::other)?;
    PARTS.iter().try_for_each(|part| remove(&data.join(part)))?;
    copy_parts(&checkpoint, data)?;
    durable_file::rename(&checkpoint.join(IDENTITY_FILE), &data.join(IDENTITY_FILE)).map_err(io::Error::other)?;
    remove(&checkpoint)
}

fn copy_parts(from: &Path, to: &Path) -> io::Result<()> {
    for part in PARTS {
        if from.join(part).try_exists()? {
            copy_database(&from.join(part), &to.join(part))?;
        }
    }
    durable_file::sync_directory(to).map_err(io::Error::other)
}

/// Counts each file once, because a Raft snapshot shares its files with the state.
fn size_of_parts(directory: &Path) -> io::Result<u64> {
    let (mut paths, mut sizes) = (Vec::from(PARTS.map(|part| directory.join(part))), BTreeMap::new());
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in std::fs::read_dir(&path)? {
                paths.push(entry?.path());
            }
        } else if path.try_exists()? {
            let metadata = path.metadata()?;
            sizes.insert(metadata.ino(), metadata.len());
        }
    }
    Ok(sizes.values().sum())
}

/// Removes a file or a directory, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    match if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) } {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(within(path, &error)),
        _ => Ok(()),
    }
}
