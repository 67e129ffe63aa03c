//! Standard output of the commands. A reader that went away (`cairnctl status | head -1`) ends the
//! output, not the command.

use std::fmt::Display;
use std::io::Write;

use cairn_common::cluster_report::json_text;
use cairn_common::printable::PrintableLines;
use serde::Serialize;

/// Writes a line, or several. Other control characters are escaped.
pub(crate) fn line(text: impl Display) {
    let _ = writeln!(std::io::stdout(), "{}", PrintableLines(text));
}

/// Writes something for programs, or for people.
pub(crate) fn show(value: &(impl Serialize + Display), json: bool) {
    line(if json { json_text(value) } else { value.to_string().trim_end().to_owned() });
}

/// Writes a list: for programs, or a line for each.
pub(crate) fn write_list<V: Serialize>(views: &[V], json: bool, text: impl Fn(&V) -> String) {
    match json {
        true => line(json_text(&views)),
        false => views.iter().for_each(|view| line(text(view))),
    }
}

/// A folder of the cluster as the leader names it, for people.
pub(crate) fn folder_text(path: &[u8]) -> String {
    String::from_utf8_lossy(if path.is_empty() { b"/" } else { path }).into_owned()
}
