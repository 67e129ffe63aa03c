//! Where a mount in the background logs to: the file that was named, the journal, or else a file of its own.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use cairn_common::telemetry;

/// Takes lines for the journal, after a few that say whose they are.
const JOURNAL: &str = "/run/systemd/journal/stdout";

/// An open log.
pub(super) struct LogTarget {
    pub(super) end: OwnedFd,
    /// How people find it.
    pub(super) shown: String,
    /// If it is the journal, the value of `JOURNAL_STREAM` that tells the client so.
    pub(super) journal_stream: Option<String>,
}

impl LogTarget {
    /// The log of the mount with this name. A file that was not wished for and cannot be made keeps nobody from mounting.
    pub(super) fn open(wished: Option<&Path>, name: &str) -> Result<Self, String> {
        let of_file = |path: &Path| {
            Ok::<_, io::Error>(Self { end: append(path)?, shown: path.display().to_string(), journal_stream: None })
        };
        if let Some(path) = wished {
            return of_file(path).map_err(|error| format!("cannot write the log {}: {error}", path.display()));
        }
        if let Ok(end) = journal()
            && let Ok(stream) = telemetry::stream_id(&end)
        {
            return Ok(Self { end, shown: "journalctl -t cairn-mount".to_owned(), journal_stream: Some(stream) });
        }
        let own = own_folder().join(format!("{name}.log"));
        let opened = own.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| of_file(&own));
        opened.or_else(|error| {
            let own = own.display();
            telemetry::print_warning(format!(
                "mount.cairn: the mount has no log: {own}: {error}; name a file with -o log=FILE"
            ));
            let nowhere =
                File::options().write(true).open("/dev/null").map_err(|error| format!("/dev/null: {error}"))?;
            Ok(Self { end: nowhere.into(), shown: "none".to_owned(), journal_stream: None })
        })
    }
}

fn append(path: &Path) -> io::Result<OwnedFd> {
    Ok(File::options().create(true).append(true).open(path)?.into())
}

fn journal() -> io::Result<OwnedFd> {
    let mut journal = UnixStream::connect(JOURNAL)?;
    // Identifier, unit (the journal knows it), priority of lines without one (error), whether lines have one, and
    // whether they go to syslog, the kernel's log and the console as well.
    journal.write_all(b"cairn-mount\n\n3\n1\n0\n0\n0\n")?;
    Ok(journal.into())
}

fn own_folder() -> PathBuf {
    if rustix::process::geteuid().is_root() {
        return PathBuf::from("/var/log/cairn");
    }
    // mount(8) gives no environment along: then it is the user's home as the system knows it.
    let home = || env::home_dir().unwrap_or_default().join(".local/state");
    env::var_os("XDG_STATE_HOME").map_or_else(home, PathBuf::from).join("cairn")
}
