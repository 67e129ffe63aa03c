//! The only place that makes small files and folders durable: write a temporary file, fsync it,
//! rename it, fsync the folder. After a function of this module returned Ok, power may fail and the
//! new content (or the folder) is there; before that, the old content is there whole. After an error the
//! same call may be made again: it begins anew and counts on nothing that failed. Big or appended files
//! (Raft log, segments) have writers of their own, which use [`sync_folder`].
//!
//! A program that was killed may have left a file that is new in memory and old on the disk. Who acts on
//! what such a program wrote (an identity, a vote) reads it with [`read_settled`].

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::page_cache;
use crate::printable::ShellPath;

/// Largest file that [`read`] takes, in bytes.
pub const MAX_FILE_BYTES: u64 = 64 << 20;

/// The mode of a new directory that is not private.
const DIRECTORY_MODE: u32 = 0o755;

/// A file operation that failed, with what was tried.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path}: {source}")]
pub struct DurableFileError {
    /// The step that failed.
    pub action: &'static str,
    /// On what.
    pub path: PathBuf,
    /// Why.
    pub source: io::Error,
}

impl DurableFileError {
    /// Whether the file or folder simply is not there.
    pub fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

/// Who may read a written file. The umask has no effect on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Mode 0644.
    Everybody,
    /// Mode 0600: keys.
    Owner,
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DurableFileError {
    move |source| DurableFileError { action, path: path.to_path_buf(), source }
}

/// Replaces a file (mode 0644) by `content`, durably and atomically.
pub fn write(path: &Path, content: &[u8]) -> Result<(), DurableFileError> {
    write_with(path, content, Access::Everybody)
}

/// Replaces a file by `content`, durably and atomically. One writer per path at a time.
pub fn write_with(path: &Path, content: &[u8], access: Access) -> Result<(), DurableFileError> {
    let temporary = temporary_name(path);
    let mode = match access {
        Access::Everybody => 0o644,
        Access::Owner => 0o600,
    };
    // A leftover of a crash may have another mode, so it is removed rather than truncated.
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

/// Adds the bits of `mode` that the umask has removed from a new file or directory. Servers run as another user than the
/// administrator who writes their files, and must be able to read them.
fn undo_umask(created: &File, mode: u32) -> io::Result<()> {
    let present = created.metadata()?.permissions().mode() & 0o7777;
    if present & mode == mode {
        return Ok(());
    }
    match created.set_permissions(Permissions::from_mode(present | mode)) {
        // Only a file system without modes, such as FAT, refuses this to the owner.
        Err(error) if matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported) => Ok(()),
        changed => changed,
    }
}

/// Renames within one file system, replacing what is there; durable in both folders.
pub fn rename(from: &Path, to: &Path) -> Result<(), DurableFileError> {
    std::fs::rename(from, to).map_err(failed("rename", from))?;
    sync_folder(parent(to))?;
    if parent(from) != parent(to) {
        sync_folder(parent(from))?;
    }
    Ok(())
}

/// Removes a file durably. Ok if it is not there.
pub fn remove(path: &Path) -> Result<(), DurableFileError> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(e)),
        // Also if it was gone: whoever removed it may not have lived to sync the folder.
        _ => match sync_folder(parent(path)) {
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

/// As [`read`], for what an earlier process wrote and this one acts on: what it returns is on the disk, and is
/// there under this name after a power failure.
pub fn read_settled(path: &Path) -> Result<Vec<u8>, DurableFileError> {
    let file = File::open(path).map_err(failed("open", path))?;
    page_cache::settle(&file).map_err(failed("read from the disk", path))?;
    sync_folder(parent(path))?;
    read(path)
}

/// As [`read`], as text.
pub fn read_to_string(path: &Path) -> Result<String, DurableFileError> {
    text(path, read(path)?)
}

/// As [`read_settled`], as text.
pub fn read_settled_to_string(path: &Path) -> Result<String, DurableFileError> {
    text(path, read_settled(path)?)
}

fn text(path: &Path, bytes: Vec<u8>) -> Result<String, DurableFileError> {
    String::from_utf8(bytes)
        .map_err(|e| failed("read", path)(io::Error::new(io::ErrorKind::InvalidData, e.utf8_error())))
}

/// Creates a folder and the folders above it that are missing, each durable in its parent. Ok if it
/// is there already. New ones have mode 0755, whatever the umask is.
pub fn create_folder(path: &Path) -> Result<(), DurableFileError> {
    let above = parent(path);
    let existed = path.is_dir();
    if !existed {
        if above != path {
            create_folder(above)?;
        }
        match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            Err(e) => return Err(failed("create the folder", path)(e)),
            Ok(()) => File::open(path)
                .and_then(|created| undo_umask(&created, DIRECTORY_MODE))
                .map_err(failed("set the mode of", path))?,
        }
    }
    match sync_folder(above) {
        // Not ours, so that we did not make it there.
        Err(error) if existed && error.source.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        // Also if it existed: whoever made it may not have lived to sync the folder above.
        synced => synced,
    }
}

/// Makes a folder with its parents, durably, that only its owner may look into. One that was there, and that everybody
/// may look into, is closed to them; a group that somebody has let in stays in.
pub fn create_private_folder(path: &Path) -> Result<(), DurableFileError> {
    let existed = path.is_dir();
    create_folder(path)?;
    let mode = std::fs::metadata(path).map_err(failed("look at", path))?.permissions().mode();
    if existed && mode & 0o007 == 0 {
        return Ok(());
    }
    match std::fs::set_permissions(path, Permissions::from_mode(0o700)) {
        Err(error) if existed => {
            tracing::warn!("everybody may look into {}: {error}; run: chmod 700 {}", path.display(), ShellPath(path));
            Ok(())
        }
        changed => changed.map_err(failed("set the mode of", path)),
    }
}

/// Makes the names in a folder durable.
pub fn sync_folder(path: &Path) -> Result<(), DurableFileError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(failed("fsync the folder", path))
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
        let folder = tempfile::tempdir().unwrap();
        let deep = folder.path().join("a/b/c");
        create_folder(&deep).unwrap();
        create_folder(&deep).unwrap();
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
        let folder = tempfile::tempdir().unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        for (name, before, after) in [("new", None, 0o700), ("open", Some(0o755), 0o700), ("group", Some(0o750), 0o750)]
        {
            let path = folder.path().join(name);
            if let Some(before) = before {
                std::fs::create_dir(&path).unwrap();
                std::fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            }
            create_private_folder(&path).unwrap();
            assert_eq!(mode(&path), after, "{name}");
        }
    }

    #[test]
    fn a_key_is_for_its_owner_even_after_a_crash_left_a_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("x.key");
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
