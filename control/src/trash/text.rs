//! Formats the paths and the amounts that the `trash` commands print.

use std::path::Path;

use cairn_admin::cluster_report::{bytes, quantity};

use crate::snapshots::copies::display::path_text;

/// Returns a path as JSON has it. For text, its control characters must still be escaped.
pub(super) fn text_of(path: impl AsRef<Path>) -> String {
    path_text(path.as_ref().as_os_str().as_encoded_bytes())
}

pub(super) fn amount(entries: u64, size: u64) -> String {
    format!("{}, {}", quantity(entries, "entry", "entries"), bytes(size))
}
