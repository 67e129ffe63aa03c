//! Opens the file that `cairnctl snapshot receive` reads.

use std::fs::File;
use std::io::{self, IsTerminal, Seek};
use std::os::fd::AsFd;
use std::path::Path;

use crate::error::{ControlError, FileContext};

/// Returns a regular file with the data, positioned at its start. The data is read several times, so that of standard
/// input or of a pipe is first stored in a temporary file.
pub(super) fn open(path: &Path) -> Result<File, ControlError> {
    let mut input = match path == Path::new("-") {
        true => io::stdin().as_fd().try_clone_to_owned().map(File::from).doing("read", path)?,
        false => File::open(path).doing("open", path)?,
    };
    let metadata = input.metadata().doing("read", path)?;
    if metadata.is_dir() || input.is_terminal() {
        return Err(ControlError::unusable(path, "it is a directory or a terminal: specify a send file or a pipe"));
    }
    if metadata.is_file() && input.stream_position().doing("read", path)? == 0 {
        return Ok(input);
    }
    let spool = tempfile::tempfile().and_then(|mut spool| {
        io::copy(&mut input, &mut spool)?;
        spool.rewind().map(|()| spool)
    });
    spool.map_err(|error| {
        let reason = format!("cannot copy it to a temporary file: {error}; set TMPDIR to a directory with free space");
        ControlError::unusable(path, reason)
    })
}
