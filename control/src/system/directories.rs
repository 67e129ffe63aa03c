//! Validates the directory paths that an administrator supplies for configuration files and systemd units.

use std::io;
use std::path::{Component, Path, PathBuf};

use cairn_proto::ids::ClusterId;
use cairn_runtime::durable_file;
use clap::builder::{PathBufValueParser, TypedValueParser};
use rustix::fs::{Access, access};

use crate::error::{ControlError, FileContext};

/// The only entry in the root directory of a new file system.
const LOST_FOUND: &str = "lost+found";

/// Parses an argument with [`configurable`].
pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| configurable(&path))
}

/// Parses an argument with [`absolute`].
pub(crate) fn absolute_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| absolute(&path))
}

/// Returns the absolute form of a path. The result has no `.` or `..` components, because systemd rejects them. The
/// path need not exist.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, ControlError> {
    if path.starts_with("~") {
        return Err(ControlError::unusable(path, "the shell did not expand the ~, so specify the full path"));
    }
    let mut resolved = PathBuf::new();
    for component in std::path::absolute(path).doing("find", path)?.components() {
        if component == Component::ParentDir {
            // `..` after a symbolic link refers to the parent of the link's target.
            resolved = resolved.canonicalize().unwrap_or(resolved);
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    Ok(resolved)
}

/// Returns the absolute form of a path. Fails if the path cannot be represented in configuration files, systemd units
/// and environment files.
pub(crate) fn configurable(path: &Path) -> Result<PathBuf, ControlError> {
    let path = absolute(path)?;
    // systemd treats the noncharacters of Unicode as invalid UTF-8.
    let is_refused =
        |c: char| c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || u32::from(c) & 0xfffe == 0xfffe;
    if path.to_str().is_none_or(|text| text.contains(is_refused)) {
        let reason = "configuration files and systemd units require a UTF-8 path without line breaks or other control \
            characters";
        return Err(ControlError::unusable(path, reason));
    }
    Ok(path)
}

/// Returns whether a path exists. Fails if that cannot be determined.
pub(crate) fn exists(path: &Path) -> Result<bool, ControlError> {
    path.try_exists().doing("find", path)
}

/// Returns the paths of a directory's entries. A missing directory has none.
pub(crate) fn entries(directory: &Path) -> Result<Vec<PathBuf>, ControlError> {
    match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        found => found.doing("read", directory)?.map(|entry| Ok(entry.doing("read", directory)?.path())).collect(),
    }
}

/// Returns whether a directory is missing or empty.
pub(crate) fn is_unused(directory: &Path) -> Result<bool, ControlError> {
    Ok(entries(directory)?.iter().all(|path| path.ends_with(LOST_FOUND)))
}

/// Fails if the directory is not empty.
pub(crate) fn check_unused(directory: &Path) -> Result<(), ControlError> {
    match is_unused(directory)? {
        true => Ok(()),
        false => Err(ControlError::unusable(
            directory,
            "it is not empty: specify a new directory, or move its contents elsewhere",
        )),
    }
}

/// Fails if the directory is not writable, or if it is missing and cannot be created.
pub(crate) fn check_writable(directory: &Path) -> Result<(), ControlError> {
    let existing = directory.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(directory);
    if ["/proc", "/sys"].iter().any(|kernel| existing.starts_with(kernel)) {
        return Err(ControlError::unusable(directory, "it is not on a disk: specify a different directory"));
    }
    // Appending `.` makes the check fail if the path is not a directory.
    access(existing.join("."), Access::WRITE_OK).map_err(io::Error::from).doing("write to", directory)
}

/// Returns the path with all symbolic links resolved. The path need not exist.
pub(crate) fn real(path: &Path) -> PathBuf {
    let resolve = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(resolve).as_deref().unwrap_or(path).components().collect()
}

/// Returns the cluster ID in a chunk server's `identity.toml` or `disk.toml`, if the file is readable.
pub(crate) fn cluster_in(file: &Path) -> Option<ClusterId> {
    let table: toml::Table = durable_file::read_to_string(file).ok()?.parse().ok()?;
    table.get("cluster")?.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn paths_become_absolute_or_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        std::fs::create_dir_all(root.join("a/b")).unwrap();
        std::os::unix::fs::symlink("a/b", root.join("link")).unwrap();
        for (given, expected) in [("new/./x/../y/", "new/y"), ("link/../c", "a/c"), ("link/it's 5%", "link/it's 5%")] {
            assert_eq!(configurable(&root.join(given)).unwrap().as_os_str(), root.join(expected).as_os_str());
        }
        assert_eq!(configurable(Path::new("disk")).unwrap(), std::env::current_dir().unwrap().join("disk"));
        for refused in [&b"/a\nUser=x"[..], b"/a\tb", b"/\xff", "/\u{ffff}".as_bytes(), b"~/disk"] {
            let error = configurable(Path::new(OsStr::from_bytes(refused))).unwrap_err();
            assert!(matches!(error, ControlError::Unusable { .. }), "{error}");
        }
    }
}
