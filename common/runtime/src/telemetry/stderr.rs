//! Writes log output to standard error. If standard error is connected to the journal, every line starts with a
//! priority prefix such as `<3>`. The journal removes the prefix and stores it as the line's priority (sd-daemon(3)).
//! The journal's native protocol is not used, because `journalctl` hides the fields of native entries by default.

use std::fmt::Display;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::LazyLock;

use tracing::Level;

use cairn_proto::printable::PrintableLines;

/// The environment variable in which systemd says which output stream is connected to the journal. Child processes
/// inherit the variable even if their output is redirected. This module therefore uses the variable only if it
/// identifies the same stream as this process's standard error.
pub const JOURNAL_STREAM: &str = "JOURNAL_STREAM";

static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    std::env::var(JOURNAL_STREAM).is_ok_and(|named| stream_id(io::stderr()).is_ok_and(|own| own == named))
});

/// Returns the value of [`JOURNAL_STREAM`] that identifies this stream.
pub fn stream_id(stream: impl AsFd) -> io::Result<String> {
    let status = rustix::fs::fstat(stream)?;
    Ok(format!("{}:{}", status.st_dev, status.st_ino))
}

/// Prints an error that may have several lines, with control characters escaped. The function works before logging has
/// started, and ignores the log filter.
pub fn print_error(text: impl Display) {
    // There is no other place to report that standard error cannot be written.
    let _ = write_lines(Level::ERROR, &PrintableLines(text).to_string());
}

/// Like `print_error`, but for a warning.
pub fn print_warning(text: impl Display) {
    let _ = write_lines(Level::WARN, &PrintableLines(text).to_string());
}

/// Writes escaped text with a single call, so that the output of other threads cannot be mixed into the text.
pub(super) fn write_lines(level: Level, text: &str) -> io::Result<()> {
    io::stderr().write_all(lines(level, text).as_bytes())
}

/// Returns the lines of a text as they are written.
pub(super) fn lines(level: Level, text: &str) -> String {
    let prefix = match level {
        _ if !*IS_JOURNAL => "",
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    };
    text.lines().flat_map(|line| [prefix, line, "\n"]).collect()
}
