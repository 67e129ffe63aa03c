//! Where `cairnctl meta backup` writes: a new file, or standard output.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_common::durable_file;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use crate::error::{ControlError, FileContext};

const STANDARD_OUTPUT: &str = "standard output";
/// The interval at which a pipe is checked for unread bytes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The destination of a backup.
pub(crate) struct BackupOutput {
    file: File,
    /// `None` stands for standard output.
    path: Option<PathBuf>,
}

impl BackupOutput {
    /// Creates the file, or takes standard output for `-`.
    pub(crate) fn open(path: &Path) -> Result<Self, ControlError> {
        if path != Path::new("-") {
            // An existing file may be the only good backup. A backup contains all names and the data of small files.
            let file = File::options().write(true).create_new(true).mode(0o600).open(path).doing("create", path)?;
            return Ok(Self { file, path: Some(path.to_owned()) });
        }
        if io::stdout().is_terminal() {
            let reason = "it is a terminal, and a backup is binary data: pipe it into a program, or name a file";
            return Err(ControlError::Failed { name: STANDARD_OUTPUT.to_owned(), reason: reason.to_owned() });
        }
        let file = io::stdout().as_fd().try_clone_to_owned().doing("write", STANDARD_OUTPUT)?.into();
        Ok(Self { file, path: None })
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    pub(crate) fn is_standard_output(&self) -> bool {
        self.path.is_none()
    }

    /// Returns what error messages call the destination.
    pub(crate) fn name(&self) -> &Path {
        self.path.as_deref().unwrap_or(Path::new(STANDARD_OUTPUT))
    }

    /// Waits until everything is on the disk, or has been read from the pipe.
    pub(crate) async fn finish(&self) -> Result<(), ControlError> {
        let kind = self.file.metadata().doing("write", self.name())?.file_type();
        if kind.is_fifo() {
            wait_until_read(&self.file).await.doing("write", self.name())?;
        } else if kind.is_file() || kind.is_block_device() {
            self.file.sync_all().doing("write", self.name())?;
        }
        let Some(path) = &self.path else { return Ok(()) };
        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
        Ok(durable_file::sync_folder(directory.unwrap_or(Path::new(".")))?)
    }

    /// Removes the file of a backup that has failed.
    pub(crate) fn discard(self) -> Result<(), ControlError> {
        self.path.map_or(Ok(()), |path| std::fs::remove_file(&path).doing("remove", path))
    }
}

/// Fails if the reader closes the pipe before it has read everything. A small backup fits into the pipe's buffer, so no
/// write would notice that.
async fn wait_until_read(pipe: &File) -> io::Result<()> {
    // This leaves the pipe in blocking mode, which other processes may rely on. Nothing is written through it.
    let watched = Sender::from_file_unchecked(pipe.try_clone()?)?;
    let mut is_closed = false;
    while rustix::io::ioctl_fionread(pipe)? > 0 {
        if is_closed {
            return Err(rustix::io::Errno::PIPE.into());
        }
        is_closed = tokio::time::timeout(POLL_INTERVAL, watched.ready(Interest::ERROR)).await.is_ok();
    }
    Ok(())
}
