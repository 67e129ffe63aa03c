//! The Unix socket on which a client listens for holders and successors.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

/// Checks that a new mount may create its socket at this path, which may hold the socket of a client that has exited.
pub fn check_is_free(path: &Path) -> Result<(), String> {
    let shown = path.display();
    if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(format!("{shown} exists and is not a socket: choose another path for --handover-socket"));
    }
    match UnixStream::connect(path) {
        Ok(_) => {
            Err(format!("another client listens at {shown}: add --take-over to replace it, or choose another path"))
        }
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            Err(format!("{shown} is too long for a socket: choose a shorter path for --handover-socket"))
        }
        Err(_) if std::path::absolute(path).is_ok_and(|path| path.parent().is_some_and(Path::is_dir)) => Ok(()),
        Err(_) => Err(format!("the directory of {shown} does not exist: create it")),
    }
}

/// Creates a socket that only this user can connect to. It replaces an old socket at the same path.
pub(super) fn listen(path: &Path) -> io::Result<UnixListener> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// The name of a client's socket in the file system.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl SocketFile {
    /// Remembers the socket that is at this path now.
    pub(super) fn at(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), inode: fs::symlink_metadata(path)?.ino() })
    }

    /// Removes the socket, unless the socket of another mount has replaced it.
    pub(super) fn remove(&self) {
        if fs::symlink_metadata(&self.path).is_ok_and(|found| found.ino() == self.inode) {
            // If the removal fails, the next client with this path replaces the socket.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_socket_of_an_exited_client_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let refusal = |path: &Path| check_is_free(path).unwrap_err();
        assert_eq!(check_is_free(&path), Ok(()));
        let listener = listen(&path).unwrap();
        assert!(refusal(&path).contains("another client listens"));
        drop(listener);
        assert_eq!(check_is_free(&path), Ok(()));
        assert!(listen(&path).is_ok());
        assert!(refusal(directory.path()).contains("not a socket") && listen(directory.path()).is_err());
        assert!(refusal(&directory.path().join("missing/socket")).contains("create it"));
        assert!(refusal(&directory.path().join("x".repeat(108))).contains("too long"));
    }
}
