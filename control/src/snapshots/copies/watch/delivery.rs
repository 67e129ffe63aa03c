//! Prints a batch, or passes it to a program. No name becomes an argument or passes through a shell.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;

use cairn_proto::printable::PrintableJson;
use cairn_transfer::watch::Batch;
use rustix::process::Signal;
use serde::Serialize;
use tokio::process::Command;

use super::cursor::Cursor;
use super::whereabouts::Whereabouts;
use crate::admin::path_bytes;
use crate::error::{ControlError, FileContext};
use crate::output;
use crate::snapshots::copies::display::path_text;
use crate::snapshots::copies::local::DifferenceView;

/// One line of JSON.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    difference: DifferenceView,
    batch: &'a str,
    snapshot: &'a str,
    /// The present path of the watched directory, from the client's root.
    watched: &'a str,
    /// Its former path, if it has been moved since the last batch.
    moved_from: Option<&'a str>,
    /// Whether the line completes its batch.
    last: bool,
}

/// A batch, and the place of its directory.
pub(super) struct Delivery<'a> {
    pub(super) batch: Batch,
    pub(super) place: &'a Whereabouts,
    pub(super) moved_from: Option<&'a Path>,
}

impl Delivery<'_> {
    fn lines(self, json: bool) -> impl Iterator<Item = String> {
        let (Batch { id, snapshot, differences }, text) = (self.batch, |path: &Path| path_text(&path_bytes(path)));
        let (watched, moved_from) = (text(&self.place.path), self.moved_from.map(text));
        let (snapshot, count) = (path_text(&snapshot), differences.len());
        differences.into_iter().map(DifferenceView::of).enumerate().map(move |(index, difference)| {
            if !json {
                return difference.text();
            }
            let (moved_from, last) = (moved_from.as_deref(), index + 1 == count);
            let line = Line { difference, batch: &id, snapshot: &snapshot, watched: &watched, moved_from, last };
            PrintableJson(&serde_json::to_string(&line).expect("all keys are text")).to_string()
        })
    }

    /// Prints the batch, and returns whether all of it was written.
    pub(super) fn print(self, json: bool) -> bool {
        self.lines(json).all(output::unescaped_line)
    }

    /// Runs a program. Its input is a file, because a pipe would end in mid-batch if the watcher were killed.
    pub(super) async fn execute(
        self,
        mut command: Command,
        cursor: Option<&Cursor>,
        keeps_going: bool,
    ) -> Result<(), ControlError> {
        let program = command.as_std().get_program().display().to_string();
        command.env("CAIRN_BATCH", &self.batch.id).env("CAIRN_WATCHED", &self.place.path);
        command.env("CAIRN_SNAPSHOT", OsString::from_vec(self.batch.snapshot.clone()));
        command.env_remove("CAIRN_DIRECTORY").envs(self.place.on_mount().map(|path| ("CAIRN_DIRECTORY", path)));
        let input = match cursor {
            Some(cursor) => self.fill(cursor.batch_file()?).doing("write the batch beside", &cursor.path)?,
            None => tempfile::tempfile().and_then(|file| self.fill(file)).doing("write to", std::env::temp_dir())?,
        };
        let status = command.stdin(input).status().await;
        cursor.map_or(Ok(()), Cursor::remove_batch_file)?;
        let reason = match status {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) if keeps_going && !was_stopped(status) => {
                output::remark(format!("warning: {program} has failed ({status}); waiting for the next change"));
                return Ok(());
            }
            Ok(status) if cursor.is_some() => {
                format!("it has failed ({status}); run the command again to repeat the batch")
            }
            Ok(status) if keeps_going => format!("it has been stopped ({status})"),
            Ok(status) => format!("it has failed ({status}); use --cursor to get such a batch again, or --keep-going"),
            Err(error) => format!("cannot start it: {error}; --exec takes only a program, whose arguments follow `--`"),
        };
        Err(ControlError::failed(program, reason))
    }

    fn fill(self, file: File) -> io::Result<File> {
        let mut writer = BufWriter::new(file);
        self.lines(true).try_for_each(|line| writeln!(writer, "{line}"))?;
        writer.rewind()?;
        Ok(writer.into_inner()?)
    }
}

/// Returns whether a signal has ended a program that usually ends the watcher too, which must not skip the batch in its
/// last moment. A program that handles a signal exits with 128 plus its number.
fn was_stopped(status: ExitStatus) -> bool {
    let signal = status.signal().or(status.code().map(|code| code - 128));
    [Signal::INT, Signal::TERM, Signal::HUP].iter().any(|stop| signal == Some(stop.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handled_signal_is_a_stop_too() {
        let signals = [Signal::INT, Signal::SEGV].map(|signal| was_stopped(ExitStatus::from_raw(signal.as_raw())));
        let codes = [130, 143, 2, 139].map(|code| was_stopped(ExitStatus::from_raw(code << 8)));
        assert_eq!((signals, codes), ([true, false], [true, true, false, false]));
    }
}
