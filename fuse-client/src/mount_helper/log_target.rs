//! Chooses where a background client writes its log. The first choice is the file given with `log=`, the second is the
//! systemd journal, and the last is a default file.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use cairn_runtime::telemetry;

/// The journal's socket. It accepts log lines after a header that identifies the sender.
const JOURNAL: &str = "/run/systemd/journal/stdout";

/// An open log.
pub(super) struct LogTarget {
    pub(super) end: OwnedFd,
    /// The path or command with which a user can find the log.
    pub(super) shown: String,
    /// The value of `JOURNAL_STREAM` that tells the client that it is logging to the journal, or `None` for other logs.
    pub(super) journal_stream: Option<String>,
}

impl LogTarget {
    /// Opens the log of the client with this name. If the default file cannot be created, the mount proceeds without a
    /// log.
    pub(super) fn open(wished: Option<&Path>, name: &str) -> Result<Self, String> {
        let of_file = |path: &Path| {
            let end = File::options().create(true).append(true).open(path)?.into();
            Ok::<_, io::Error>(Self { end, shown: path.display().to_string(), journal_stream: None })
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
                "mount.cairn: the client will run without a log: {own}: {error}; specify a log file with -o log=FILE"
            ));
            let nowhere =
                File::options().write(true).open("/dev/null").map_err(|error| format!("/dev/null: {error}"))?;
            Ok(Self { end: nowhere.into(), shown: "none".to_owned(), journal_stream: None })
        })
    }
}

fn journal() -> io::Result<OwnedFd> {
    let mut journal = UnixStream::connect(JOURNAL)?;
    // The header has one field per line. It starts with the identifier, the unit (empty, because the journal knows the
    // unit) and the default priority (error). Four flags follow: whether log lines have a priority prefix, and whether
    // to forward them to syslog, to the kernel log and to the console.
    journal.write_all(b"cairn-mount\n\n3\n1\n0\n0\n0\n")?;
    Ok(journal.into())
}

fn own_folder() -> PathBuf {
    if rustix::process::geteuid().is_root() {
        return PathBuf::from("/var/log/cairn");
    }
    // mount(8) does not pass on the environment. If `HOME` is not set, the home directory comes from the user database.
    let home = || env::home_dir().unwrap_or_default().join(".local/state");
    env::var_os("XDG_STATE_HOME").map_or_else(home, PathBuf::from).join("cairn")
}
