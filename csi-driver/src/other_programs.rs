//! Finds Cairn's other programs.

use std::path::PathBuf;

/// Returns the program with this name in the directory of the running program, so that their versions match.
pub(crate) fn sibling(name: &str) -> PathBuf {
    std::env::current_exe().map_or_else(|_| name.into(), |own| own.with_file_name(name))
}
