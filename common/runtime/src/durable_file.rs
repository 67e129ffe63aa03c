//! Makes small files and directories durable. All other modules use this module when they need that durability. A write
//! creates a temporary file, fsyncs and renames that file, and then fsyncs the directory. Once a function of this
//! module has returned `Ok`, the new content or directory survives a power failure. Until then, a power failure leaves
//! either the complete old content or the complete new content. A call may be retried after an error, because each call
//! starts from the beginning and relies on nothing from the failed attempt. Large or append-only files (the Raft log,
//! segments) have their own writers, which use [`sync_directory`].
//!
//! A process that was killed may leave a file whose new content is in the page cache but not on disk. Use
//! [`read_settled`] before acting on a file that an earlier process wrote, such as an identity or a vote.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::page_cache;
use cairn_proto::printable::ShellPath;

/// The size of the largest file that [`read`] accepts, in bytes.
pub const MAX_FILE_BYTES: u64 = 64 << 20;

/// The mode of a new directory that is not private.
const DIRECTORY_MODE: u32 = 0o755;

/// The error of a failed file operation.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path}: {source}")]
pub struct DurableFileError {
    /// The step that failed.
    pub action: &'static str,
    /// The path that the step was applied to.
    pub path: PathBuf,
    /// The underlying I/O error.
    pub source: io::Error,
}

impl DurableFileError {
    /// Returns whether the file or directory does not exist.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// The read permissions of a written file. The umask does not affect them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Mode 0644.
    Everybody,
    /// Mode 0600, which is used for private keys.
    Owner,
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DurableFileError {
    move |source| DurableFileError { action, path: path.to_path_buf(), source }
}

/// Replaces a file with `content`, durably and atomically. The file gets mode 0644.
pub fn write(path: &Path, content: &[u8]) -> Result<(), DurableFileError> {
    write_with(path, content, Access::Everybody)
}

/// Replaces a file with `content`, durably and atomically. A path must have only one writer at a time.
pub fn write_with(path: &Path, content: &[u8], access: Access) -> Result<(), DurableFileError> {
    let temporary = temporary_name(path);
    let mode = match access {
        Access::Everybody => 0o644,
        Access::Owner => 0o600,
    };
    // A temporary file left by a crash may have a different mode, so it is removed rather than truncated.
    match std::fs::remove_file(&temporary) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(failed("remove", &temporary)(e)),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)
        .map_err(failed("create", &temporary))?;
    undo_umask(&file, mode).map_err(failed("set the mode of", &temporary))?;
    file.write_all(content).map_err(failed("write", &temporary))?;
    file.sync_all().map_err(failed("fsync", &temporary))?;
    drop(file);
    rename(&temporary, path)
}

/// Restores the permission bits of `mode` that the umask removed when the file or directory was created. An
/// administrator may write files for a server that runs as a different user, and the server must be able to read those
/// files.
fn undo_umask(created: &File, mode: u32) -> io::Result<()> {
    let present = created.metadata()?.permissions().mode() & 0o7777;
    if present & mode == mode {
        return Ok(());
    }
    match created.set_permissions(Permissions::from_mode(present | mode)) {
        // This process owns the file, so this error means that the file system has no modes. FAT is an example.
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => Ok(()),
        changed => changed,
    }
}

/// Renames a file within one file system, replacing any existing target, and syncs both directories.
pub fn rename(from: &Path, to: &Path) -> Result<(), DurableFileError> {
    std::fs::rename(from, to).map_err(failed("rename", from))?;
    sync_directory(parent(to))?;
    if parent(from) != parent(to) {
        sync_directory(parent(from))?;
    }
    Ok(())
}

/// Removes a file durably. Succeeds if the file does not exist.
pub fn remove(path: &Path) -> Result<(), DurableFileError> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(e)),
        // Sync even if the file was already gone, because the process that removed it may have died before its sync.
        _ => match sync_directory(parent(path)) {
            Err(error) if error.is_not_found() => Ok(()),
            synced => synced,
        },
    }
}

/// Reads a whole file of at most [`MAX_FILE_BYTES`]. See [`DurableFileError::is_not_found`].
pub fn read(path: &Path) -> Result<Vec<u8>, DurableFileError> {
    let file = File::open(path).map_err(failed("open", path))?;
    let mut content = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut content).map_err(failed("read", path))?;
    if content.len() as u64 > MAX_FILE_BYTES {
        return Err(failed("read", path)(io::Error::other("the file is too large")));
    }
    Ok(content)
}

/// Works like [`read`], but guarantees that the returned content is on disk and will be found under this path after a
/// power failure. Use this function before acting on a file that a previous process wrote.
pub fn read_settled(path: &Path) -> Result<Vec<u8>, DurableFileError> {
    let file = File::open(path).map_err(failed("open", path))?;
    page_cache::settle(&file).map_err(failed("verify the on-disk contents of", path))?;
    sync_directory(parent(path))?;
    read(path)
}

/// Like [`read`], but returns UTF-8 text.
pub fn read_to_string(path: &Path) -> Result<String, DurableFileError> {
    String::from_utf8(read(path)?)
        .map_err(|e| failed("read", path)(io::Error::new(io::ErrorKind::InvalidData, e.utf8_error())))
}

/// Durably creates a directory and any missing parents. Succeeds if the directory already exists. New directories get
/// mode 0755 regardless of the umask.
pub fn create_directory(path: &Path) -> Result<(), DurableFileError> {
    let above = parent(path);
    let existed = path.is_dir();
    if !existed {
        if above != path {
            create_directory(above)?;
        }
        match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            Err(e) => return Err(failed("create the directory", path)(e)),
            Ok(()) => File::open(path)
                .and_then(|created| undo_umask(&created, DIRECTORY_MODE))
                .map_err(failed("set the mode of", path))?,
        }
    }
    match sync_directory(above) {
        // This user has no access to the parent directory. The user therefore cannot have created the directory, and
        // does not need to sync the parent.
        Err(error) if existed && error.source.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        // The parent is synced even if the directory existed. The process that created the directory may have died
        // before syncing.
        synced => synced,
    }
}

/// Durably creates a directory that only its owner can access, and any missing parents. An existing directory is
/// changed to mode 0700 if it is accessible to all users. An existing directory that is shared only with a group is
/// left unchanged.
pub fn create_private_directory(path: &Path) -> Result<(), DurableFileError> {
    let existed = path.is_dir();
    create_directory(path)?;
    let mode = std::fs::metadata(path).map_err(failed("read the attributes of", path))?.permissions().mode();
    if existed && mode & 0o007 == 0 {
        return Ok(());
    }
    match std::fs::set_permissions(path, Permissions::from_mode(0o700)) {
        Err(error) if existed => {
            tracing::warn!(
                "all users can access {}, and changing its mode \
                            failed: {error}; run: chmod 700 {}",
                path.display(),
                ShellPath(path)
            );
            Ok(())
        }
        changed => changed.map_err(failed("set the mode of", path)),
    }
}

/// Makes the entries of a directory durable.
pub fn sync_directory(path: &Path) -> Result<(), DurableFileError> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(failed("fsync the directory", path))
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(above) if above.as_os_str().is_empty() => Path::new("."),
        Some(above) => above,
        None => path,
    }
}

fn temporary_name(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_replaces_reads_removes() {
        let directory = tempfile::tempdir().unwrap();
        let deep = directory.path().join("a/b/c");
        create_directory(&deep).unwrap();
        create_directory(&deep).unwrap();
        let file = deep.join("file");
        assert!(read(&file).unwrap_err().is_not_found());
        write(&file, b"one").unwrap();
        write(&file, b"two").unwrap();
        assert_eq!(read(&file).unwrap(), b"two");
        assert!(!temporary_name(&file).exists());
        remove(&file).unwrap();
        remove(&file).unwrap();
        assert!(!file.exists());
    }

    #[test]
    fn private_folders_are_closed_to_everybody_and_not_to_a_group() {
        let directory = tempfile::tempdir().unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        for (name, before, after) in [("new", None, 0o700), ("open", Some(0o755), 0o700), ("group", Some(0o750), 0o750)]
        {
            let path = directory.path().join(name);
            if let Some(before) = before {
                std::fs::create_dir(&path).unwrap();
                std::fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            }
            create_private_directory(&path).unwrap();
            assert_eq!(mode(&path), after, "{name}");
        }
    }

    #[test]
    fn a_key_is_for_its_owner_even_after_a_crash_left_a_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("x.key");
        std::fs::write(temporary_name(&file), b"torn").unwrap();
        write_with(&file, b"secret", Access::Owner).unwrap();
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn errors_say_what_was_tried_on_what() {
        let error = write(Path::new("/nonexistent-folder/file"), b"").unwrap_err().to_string();
        assert!(error.contains("create") && error.contains("/nonexistent-folder/file.tmp"), "{error}");
    }
}
