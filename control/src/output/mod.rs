//! Writes to standard output. If the reader closes the pipe, as in `cairnctl status | head -1`, the remaining output is
//! discarded and the command continues. After any other error, the command also continues, but fails in the end.

pub(crate) mod progress;

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::sync::OnceLock;
use std::time::Duration;

use cairn_admin::cluster_report::json_text;
pub(crate) use cairn_admin::cluster_report::quantity;
use cairn_proto::printable::{PrintableLines, escape_invalid};
use jiff::fmt::friendly::SpanPrinter;
use serde::Serialize;

/// The first error in writing.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// Writes one or more lines. Control characters other than line breaks are escaped.
pub(crate) fn line(text: impl Display) {
    unescaped_line(PrintableLines(text));
}

/// Writes text that may control the terminal, and returns whether it was written.
pub(crate) fn unescaped_line(text: impl Display) -> bool {
    let Err(error) = writeln!(io::stdout(), "{text}") else { return true };
    let _ = FAILURE.set(error);
    false
}

/// Returns the error that has cost output which its reader still wanted.
pub(crate) fn failure() -> Option<&'static io::Error> {
    FAILURE.get().filter(|error| error.kind() != ErrorKind::BrokenPipe)
}

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic on a closed terminal or a full disk.
pub(crate) fn remark(text: impl Display) {
    let _ = writeln!(io::stderr(), "{}", PrintableLines(text));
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
    escape_invalid(if path.is_empty() { b"/" } else { path })
}

/// Formats a time that has passed or that remains, such as "1m 40s".
pub(crate) fn seconds_text(seconds: u64) -> String {
    SpanPrinter::new().unsigned_duration_to_string(&Duration::from_secs(seconds))
}
