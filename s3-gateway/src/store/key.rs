//! Translates keys into paths. A key that is not a plain path below its bucket is refused, so that mounts and S3 always
//! use the same names.

use cairn_proto::limits::NAME_MAX_BYTES;
use cairn_proto::name::Name;

use crate::failure::{Result, refuse};
use crate::limits::KEY_BYTES;

/// The directory of a bucket that holds its multipart uploads. The name is reserved at every depth, because a bucket
/// may lie within another bucket.
pub(crate) const UPLOADS_DIRECTORY: &str = ".cairn-uploads";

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
