//! The audit log, which records operations together with the client and user that performed them. The log is written to
//! separate files of bounded size, and writing it never delays the recorded operations. If a user or certificate
//! exceeds its daily quota, further lines go to `FILE.overflow`, which is rotated separately.

use std::ffi::OsStr;
use std::fmt::{self, Display, Formatter};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};

use jiff::Timestamp;
use jiff::tz::Offset;
use parking_lot::Mutex;

use super::audit_quota::Quotas;
use super::metric_names::AUDIT_LOST;
use crate::durable_file;

/// The size at which a file is rotated. `OLD_FILES` rotated files are kept, of which `FILE.1` is the newest.
const FILE_BYTES: u64 = 64 << 20;
const OLD_FILES: u32 = 8;
/// The maximum number of bytes that may be queued for writing. Further lines are dropped and counted in a metric.
const QUEUE_BYTES: usize = 64 << 20;
/// The queue size, in bytes, beyond which lines are dropped if their user or certificate has exceeded its quota. The
/// rest of the queue remains available to other users and certificates.
const OVERFLOW_QUEUE_BYTES: usize = QUEUE_BYTES / 2;

/// An audited operation.
#[derive(Clone, Debug)]
pub struct AuditedOperation {
    /// The operation as one word, such as "removed".
    pub did: &'static str,
    /// The path that the operation was applied to.
    pub what: Vec<u8>,
    /// The new path of a rename, or the new permissions of a permission change.
    pub to: Option<Vec<u8>>,
    /// The name in the certificate.
    pub certificate: String,
    /// The client's network address.
    pub from: Option<SocketAddr>,
    /// The user ID, as reported by the client.
    pub user: Option<u32>,
    /// False if the server cannot tell whether the change was made.
    pub is_confirmed: bool,
}

impl Display for AuditedOperation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // Rust's quoting keeps a path on one line and within its quotes. Bytes that are not UTF-8 become `\xNN`.
        write!(f, "{} {:?}", self.did, OsStr::from_bytes(&self.what))?;
        if let Some(to) = &self.to {
            write!(f, " to {:?}", OsStr::from_bytes(to))?;
        }
        write!(f, " certificate={}", self.certificate)?;
        if let Some(user) = self.user {
            write!(f, " user={user}")?;
        }
        if let Some(from) = self.from {
            write!(f, " from={from}")?;
        }
        if self.is_confirmed { Ok(()) } else { write!(f, " outcome=unknown") }
    }
}

/// A line that is queued for writing.
struct Line {
    text: String,
    is_overflow: bool,
}

/// An open audit log. A dedicated thread writes the lines, and exits after this value is dropped.
#[derive(Debug)]
pub struct AuditLog {
    /// The queue is bounded by `queued_bytes`.
    queue: Sender<Line>,
    queued_bytes: Arc<AtomicUsize>,
    quotas: Mutex<Quotas>,
}

impl AuditLog {
    /// Opens a log file for appending. A new file is created with mode 0600.
    pub fn open(path: &Path) -> io::Result<Self> {
        let mut writer = Writer { main: Files::open(path.to_owned(), FILE_BYTES)?, overflow: None, fails: false };
        let (log, lines) = Self::without_writer();
        let queued_bytes = log.queued_bytes.clone();
        std::thread::Builder::new().name("audit log".to_owned()).spawn(move || {
            for line in lines {
                writer.write(&line);
                queued_bytes.fetch_sub(line.text.len(), Relaxed);
            }
        })?;
        Ok(log)
    }

    fn without_writer() -> (Self, Receiver<Line>) {
        let (queue, lines) = channel();
        (Self { queue, queued_bytes: Arc::default(), quotas: Mutex::default() }, lines)
    }

    /// Queues a line for an operation, without waiting for the disk.
    pub fn note(&self, audited: &AuditedOperation) {
        self.note_at(Timestamp::now(), audited);
    }

    fn note_at(&self, now: Timestamp, audited: &AuditedOperation) {
        let (date, text) = (Offset::UTC.to_datetime(now).date(), format!("{now:.0} {audited}\n"));
        let is_overflow = !self.quotas.lock().charge(date, &audited.certificate, audited.user, text.len());
        let limit = if is_overflow { OVERFLOW_QUEUE_BYTES } else { QUEUE_BYTES };
        let reserve = |queued: usize| Some(queued + text.len()).filter(|sum| *sum <= limit);
        let has_room = self.queued_bytes.try_update(Relaxed, Relaxed, reserve).is_ok();
        if !has_room || self.queue.send(Line { text, is_overflow }).is_err() {
            metrics::counter!(AUDIT_LOST).increment(1);
        }
    }
}

/// The state of the writing thread.
struct Writer {
    main: Files,
    /// The overflow file, which is opened when the first line for it arrives.
    overflow: Option<Files>,
    fails: bool,
}

impl Writer {
    fn write(&mut self, line: &Line) {
        let written = self.files(line.is_overflow).and_then(|files| files.write(&line.text));
        if let Err(error) = &written {
            metrics::counter!(AUDIT_LOST).increment(1);
            if !self.fails {
                tracing::error!(%error, "the audit log cannot be written: lines are lost until writing succeeds again");
            }
        }
        self.fails = written.is_err();
    }

    fn files(&mut self, is_overflow: bool) -> io::Result<&mut Files> {
        Ok(match &mut self.overflow {
            _ if !is_overflow => &mut self.main,
            Some(files) => files,
            none => none.insert(Files::open(self.main.with_suffix("overflow"), self.main.most_bytes)?),
        })
    }
}

/// A log file and its rotated predecessors.
struct Files {
    path: PathBuf,
    file: File,
    bytes: u64,
    most_bytes: u64,
}

impl Files {
    fn open(path: PathBuf, most_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path, file, bytes, most_bytes })
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        if self.bytes + line.len() as u64 > self.most_bytes {
            for number in (1..OLD_FILES).rev() {
                // Errors are ignored because some of the rotated files may not exist yet.
                let _ = durable_file::rename(&self.with_suffix(number), &self.with_suffix(number + 1));
            }
            durable_file::rename(&self.path, &self.with_suffix(1)).map_err(io::Error::other)?;
            *self = Self::open(self.path.clone(), self.most_bytes)?;
        }
        self.file.write_all(line.as_bytes())?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    fn with_suffix(&self, suffix: impl Display) -> PathBuf {
        let mut name = self.path.as_os_str().to_owned();
        name.push(format!(".{suffix}"));
        name.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deed_is_one_line_whatever_the_names_are() {
        let audited = AuditedOperation {
            did: "renamed",
            what: b"/a \"b\"\nremoved \"/c\"".to_vec(),
            to: Some(b"/\xe4\\xe4\xc3\xa4'".to_vec()),
            certificate: "laptop".into(),
            from: None,
            user: Some(1000),
            is_confirmed: true,
        };
        let text = r#"renamed "/a \"b\"\nremoved \"/c\"" to "/\xE4\\xe4ä'" certificate=laptop user=1000"#;
        assert_eq!(audited.to_string(), text);
    }

    #[test]
    fn a_flood_displaces_no_other_lines_from_the_queue_or_the_files() {
        const LINE_BYTES: usize = 1 << 20;
        let (log, lines) = AuditLog::without_writer();
        let note = |certificate: &str, count: usize| {
            // A long certificate name is a cheap way to produce a long line.
            let certificate = certificate.repeat(LINE_BYTES - "1970-01-01T00:00:00Z removed \"\" certificate=\n".len());
            let audited = AuditedOperation {
                did: "removed",
                what: vec![],
                to: None,
                certificate,
                from: None,
                user: None,
                is_confirmed: true,
            };
            (0..count).for_each(|_| log.note_at(Timestamp::UNIX_EPOCH, &audited));
            lines.try_iter().collect::<Vec<Line>>()
        };
        let quota = super::super::audit_quota::USER_BYTES / LINE_BYTES;
        let flood = note("a", QUEUE_BYTES / LINE_BYTES);
        assert_eq!(flood.len(), OVERFLOW_QUEUE_BYTES / LINE_BYTES);
        assert_eq!(flood.iter().position(|line| line.is_overflow), Some(quota));
        assert_eq!([note("b", quota).len(), note("c", quota).len(), note("d", 1).len()], [quota, quota, 0]);

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let mut writer = Writer { main: Files::open(path.clone(), 10).unwrap(), overflow: None, fails: false };
        writer.write(&Line { text: "history\n".to_owned(), is_overflow: false });
        (0..2 * OLD_FILES).for_each(|_| writer.write(&Line { text: "flooding\n".to_owned(), is_overflow: true }));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "history\n");
        assert_eq!(std::fs::read_to_string(directory.path().join("audit.log.overflow.8")).unwrap(), "flooding\n");
    }

    #[test]
    fn files_are_put_aside_and_the_oldest_goes() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = Files::open(directory.path().join("audit.log"), 100).unwrap();
        (0..40).for_each(|number| files.write(&format!("line {number:044}\n")).unwrap());
        let names = std::fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(names, 1 + OLD_FILES as usize);
        let newest = std::fs::read_to_string(directory.path().join("audit.log")).unwrap();
        assert!(newest.ends_with("39\n") && newest.lines().count() == 2, "{newest}");
        assert!(std::fs::read_to_string(directory.path().join("audit.log.1")).unwrap().ends_with("37\n"));
    }
}
