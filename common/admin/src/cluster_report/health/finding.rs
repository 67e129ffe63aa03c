//! The results of a health check, as text and as JSON. The identifiers and JSON field names are a stable interface
//! (`docs/operations/status.md`): they may be added but never renamed.

use std::fmt;
use std::process::ExitCode;

use serde::Serialize;

use crate::cluster_report::text::some_of;
use cairn_proto::printable::Printable;

/// The exit code of a health check if the cluster works but is degraded.
const DEGRADED: u8 = 3;
/// The exit code of a health check if applications are affected or data is at risk.
const AFFECTED: u8 = 4;

/// The urgency of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The finding is only informational.
    Notice,
    /// The cluster works, but redundancy, free space or a member is missing, or a certificate expires soon.
    Degraded,
    /// Applications block or fail, or the next failure would lose data.
    Affected,
}

/// One problem that the health check detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// A stable identifier for the kind of problem.
    pub id: &'static str,
    /// The urgency of the problem.
    pub severity: Severity,
    /// The names of the affected servers, clients, certificates or directories. Empty if the problem concerns the whole
    /// cluster.
    pub subjects: Vec<String>,
    /// What is wrong, as a sentence.
    pub text: String,
    /// The action that the administrator should take.
    pub action: String,
}

/// The overall health of a cluster, with all detected problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// "ok", "degraded" or "affected".
    pub state: &'static str,
    /// The problems, ordered from most to least urgent.
    pub findings: Vec<Finding>,
}

impl Finding {
    pub fn new(
        id: &'static str,
        severity: Severity,
        subjects: Vec<String>,
        text: impl Into<String>,
        action: impl Into<String>,
    ) -> Self {
        Self { id, severity, subjects, text: text.into(), action: action.into() }
    }
}

impl Health {
    /// Sorts the findings by severity and derives the overall state. Findings of equal severity keep their order.
    pub fn of(mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        let state = match findings.first().map(|worst| worst.severity) {
            None | Some(Severity::Notice) => "ok",
            Some(Severity::Degraded) => "degraded",
            Some(Severity::Affected) => "affected",
        };
        Self { state, findings }
    }

    /// Returns the exit code that describes the cluster's health. The command has two further exit codes: 1 if the
    /// command itself failed, and 2 for a usage error.
    pub fn exit_code(&self) -> ExitCode {
        match self.findings.first().map(|worst| worst.severity) {
            None | Some(Severity::Notice) => ExitCode::SUCCESS,
            Some(Severity::Degraded) => ExitCode::from(DEGRADED),
            Some(Severity::Affected) => ExitCode::from(AFFECTED),
        }
    }

    /// Returns whether there is a finding with this identifier.
    pub fn has(&self, id: &str) -> bool {
        self.findings.iter().any(|finding| finding.id == id)
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            "ok" => writeln!(f, "OK        all servers and disks work, and all data is fully replicated")?,
            "degraded" => writeln!(f, "DEGRADED  the cluster works, but needs attention")?,
            _ => writeln!(f, "AFFECTED  applications block or fail, or data is at risk")?,
        }
        for (index, finding) in self.findings.iter().enumerate() {
            let word = match finding.severity {
                Severity::Notice => "note: ",
                Severity::Degraded | Severity::Affected => "",
            };
            writeln!(f, "{:3}. {word}{}", index + 1, Printable(&finding.text))?;
            writeln!(f, "     → {}", Printable(&finding.action))?;
        }
        Ok(())
    }
}

/// Returns the start of a sentence about servers, such as "the chunk server chunk2 is".
pub(super) fn they_are(kind: &str, names: &[String]) -> String {
    match names {
        [name] => format!("the {kind} {name} is"),
        _ => format!("the {kind}s {} are", some_of(names)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(id: &'static str, severity: Severity) -> Finding {
        Finding::new(id, severity, Vec::new(), format!("{id} is wrong."), format!("mend {id}"))
    }

    #[test]
    fn the_most_urgent_comes_first_and_decides() {
        let cases = [
            (vec![], "ok", ExitCode::SUCCESS),
            (vec![Severity::Notice], "ok", ExitCode::SUCCESS),
            (vec![Severity::Notice, Severity::Degraded], "degraded", ExitCode::from(3)),
            (vec![Severity::Degraded, Severity::Affected, Severity::Notice], "affected", ExitCode::from(4)),
        ];
        for (severities, state, code) in cases {
            let health = Health::of(severities.iter().map(|severity| finding("x", *severity)).collect());
            assert_eq!((health.state, health.exit_code()), (state, code), "{severities:?}");
        }
        let two =
            [finding("a", Severity::Degraded), finding("b", Severity::Affected), finding("c", Severity::Degraded)];
        let health = Health::of(two.to_vec());
        assert_eq!(health.findings.iter().map(|found| found.id).collect::<Vec<_>>(), ["b", "a", "c"]);
        let text = health.to_string();
        assert!(text.starts_with("AFFECTED") && text.contains("\n  1. b is wrong.\n     → mend b\n  2. a"), "{text}");
        assert!(health.has("c") && !health.has("d"));
    }

    #[test]
    fn long_lists_are_cut() {
        let names: Vec<String> = (1..=7).map(|number| format!("chunk{number}")).collect();
        assert_eq!(some_of(&names[..2]), "chunk1, chunk2");
        assert_eq!(they_are("chunk server", &names[..1]), "the chunk server chunk1 is");
        assert_eq!(they_are("chunk server", &names[..2]), "the chunk servers chunk1, chunk2 are");
        assert_eq!(some_of(&names), "chunk1, chunk2, chunk3, chunk4, chunk5 and 2 more");
    }
}
