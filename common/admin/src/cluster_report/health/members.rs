//! Health checks of certificates and clients.

use std::time::{SystemTime, UNIX_EPOCH};

use cairn_proto::limits::SESSION_TIMEOUT;
use cairn_proto::printable::Printable;

use super::finding::{Finding, Severity};
use crate::cluster_report::report::{Report, SessionReport};
use crate::cluster_report::text::{duration, some_of};

const DAY_S: i64 = 24 * 3600;
/// A certificate that expires within this many days makes the cluster degraded.
const SOON_DAYS: i64 = 60;
/// Servers warn at most this many days before a certificate expires. If a server warns about a certificate that expires
/// later than that, the certificate must be one that is not valid yet.
const WARNING_DAYS: i64 = 180;
/// A client is reported as unresponsive after this many milliseconds without contact. A working client renews its
/// session four times per second. After this long without a renewal, the client's shared leases have expired.
const UNRESPONSIVE_MS: u64 = 5000;

/// Reports certificates that expire soon or are not valid. Also adds a notice if the cluster admits keys that it has
/// not recorded.
pub(super) fn add_certificates(report: &Report, findings: &mut Vec<Finding>) {
    if report.access.as_ref().is_some_and(|access| access.admits_first_use) {
        let text = "certificates that were obtained with a token are still admitted without a record.";
        let action = "when `cairnctl certificate list` shows every machine, run `cairnctl certificate require-records`";
        findings.push(Finding::new("key-records-optional", Severity::Notice, Vec::new(), text, action));
    }
    // A system time before 1970 is wrong. Such a time is treated as zero, which puts every expiry far in the future.
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs() as i64);
    for certificate in report.certificates.iter().flatten() {
        let Some(warning) = &certificate.warning else { continue };
        let left_days = (certificate.until_s - now_s).div_euclid(DAY_S);
        let is_refused = !(0..=WARNING_DAYS).contains(&left_days);
        let is_server = !matches!(certificate.role, "mount" | "admin");
        let (id, severity) = match left_days {
            _ if is_refused && is_server => ("certificate-refused", Severity::Affected),
            _ if is_refused => ("certificate-refused", Severity::Degraded),
            ..=SOON_DAYS => ("certificate-ends", Severity::Degraded),
            _ => ("certificate-ends", Severity::Notice),
        };
        // The warning has the form "problem: action".
        let (text, action) = warning.split_once(": ").unwrap_or((warning, "docs/operations/certificates.md"));
        findings.push(Finding::new(id, severity, vec![certificate.name.clone()], format!("{text}."), action));
    }
}

/// Returns whether a session belongs to `cairnctl`, has no open files, and is not receiving a snapshot.
fn is_idle_command(session: &SessionReport) -> bool {
    let label = session.client.split_once(':').and_then(|(_, label)| label.strip_prefix("cairnctl-"));
    session.open_files == 0 && label.is_some_and(|label| !label.starts_with("receive-"))
}

/// Reports clients that are unresponsive, that keep others waiting, or whose process has died.
pub(super) fn add_mounts(report: &Report, findings: &mut Vec<Finding>) {
    let is_silent = |silent_ms: Option<u64>| silent_ms.is_some_and(|silent| silent > UNRESPONSIVE_MS);
    let silent = report.sessions.iter().filter(|session| is_silent(session.silent_ms));
    let severity = if silent.clone().all(is_idle_command) { Severity::Notice } else { Severity::Degraded };
    let silent: Vec<String> = silent.map(|session| Printable(&session.client).to_string()).collect();
    if !silent.is_empty() {
        let text = format!("the leader has lost contact with the client {}.", some_of(&silent));
        let longest_ms = report.sessions.iter().filter_map(|session| session.silent_ms).max().unwrap_or(0);
        let left = duration(SESSION_TIMEOUT.as_secs().saturating_sub(longest_ms / 1000));
        let action = format!(
            "check that machine and its network. With the default timeout, the session expires in {left} or later; \
             `cairnctl session evict --session N` ends it now, but the client then loses its buffered changes"
        );
        findings.push(Finding::new("mount-silent", severity, silent, text, action));
    }
    let is_blocking = |session: &&SessionReport| session.blocking_ms.is_some() && !is_silent(session.silent_ms);
    let blocking = report.sessions.iter().filter(is_blocking);
    if let Some(longest) = blocking.clone().max_by_key(|session| session.blocking_ms) {
        let clients = Vec::from_iter(blocking.map(|session| Printable(&session.client).to_string()));
        let time = duration(longest.blocking_ms.unwrap_or(0) / 1000);
        let text = format!(
            "the client {} responds, but has kept other clients waiting for a lease for {time}.",
            some_of(&clients)
        );
        let action = format!(
            "the client's log says why it cannot store its changes. If that cannot be repaired, {} ends the wait, but \
             the client then loses its buffered changes and its locks",
            report.command(&format!("session evict --session {}", longest.session))
        );
        findings.push(Finding::new("mount-blocking", Severity::Affected, clients, text, action));
    }
    let dead = report.mounts.iter().flatten().filter(|mount| mount.state == "dead");
    for mount in dead {
        let path = mount.path.display();
        let text = format!("the client process of the mount at {path} has exited: operations on the mount fail.");
        let action = format!("run `umount -l {path}`, then `cairnctl dev up`");
        findings.push(Finding::new("mount-dead", Severity::Affected, vec![mount.name.clone()], text, action));
    }
}
