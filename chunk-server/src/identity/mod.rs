//! Manages the data directory and the disk directories of a chunk server. This module checks which server each
//! directory belongs to, and ensures that only one process uses the directory. The module formats empty directories and
//! rejects corrupt directories. The server never formats a known disk again, even if the disk appears empty because it
//! was wiped or is not mounted. After such a format, the cluster would wrongly assume that the disk still has its
//! blocks.
//!
//! Durability: all files are written through `durable_file`. `identity.toml` is written last, so that an interrupted
//! format starts over.

pub mod data_directory;
pub mod disk_directory;
mod identity_file;
mod lock;

pub use data_directory::{DataDirectory, DiskState, KnownDisk, Unformatted};

use std::path::PathBuf;

use cairn_runtime::durable_file::DurableFileError;

/// The reason why a directory cannot be used. The messages tell the administrator what to do.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process has locked the directory.
    #[error("{path} is in use by another process; stop that process first")]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The file system failed.
    #[error("cannot {action} {path}: {error}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A durable write or read failed.
    #[error(transparent)]
    File(#[from] DurableFileError),
    /// An identity file is invalid, or is missing from a disk that contains blocks.
    #[error(
        "{path} is broken: {reason}. Restore the file from a backup. If you have no backup, empty this server's data \
         and disk directories, start it, and run `cairnctl node wiped`: the cluster then re-replicates its blocks"
    )]
    Broken {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The directory belongs to another server or cluster.
    #[error("{path} belongs to {owner}, not to {expected}; check `data` and `disks` in the configuration")]
    Foreign {
        /// The identity file that names the owner.
        path: PathBuf,
        /// The server that the directory belongs to, according to the identity file.
        owner: String,
        /// The server that is starting.
        expected: String,
    },
    /// The data directory has no identity, but a disk directory contains blocks.
    #[error(
        "{disk} contains blocks, but {data} has no identity.toml: the data directory was lost or is not mounted. \
         Restore or mount it, or empty {disk} to start as a new server"
    )]
    Orphaned {
        /// The disk directory.
        disk: PathBuf,
        /// The data directory.
        data: PathBuf,
    },
}
