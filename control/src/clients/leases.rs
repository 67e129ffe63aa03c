//! `cairnctl leases` and `cairnctl session …`: shows which clients hold which leases, and evicts clients. The JSON
//! field names are a stable interface: fields may be added, but are never renamed.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::net::SocketAddr;

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::printable::{Printable, escape_invalid};
use cairn_proto::protocol::access::{GrantStatus, SessionOrigin};
use cairn_proto::protocol::admin::{AdminRequest, InodeLeaseStatus, LeaseReport, LeasesOf, SessionLeaseStatus};
use cairn_proto::protocol::client_condition::Rates;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::admin::{AdminClient, BUSY_TIMEOUT, path_bytes};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};

/// `cairnctl leases`
#[derive(Args)]
pub(crate) struct LeasesArguments {
    #[command(flatten)]
    target: Target,
    /// Show the sessions that hold a lease on this path, given on a mount or from the cluster's root [default: a
    /// summary of all leases]
    #[arg(long, value_name = "PATH", conflicts_with = "session")]
    path: Option<ClusterPath>,
    /// Show the leases that this session holds [default: a summary of all sessions]
    #[arg(long, value_name = "N")]
    session: Option<u64>,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// `cairnctl session …`
#[derive(Subcommand)]
pub(crate) enum SessionCommand {
    /// List the client sessions and their leases.
    #[command(after_help = examples(&[("Find a client that has stopped responding", "cairnctl session list")]))]
    List(Listing),
    /// Forcibly end a client's session.
    ///
    /// The client loses its locks and any writes that it has not yet stored in the cluster. The client is notified at
    /// its next keep-alive, and then opens a new session. If the client is unresponsive, the command may wait until the
    /// client's exclusive leases expire.
    #[command(after_help = examples(&[("Evict the client with session 12", "cairnctl session evict --session 12")]))]
    Evict {
        #[command(flatten)]
        target: Target,
        /// The session ID, as shown by `cairnctl session list`.
        #[arg(long, value_name = "N")]
        session: u64,
    },
}

/// The output of `cairnctl leases`, which is printed as text or as JSON.
#[derive(Serialize)]
struct Leases {
    /// The number of shared leases across all sessions.
    leases: u64,
    /// The number of inodes that cannot get new leases because a mutation is in progress.
    pinned: u64,
    /// The number of recalls that clients have not yet acknowledged.
    recalls: u64,
    /// The requested sessions.
    sessions: Vec<SessionLeases>,
    /// The leases on the inode that `--path` selects.
    #[serde(skip_serializing_if = "Option::is_none")]
    inode: Option<InodeLeaseStatus>,
    /// Inodes on which the session has a shared lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    shared: Option<Vec<InodeId>>,
    /// Files that the session holds exclusively.
    #[serde(skip_serializing_if = "Option::is_none")]
    exclusive: Option<Vec<InodeId>>,
}

#[derive(Serialize)]
struct SessionLeases {
    #[serde(flatten)]
    status: SessionLeaseStatus,
    /// The name in the certificate that opened the session, or null if it was not recorded.
    certificate: Option<String>,
    /// The client's most recent address.
    address: Option<SocketAddr>,
    /// When the session was opened, in seconds since 1970.
    opened_s: Option<i64>,
    /// The directory that the client sees as its root.
    folder: Option<String>,
    /// The rate limits of the mount for one second, in which 0 means no limit, or null if it has reported none.
    rate_limits: Option<Rates>,
}

impl Leases {
    fn of(report: LeaseReport, one_session: bool) -> Self {
        let held = |exclusive: bool| {
            let of_kind = report.held.iter().filter(|lease| lease.exclusive == exclusive);
            one_session.then(|| of_kind.map(|lease| lease.inode).collect())
        };
        let (shared, exclusive) = (held(false), held(true));
        let LeaseReport { leases, pinned, recalls, sessions, inode, .. } = report;
        let sessions = sessions.into_iter().map(SessionLeases::of).collect();
        Self { leases, pinned, recalls, sessions, inode, shared, exclusive }
    }
}

impl SessionLeases {
    fn of(status: SessionLeaseStatus) -> Self {
        Self { status, certificate: None, address: None, opened_s: None, folder: None, rate_limits: None }
    }

    /// Adds the session's certificate, address, start time and root directory. A certificate without a grant has access
    /// to the whole file system.
    fn add_origin(&mut self, origin: &SessionOrigin, grants: &[GrantStatus]) {
        let granted =
            origin.certificate.as_ref().and_then(|name| grants.iter().find(|grant| grant.certificate == *name));
        let path = granted.and_then(|grant| grant.path.as_deref()).filter(|path| !path.is_empty()).unwrap_or(b"/");
        self.folder = Some(escape_invalid(path));
        self.certificate = origin.certificate.clone();
        self.address = origin.address;
        self.opened_s = Some(origin.opened.seconds);
    }
}

impl fmt::Display for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(inode) = &self.inode {
            write!(f, "inode {}: ", inode.inode)?;
            match (inode.exclusive, inode.shared.is_empty()) {
                (Some(session), _) => write!(f, "session {session} holds an exclusive lease")?,
                (None, true) => write!(f, "no session holds a lease")?,
                (None, false) => write!(f, "shared by sessions {}", list(&inode.shared))?,
            }
            let more = [
                (inode.pinned, ", pinned by a mutation in progress"),
                (inode.contended, ", contended: leases are temporarily not issued"),
            ];
            more.into_iter().filter(|(is, _)| *is).try_for_each(|(_, text)| f.write_str(text))?;
            return Ok(());
        }
        let (leases, pinned) = (counted(self.leases, "shared lease"), counted(self.pinned, "inode"));
        writeln!(f, "{leases}, {pinned} pinned, {} unanswered", counted(self.recalls, "recall"))?;
        for session in &self.sessions {
            writeln!(f, "{session}")?;
        }
        for (what, inodes) in [("exclusive", &self.exclusive), ("shared", &self.shared)] {
            if let Some(inodes) = inodes {
                writeln!(f, "{what}: {}", list(inodes))?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for SessionLeases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SessionLeaseStatus { session, client, open_files, shared, exclusive, recalls, .. } = &self.status;
        let silent = self.status.silent_ms.map_or("?".to_owned(), |silent| format!("{:.1}s", silent as f64 / 1000.0));
        let mut line = format!("session {:<4} {}  silent {silent}", session.0, Printable(client));
        write!(line, "  {open_files} open  {shared} shared  {exclusive} exclusive")?;
        match (self.status.checked_in, self.status.valid_ms) {
            (false, _) => line.push_str("  not checked in"),
            // The silence of an idle client begins only when its next request is due.
            (true, 0) if (self.status.silent_ms, open_files + recalls) == (Some(0), 0) => line.push_str("  idle"),
            (true, 0) => line.push_str("  leases expired"),
            (true, valid) => write!(line, "  valid {valid} ms")?,
        }
        if *recalls > 0 {
            write!(line, "  {} unanswered", counted(*recalls, "recall"))?;
        }
        if let Some(certificate) = &self.certificate {
            write!(line, "  certificate {certificate}")?;
        }
        if let Some(folder) = self.folder.as_ref().filter(|folder| *folder != "/") {
            write!(line, "  folder {}", Printable(folder))?;
        }
        if let Some(Rates { read_bytes, write_bytes, operations }) = self.rate_limits {
            let limits = [
                (read_bytes, "read", bytes(read_bytes)),
                (write_bytes, "write", bytes(write_bytes)),
                (operations, "op", operations.to_string()),
            ];
            for (_, kind, rate) in limits.into_iter().filter(|(limit, ..)| *limit > 0) {
                write!(line, "  {kind} limit {rate}/s")?;
            }
        }
        if let Some(address) = self.address {
            write!(line, "  from {address}")?;
        }
        if let Some(seconds) = self.opened_s {
            write!(line, "  since {}", Timestamp { seconds, nanos: 0 })?;
        }
        f.write_str(&line)
    }
}

/// Formats a list of numbers, or returns a dash if the list is empty.
fn list(numbers: &[impl ToString]) -> String {
    if numbers.is_empty() {
        return "-".to_owned();
    }
    numbers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// Returns the leases that the leader has on record.
async fn fetch(client: &AdminClient, of: LeasesOf) -> Result<LeaseReport, ControlError> {
    let (leader, _) = client.status(BUSY_TIMEOUT).await?;
    client.query_at(leader, "list the leases", &typed!(AdminRequest::Leases(of)), BUSY_TIMEOUT).await
}

/// Prints leases.
pub(crate) async fn show(arguments: &LeasesArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    let of = match (&arguments.path, arguments.session) {
        (Some(path), _) => {
            LeasesOf::Path(path_bytes(&path.resolve(Scope::Administrator(&client), Reading::Entry).await?))
        }
        (None, Some(session)) => LeasesOf::Session(SessionId(session)),
        (None, None) => LeasesOf::Cluster,
    };
    let report = fetch(&client, of).await?;
    let leases = Leases::of(report, arguments.session.is_some());
    output::show(&leases, arguments.json);
    Ok(())
}

/// Runs a `session` command.
pub(crate) async fn run(command: &SessionCommand) -> Result<(), ControlError> {
    match command {
        SessionCommand::List(Listing { target, json }) => {
            let client = target.client()?;
            let (origins, grants) = (typed!(AdminRequest::Sessions), typed!(AdminRequest::Grants));
            let conditions = typed!(AdminRequest::ClientConditions);
            let (report, origins, grants, conditions) = tokio::join!(
                fetch(&client, LeasesOf::Cluster),
                client.request("list the sessions", &origins),
                client.request("list grants", &grants),
                client.request("list the rate limits", &conditions)
            );
            let mut sessions = Leases::of(report?, false).sessions;
            let (origins, grants) = (origins?, grants?);
            for session in &mut sessions {
                if let Some(origin) = origins.iter().find(|origin| origin.session == session.status.session) {
                    session.add_origin(origin, &grants);
                }
            }
            let limits = conditions?.into_iter().map(|(session, condition)| (session, condition.limits));
            let limits = BTreeMap::from_iter(limits.filter(|(_, limits)| *limits != Rates::default()));
            sessions.iter_mut().for_each(|session| session.rate_limits = limits.get(&session.status.session).copied());
            output::write_list(&sessions, *json, ToString::to_string);
            Ok(())
        }
        SessionCommand::Evict { target, session } => {
            let request = typed!(AdminRequest::EvictSession { session: SessionId(*session) });
            target.client()?.request("evict the session", &request).await?;
            output::line(format!("evicted session {session}"));
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::admin::HeldLease;

    use super::*;

    fn session() -> SessionLeaseStatus {
        SessionLeaseStatus {
            session: SessionId(7),
            client: "host:/mnt".into(),
            silent_ms: Some(120),
            open_files: 2,
            checked_in: true,
            valid_ms: 900,
            shared: 2,
            exclusive: 1,
            recalls: 1,
        }
    }

    #[test]
    fn a_session_is_shown_with_all_that_it_holds() {
        let held = [(5, false), (6, true), (9, false)];
        let held = held.map(|(inode, exclusive)| HeldLease { inode: InodeId(inode), exclusive }).to_vec();
        let report = LeaseReport { leases: 2, pinned: 0, recalls: 1, sessions: vec![session()], inode: None, held };
        let leases = Leases::of(report, true);
        let text = "2 shared leases, 0 inodes pinned, 1 recall unanswered\n\
            session 7    host:/mnt  silent 0.1s  2 open  2 shared  1 exclusive  valid 900 ms  1 recall unanswered\n\
            exclusive: 6\nshared: 5 9\n";
        assert_eq!(leases.to_string(), text);
        let json = serde_json::to_value(&leases).unwrap();
        let session = serde_json::json!({
            "session": 7, "client": "host:/mnt", "silent_ms": 120, "open_files": 2, "checked_in": true, "valid_ms": 900,
            "shared": 2, "exclusive": 1, "recalls": 1,
            "certificate": null, "address": null, "opened_s": null, "folder": null, "rate_limits": null,
        });
        assert_eq!((&json["exclusive"], &json["sessions"][0]), (&serde_json::json!([6]), &session));
    }

    #[test]
    fn a_session_without_valid_leases_is_idle_until_its_request_is_overdue() {
        for (silent_ms, end) in [(0, "  idle\n"), (1, "  leases expired\n")] {
            let status =
                SessionLeaseStatus { silent_ms: Some(silent_ms), valid_ms: 0, open_files: 0, recalls: 0, ..session() };
            let text = Leases::of(LeaseReport { sessions: vec![status], ..LeaseReport::default() }, false).to_string();
            assert!(text.ends_with(end), "{text}");
        }
    }

    #[test]
    fn a_path_is_shown_with_its_holders() {
        let inode = InodeLeaseStatus {
            inode: InodeId(5),
            shared: vec![SessionId(1), SessionId(2)],
            exclusive: None,
            pinned: false,
            contended: true,
        };
        let report = LeaseReport { inode: Some(inode), ..LeaseReport::default() };
        let text = "inode 5: shared by sessions 1 2, contended: leases are temporarily not issued";
        let leases = Leases::of(report, false);
        assert_eq!(leases.to_string(), text);
        let json = serde_json::json!({
            "inode": 5, "shared": [1, 2], "exclusive": null, "pinned": false, "contended": true,
        });
        assert_eq!(serde_json::to_value(&leases).unwrap()["inode"], json);
    }
}
