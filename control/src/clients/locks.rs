//! `cairnctl locks`: shows the file locks that processes hold or are waiting for. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use std::fmt;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::{AdminRequest, LockReport};
use cairn_proto::protocol::inspection::HIDDEN_SESSION;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange};
use cairn_proto::typed;
use clap::Args;
use serde::Serialize;

use crate::admin::{BUSY_TIMEOUT, path_bytes};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::Target;

/// `cairnctl locks`
#[derive(Args)]
pub(crate) struct LocksArguments {
    #[command(flatten)]
    target: Target,
    /// Show only the locks on this path, given on a mount or from the cluster's root [default: all files]
    #[arg(long, value_name = "PATH")]
    path: Option<ClusterPath>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// The output of the command, which is printed as text or as JSON.
#[derive(Serialize)]
pub(crate) struct Locks {
    held: Vec<Lock>,
    /// The waiting requests, in order of arrival.
    waiting: Vec<Lock>,
    /// Whether the lists are truncated.
    more: bool,
    /// Whether the lists are restricted to one file.
    #[serde(skip)]
    has_path: bool,
}

#[derive(Serialize)]
struct Lock {
    inode: u64,
    session: u64,
    client: String,
    kind: &'static str,
    write: bool,
    start: u64,
    /// The last byte of the range, or `None` if the lock extends to the end of the file, however large the file grows.
    end: Option<u64>,
    /// The process ID on the client's machine.
    pid: u32,
}

impl Locks {
    pub(crate) fn of(report: LockReport, has_path: bool) -> Self {
        let client = |session: SessionId| {
            let known = report.clients.iter().find(|(known, _)| *known == session);
            known.map_or_else(|| "?".to_owned(), |(_, client)| client.clone())
        };
        let lock = |inode: InodeId, session: SessionId, owner: LockOwner, range: LockRange, write, pid| Lock {
            inode: inode.0,
            session: session.0,
            client: client(session),
            kind: kind(owner.kind),
            write,
            start: range.start,
            end: (range.end != LockRange::LAST).then_some(range.end),
            pid,
        };
        let held = report.held.iter().map(|(inode, it)| lock(*inode, it.session, it.owner, it.range, it.write, it.pid));
        let waiting = report.waiting.iter().map(|(by, it)| lock(it.inode, *by, it.owner, it.range, it.write, it.pid));
        Self { held: held.collect(), waiting: waiting.collect(), more: report.more, has_path }
    }
}

fn kind(kind: LockKind) -> &'static str {
    match kind {
        LockKind::Posix => "posix",
        LockKind::Ofd => "ofd",
        LockKind::Flock => "flock",
        LockKind::Unseen => "unseen",
    }
}

impl fmt::Display for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.write { "write" } else { "read" };
        write!(f, "inode {}  {} {what}  bytes {} to ", self.inode, self.kind, self.start)?;
        match self.end {
            Some(end) => write!(f, "{end}")?,
            None => f.write_str("the end")?,
        }
        if self.session == HIDDEN_SESSION.0 {
            return f.write_str("  another client");
        }
        write!(f, "  session {}  {}  process {}", self.session, Printable(&self.client), self.pid)
    }
}

impl fmt::Display for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = output::quantity(self.held.len() as u64, "lock is", "locks are");
        let waiting = output::quantity(self.waiting.len() as u64, "request is", "requests are");
        writeln!(f, "{held} held, {waiting} waiting")?;
        self.held.iter().try_for_each(|lock| writeln!(f, "held     {lock}"))?;
        self.waiting.iter().try_for_each(|lock| writeln!(f, "waiting  {lock}"))?;
        match (self.more, self.has_path) {
            (false, _) => Ok(()),
            (true, false) => writeln!(f, "the list is incomplete: use --path to see the locks of one file"),
            (true, true) => {
                writeln!(f, "the list is incomplete: the file has more locks or requests than can be shown")
            }
        }
    }
}

/// Prints locks.
pub(crate) async fn show(arguments: &LocksArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let path = match &arguments.path {
        Some(path) => Some(path_bytes(&path.resolve(Scope::Administrator(&client), Reading::Entry).await?)),
        None => None,
    };
    let (leader, _) = client.status(BUSY_TIMEOUT).await?;
    let report = client.query_at(leader, "list the locks", &typed!(AdminRequest::Locks { path }), BUSY_TIMEOUT).await?;
    output::show(&Locks::of(report, arguments.path.is_some()), arguments.json);
    Ok(())
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::locks::{HeldLock, LockRequest};

    use super::*;

    #[test]
    fn locks_are_shown_with_who_has_them_and_who_waits() {
        let owner = LockOwner { kind: LockKind::Posix, id: 5 };
        let range = LockRange { start: 10, end: 19 };
        let held = HeldLock { session: SessionId(1), owner, range, write: true, pid: 77 };
        let whole = LockRange::WHOLE;
        let wanted = LockRequest { inode: InodeId(9), owner, range: whole, write: false, pid: 78 };
        let report = LockReport {
            held: vec![(InodeId(9), held)],
            waiting: vec![(SessionId(2), wanted)],
            clients: vec![(SessionId(1), "a:/m".into()), (SessionId(2), "b:/m".into())],
            more: false,
        };
        let locks = Locks::of(report, false);
        let text = "1 lock is held, 1 request is waiting\n\
            held     inode 9  posix write  bytes 10 to 19  session 1  a:/m  process 77\n\
            waiting  inode 9  posix read  bytes 0 to the end  session 2  b:/m  process 78\n";
        assert_eq!(locks.to_string(), text);
        let json = serde_json::to_value(&locks).unwrap();
        assert_eq!((&json["held"][0]["end"], &json["waiting"][0]["end"]), (&19.into(), &serde_json::Value::Null));
    }

    #[test]
    fn a_truncated_list_suggests_a_path_only_if_none_was_given() {
        for has_path in [false, true] {
            let report = LockReport { held: Vec::new(), waiting: Vec::new(), clients: Vec::new(), more: true };
            let text = Locks::of(report, has_path).to_string();
            assert!(text.starts_with("0 locks are held, 0 requests are waiting\nthe list is incomplete"), "{text}");
            assert_eq!(text.contains("--path"), !has_path, "{text}");
        }
    }
}
