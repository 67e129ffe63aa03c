//! Listening Unix sockets that a newer process may replace at any time.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_runtime::durable_file;
use tokio::net::{UnixListener, UnixStream};

use crate::error::Error;

/// The delay after a failed `accept`, which usually means that the process has no free descriptors.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);
/// The length of the longest path that a socket can have.
const MAX_PATH_BYTES: usize = 107;

/// The directory entry of a socket. Dropping it removes the entry, unless another process has replaced it.
pub(crate) struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl SocketFile {
    /// Listens at a path, to which only this user and group can connect. Any existing socket is replaced in one step.
    pub(crate) fn listen(path: &Path) -> Result<(Self, UnixListener), Error> {
        check_length(path)?;
        let directory = path.parent().unwrap_or(path);
        durable_file::create_directory(directory)?;
        // The kubelet ignores the sockets whose names begin with a dot.
        let temporary = directory.join(format!(".{:06x}", rand::random::<u32>() >> 8));
        let listen = || {
            let listener = UnixListener::bind(&temporary)?;
            fs::set_permissions(&temporary, Permissions::from_mode(0o660))?;
            Ok((listener, fs::metadata(&temporary)?.ino()))
        };
        let (listener, inode) = listen().map_err(Error::io("listen at", path))?;
        durable_file::rename(&temporary, path)?;
        Ok((Self { path: path.to_owned(), inode }, listener))
    }

    /// Returns whether the path still leads to this process's socket.
    pub(crate) fn is_current(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| found.ino() == self.inode)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if self.is_current() {
            // A socket that remains is harmless, because the next process replaces it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Checks that a path is short enough for a socket.
pub(crate) fn check_length(path: &Path) -> Result<(), Error> {
    if path.as_os_str().len() <= MAX_PATH_BYTES {
        return Ok(());
    }
    let reason = format!("the path of a socket can have at most {MAX_PATH_BYTES} bytes; choose a shorter directory");
    Err(Error::io("listen at", path)(std::io::Error::other(reason)))
}

/// Waits for the next connection.
pub(crate) async fn accept(listener: &UnixListener) -> UnixStream {
    loop {
        match listener.accept().await {
            Ok((connection, _)) => return connection,
            Err(error) => tracing::warn!(%error, "cannot accept a connection"),
        }
        tokio::time::sleep(ACCEPT_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_newest_listener_removes_the_socket() {
        let directory = tempfile::tempdir().unwrap();
        let longest = directory.path().join("s".repeat(MAX_PATH_BYTES - directory.path().as_os_str().len() - 1));
        let (old, _old_listener) = SocketFile::listen(&longest).unwrap();
        let (new, _new_listener) = SocketFile::listen(&longest).unwrap();
        assert_eq!((old.is_current(), new.is_current()), (false, true));
        drop(old);
        UnixStream::connect(&longest).await.unwrap();
        drop(new);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        let error = SocketFile::listen(Path::new(&format!("{}s", longest.display()))).err().unwrap();
        assert!(error.to_string().contains("shorter directory"), "{error}");
    }
}
