//! Translates keys into paths. A key that is not a plain path below its bucket is refused, so that mounts and S3 always
//! use the same names.

use cairn_proto::limits::NAME_MAX_BYTES;
use cairn_proto::name::Name;
use s3s::{S3Error, s3_error};

use crate::failure::{Result, no_such_key, refuse};
use crate::limits::KEY_BYTES;

/// The directory of a bucket that holds its multipart uploads. The name is reserved at every depth, because a bucket
/// may lie within another bucket.
pub(crate) const UPLOADS_DIRECTORY: &str = ".cairn-uploads";
/// The entry of a directory that leads to its snapshots.
pub(crate) const SNAPSHOTS_DIRECTORY: &str = ".snapshots";

/// A key that is a valid path.
#[derive(PartialEq, Eq)]
pub(crate) struct Key {
    /// The directories that lead from the bucket to the object.
    pub(crate) parents: Vec<Name>,
    pub(crate) name: Name,
    /// Whether the key ends with a slash.
    pub(crate) is_directory: bool,
}

impl Key {
    pub(crate) fn parse(key: &str) -> Result<Self> {
        if key.len() > KEY_BYTES {
            refuse!(KeyTooLongError, "The key has {} bytes. Use at most {KEY_BYTES}.", key.len());
        }
        let (path, is_directory) = key.strip_suffix('/').map_or((key, false), |path| (path, true));
        let mut components = path.split('/');
        let name = component(components.next_back().unwrap_or_default())?;
        Ok(Self { parents: components.map(component).collect::<Result<_>>()?, name, is_directory })
    }

    /// Parses the key of an object that must already exist. No object has a key that is not a path.
    pub(crate) fn of_object(key: &str) -> Result<Self> {
        Self::parse(key).map_err(|_| no_such_key().into())
    }

    /// Returns the names of the path.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Name> {
        self.parents.iter().chain([&self.name])
    }

    /// Refuses a key below `.snapshots`. Such an entry would hide the snapshots of its directory, even future ones.
    pub(crate) fn require_writable(&self) -> Result<()> {
        if self.names().any(is_snapshots) { Err(snapshots_are_read_only().into()) } else { Ok(()) }
    }
}

pub(crate) fn is_snapshots(name: &Name) -> bool {
    name.as_bytes() == SNAPSHOTS_DIRECTORY.as_bytes()
}

pub(crate) fn snapshots_are_read_only() -> S3Error {
    s3_error!(AccessDenied, "The name {SNAPSHOTS_DIRECTORY} leads to snapshots, which are read-only. Use another key.")
}

fn component(text: &str) -> Result<Name> {
    if text.len() > NAME_MAX_BYTES {
        refuse!(KeyTooLongError, "A key is a path, and one of its names exceeds {NAME_MAX_BYTES} bytes. Add slashes.");
    }
    if text == UPLOADS_DIRECTORY {
        refuse!(InvalidArgument, "The name {UPLOADS_DIRECTORY} is reserved for multipart uploads. Use another key.");
    }
    name(text)
}

/// Returns the name of a directory entry.
pub(crate) fn name(text: &str) -> Result<Name> {
    match Name::new(text.as_bytes().to_vec()) {
        Ok(name) => Ok(name),
        Err(_) => refuse!(
            InvalidArgument,
            "A key is a path, so it cannot begin with a slash, or contain `//`, a NUL, or the names `.` and `..`."
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_paths_are_keys() {
        let longest = [&"n".repeat(255)[..], &"n".repeat(255), &"n".repeat(255), &"n".repeat(254), "n"].join("/");
        for key in ["a", "a/", "a/b", "...", " ", "a\\b", ".cairn-uploads2", &longest] {
            assert!(Key::parse(key).is_ok(), "{key}");
        }
        let too_long = [longest + "n", "n".repeat(256)];
        for key in [
            "",
            "/",
            "/a",
            "a//b",
            "a//",
            ".",
            "a/../b",
            "a/./",
            "a\0",
            "a/.cairn-uploads/b",
            &too_long[0],
            &too_long[1],
        ] {
            assert!(Key::parse(key).is_err(), "{key}");
        }
    }
}
