//! The destination of `cairnctl meta backup`, which is a new file or standard output.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_runtime::durable_file;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

use super::cairn_mounts::device_of;
use crate::error::{ControlError, FileContext};

const STANDARD_OUTPUT: &str = "standard output";
/// The interval at which a pipe is checked for unread bytes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The destination of a backup.
pub(crate) struct BackupOutput {
    file: File,
    /// The path of the backup file, or `None` for standard output.
    path: Option<PathBuf>,
}

impl BackupOutput {
    /// Returns the device that a backup with this destination would be stored on.
    pub(crate) fn device(path: &Path) -> Option<u64> {
        match path == Path::new("-") {
            true => rustix::fs::fstat(io::stdout()).ok().map(|found| found.st_dev),
            false => device_of(&std::path::absolute(path).ok()?),
        }
    }

    /// Creates a temporary file, or uses standard output if the path is `-`. The file gets its final name only when the
    /// backup is complete. The file of an interrupted backup therefore cannot be mistaken for a complete backup, and
    /// does not block the next attempt.
    pub(crate) fn open(path: &Path) -> Result<Self, ControlError> {
        if path != Path::new("-") {
            check_absent(path)?;
            let partial = partial_name(path);
            durable_file::remove(&partial)?;
            // Only the owner may read the file, because a backup contains all file names and the data of small files.
            let file = File::options().write(true).create_new(true).mode(0o600).open(partial).doing("create", path)?;
            return Ok(Self { file, path: Some(path.to_owned()) });
        }
        if io::stdout().is_terminal() {
            let reason = "it is a terminal, and a backup is binary data: pipe the output into a program, or specify a \
                file";
            return Err(ControlError::failed(STANDARD_OUTPUT, reason));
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

    /// Returns the name of the destination for use in error messages.
    pub(crate) fn name(&self) -> &Path {
        self.path.as_deref().unwrap_or(Path::new(STANDARD_OUTPUT))
    }

    /// Waits until the whole backup is on the disk, or has been read from the pipe.
    pub(crate) async fn finish(&self) -> Result<(), ControlError> {
        let kind = self.file.metadata().doing("write", self.name())?.file_type();
        if kind.is_fifo() {
            wait_until_read(&self.file).await.doing("write", self.name())?;
        } else if kind.is_file() || kind.is_block_device() {
            self.file.sync_all().doing("write", self.name())?;
        }
        Ok(())
    }

    /// Renames the temporary file of a complete backup to its final name.
    pub(crate) fn publish(&self) -> Result<(), ControlError> {
        let Some(path) = &self.path else { return Ok(()) };
        let Some(partial) = self.own_partial() else {
            return Err(ControlError::unusable(
                path,
                "another backup is being written to it: specify a different file",
            ));
        };
        check_absent(path)?;
        Ok(durable_file::rename(&partial, path)?)
    }

    /// Removes the file of a backup that has failed.
    pub(crate) fn discard(self) -> Result<(), ControlError> {
        self.own_partial().map_or(Ok(()), |partial| std::fs::remove_file(&partial).doing("remove", partial))
    }

    /// Returns the path of this command's temporary file, or `None` if another backup command has replaced that file.
    fn own_partial(&self) -> Option<PathBuf> {
        let partial = partial_name(self.path.as_ref()?);
        (partial.symlink_metadata().ok()?.ino() == self.file.metadata().ok()?.ino()).then_some(partial)
    }
}

/// Fails if the path exists, because the existing file may be the only good backup.
fn check_absent(path: &Path) -> Result<(), ControlError> {
    match path.symlink_metadata() {
        Ok(_) => Err(ControlError::unusable(
            path,
            "it already exists, and a backup never overwrites a file: specify a new file name",
        )),
        Err(_) => Ok(()),
    }
}

fn partial_name(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), OsStr::new(".partial")]);
    path.with_file_name(name)
}

/// Waits until the pipe is empty, and fails if the reader closes the pipe with data still unread. A small backup fits
/// into the pipe's buffer, so the writes succeed even if the reader never reads the data.
async fn wait_until_read(pipe: &File) -> io::Result<()> {
    // This constructor leaves the pipe in blocking mode, which other processes may rely on. Nothing is written through
    // `watched`.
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

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_a_complete_backup_gets_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backup");
        let interrupted = BackupOutput::open(&path).unwrap();
        interrupted.file().write_all(b"half").unwrap();
        assert!(!path.exists());
        let repeated = BackupOutput::open(&path).unwrap();
        repeated.file().write_all(b"whole").unwrap();
        interrupted.publish().unwrap_err();
        interrupted.discard().unwrap();
        repeated.publish().unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"whole");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(BackupOutput::open(&path).is_err());
    }
}
