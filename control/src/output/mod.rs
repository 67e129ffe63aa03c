//! Writes to standard output. If the reader closes the pipe, as in `cairnctl status | head -1`, the remaining output is
//! discarded and the command continues.

pub(crate) mod progress;

use std::fmt::Display;
use std::io::Write;

use cairn_admin::cluster_report::json_text;
pub(crate) use cairn_admin::cluster_report::quantity;
use cairn_proto::printable::PrintableLines;
use serde::Serialize;

/// Writes one or more lines. Control characters other than line breaks are escaped.
pub(crate) fn line(text: impl Display) {
    let _ = writeln!(std::io::stdout(), "{}", PrintableLines(text));
}

/// Writes a value as JSON or as text.
pub(crate) fn show(value: &(impl Serialize + Display), json: bool) {
    show_as(value, json, value.to_string().trim_end());
}

/// Writes a value as JSON, or the text that describes it.
pub(crate) fn show_as(value: &impl Serialize, json: bool, text: impl Display) {
    if json { line(json_text(value)) } else { line(text) }
}

/// Writes a list as JSON, or as text with one line per item.
pub(crate) fn write_list<V: Serialize>(views: &[V], json: bool, text: impl Fn(&V) -> String) {
    match json {
        true => line(json_text(&views)),
        false => views.iter().for_each(|view| line(text(view))),
    }
}

/// Formats a directory path from the leader for display. The empty path stands for the root.
pub(crate) fn directory_text(path: &[u8]) -> String {
    String::from_utf8_lossy(if path.is_empty() { b"/" } else { path }).into_owned()
}
