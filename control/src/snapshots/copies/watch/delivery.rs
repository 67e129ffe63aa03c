//! Prints a batch, or passes it to a program. No name becomes an argument or passes through a shell.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::ffi::OsStringExt;

use cairn_proto::printable::PrintableJson;
use cairn_transfer::watch::Batch;
use serde::Serialize;
use tokio::process::Command;

use super::cursor::Cursor;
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
    /// Whether the line completes its batch.
    last: bool,
}

fn lines(Batch { id, snapshot, differences }: Batch, json: bool) -> impl Iterator<Item = String> {
    let (snapshot, count) = (path_text(&snapshot), differences.len());
    differences.into_iter().map(DifferenceView::of).enumerate().map(move |(index, difference)| {
        if !json {
            return difference.text();
        }
        let line = Line { difference, batch: &id, snapshot: &snapshot, last: index + 1 == count };
        PrintableJson(&serde_json::to_string(&line).expect("all keys are text")).to_string()
    })
}

/// Prints a batch, and returns whether all of it was written.
pub(super) fn print(batch: Batch, json: bool) -> bool {
    lines(batch, json).all(output::unescaped_line)
}

/// Runs a program for a batch. Its input is a file, because a pipe would end in mid-batch if the watcher were killed.
pub(super) async fn execute(mut command: Command, batch: Batch, cursor: Option<&Cursor>) -> Result<(), ControlError> {
    let program = command.as_std().get_program().display().to_string();
    command.env("CAIRN_BATCH", &batch.id).env("CAIRN_SNAPSHOT", OsString::from_vec(batch.snapshot.clone()));
    let input = match cursor {
        Some(cursor) => fill(cursor.batch_file()?, batch).doing("write the batch beside", &cursor.path)?,
        None => tempfile::tempfile().and_then(|file| fill(file, batch)).doing("write to", std::env::temp_dir())?,
    };
    let status = command.stdin(input).status().await;
    cursor.map_or(Ok(()), Cursor::remove_batch_file)?;
    let reason = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) if cursor.is_some() => {
            format!("it has failed ({status}); run the command again to repeat the batch")
        }
        Ok(status) => format!("it has failed ({status}); use --cursor to get such a batch again"),
        Err(error) => format!("cannot start it: {error}; --exec takes only a program, whose arguments follow `--`"),
    };
    Err(ControlError::failed(program, reason))
}

fn fill(file: File, batch: Batch) -> io::Result<File> {
    let mut writer = BufWriter::new(file);
    lines(batch, true).try_for_each(|line| writeln!(writer, "{line}"))?;
    writer.rewind()?;
    Ok(writer.into_inner()?)
}
