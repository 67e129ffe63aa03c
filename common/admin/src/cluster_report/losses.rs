//! Reports the changes that clients could not store, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added but never renamed.

use std::fmt;

use cairn_proto::clock::Timestamp;
use cairn_proto::printable::{Printable, escape_invalid};
use cairn_proto::protocol::losses::{RecordedLoss, SharedMapping};
use serde::Serialize;

use crate::cluster_report::text::{bytes, counted};

/// The maximum number of reports in the text. The JSON has all of them.
const MAX_SHOWN: usize = 5;

/// One report of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LossView {
    /// The time of the report, in seconds since 1970.
    pub time_s: i64,
    /// The session that sent the report.
    pub session: u64,
    /// The name in the client's certificate.
    pub certificate: String,
    /// The client's host and mount point, or null if its session had already ended.
    pub client: Option<String>,
    /// The reason why the changes could not be stored.
    pub reason: String,
    /// The location of the saved changes on the client's machine, or null if they were not saved.
    pub recovery: Option<String>,
    /// The number of lost changes.
    pub count: u64,
    /// The amount of lost data.
    pub lost_bytes: u64,
    /// The first of the lost changes.
    pub paths: Vec<LostPath>,
}

/// One lost change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LostPath {
    /// The path from the root of the file system.
    pub path: String,
    /// "data", "attributes", "operation" or "locks".
    pub lost: &'static str,
}

impl LossView {
    /// Converts the leader's record.
    pub fn of(loss: &RecordedLoss) -> Self {
        let RecordedLoss { time, session, certificate, client, reason, recovery, count, lost_bytes, named } =
            loss.clone();
        let paths = named.iter().map(|(kind, path)| LostPath { path: escape_invalid(path), lost: kind.as_str() });
        let (time_s, session, paths) = (time.seconds, session.0, paths.collect());
        Self { time_s, session, certificate, client, reason, recovery, count, lost_bytes, paths }
    }

    /// Returns the best known name of the client.
    pub(super) fn sender(&self) -> &str {
        self.client.as_ref().unwrap_or(&self.certificate)
    }

    /// Returns whether two reports concern the same files for the same reason, as those of the pages of one mapping do.
    fn is_like(&self, other: &Self) -> bool {
        let names_all = |loss: &Self| loss.count == loss.paths.len() as u64;
        (self.session, &self.reason, &self.paths) == (other.session, &other.reason, &other.paths)
            && self.recovery.is_some() == other.recovery.is_some()
            && names_all(self)
            && names_all(other)
    }
}

/// A file that a client writes through a shared mapping, in turn with another client's changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MappingView {
    /// The time of the report, in seconds since 1970.
    pub time_s: i64,
    /// The client's host and mount point.
    pub client: String,
    /// The path from the root of the file system.
    pub path: String,
}

impl MappingView {
    /// Converts the leader's record.
    pub fn of(SharedMapping { time, client, path }: &SharedMapping) -> Self {
        Self { time_s: time.seconds, client: client.clone(), path: escape_invalid(path) }
    }
}

/// Writes the newest reports, or nothing if there are none. Reports that are alike take only one place.
pub(super) fn write(f: &mut dyn fmt::Write, losses: &[LossView]) -> fmt::Result {
    if !losses.is_empty() {
        writeln!(f, "losses")?;
    }
    let mut groups: Vec<(&LossView, u64)> = Vec::new();
    for loss in losses {
        match groups.iter_mut().find(|(newest, _)| newest.is_like(loss)) {
            Some((_, alike)) => *alike += 1,
            None => groups.push((loss, 0)),
        }
    }
    for &(loss, alike) in groups.iter().take(MAX_SHOWN) {
        let (time, sender) = (Timestamp { seconds: loss.time_s, nanos: 0 }, Printable(loss.sender()));
        let (changes, size) = (counted(loss.count, "change"), bytes(loss.lost_bytes));
        writeln!(f, "  {time}  {sender} lost {changes} ({size}): {}", Printable(&loss.reason))?;
        for LostPath { path, lost } in &loss.paths {
            writeln!(f, "    {lost:10}  {}", Printable(path))?;
        }
        match loss.count.saturating_sub(loss.paths.len() as u64) {
            0 => {}
            more => writeln!(f, "    and {more} more")?,
        }
        match &loss.recovery {
            Some(recovery) => writeln!(f, "    saved on the client's machine in {}", Printable(recovery))?,
            None => writeln!(f, "    not saved")?,
        }
        if alike > 0 {
            writeln!(f, "    and {} of this kind, which --json shows", counted(alike, "earlier report"))?;
        }
    }
    match groups.iter().skip(MAX_SHOWN).map(|(_, alike)| 1 + alike).sum::<u64>() {
        0 => Ok(()),
        more => writeln!(f, "  and {}, which --json shows", counted(more, "earlier report")),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use cairn_proto::ids::SessionId;
    use cairn_proto::protocol::losses::LossKind;

    use super::*;

    pub(in crate::cluster_report) fn loss(text: &str) -> LossView {
        LossView::of(&RecordedLoss {
            time: Timestamp { seconds: 60, nanos: 0 },
            session: SessionId(7),
            certificate: "mount1".to_owned(),
            client: Some(format!("host:/{text}")),
            reason: format!("{text} failed"),
            recovery: Some(format!("/recovery/{text}")),
            count: 3,
            lost_bytes: 2048,
            named: vec![(LossKind::Data, format!("/{text}").into_bytes())],
        })
    }

    fn shown(losses: &[LossView]) -> String {
        let mut text = String::new();
        write(&mut text, losses).unwrap();
        text
    }

    #[test]
    fn a_loss_is_shown_with_its_client_time_paths_and_recovery_location() {
        assert_eq!(shown(&[]), "");
        let expected = "losses\n  1970-01-01 00:01:00 UTC  host:/a lost 3 changes (2.0 KiB): a failed\n    \
                        data        /a\n    and 2 more\n    saved on the client's machine in /recovery/a\n";
        assert_eq!(shown(&[loss("a")]), expected);
        let expected = serde_json::json!({
            "time_s": 60, "session": 7, "certificate": "mount1", "client": "host:/a", "reason": "a failed",
            "recovery": "/recovery/a", "count": 3, "lost_bytes": 2048, "paths": [{ "path": "/a", "lost": "data" }],
        });
        assert_eq!(serde_json::to_value(loss("a")).unwrap(), expected);
    }

    #[test]
    fn reports_that_are_alike_hide_no_other_loss() {
        let page = LossView { count: 1, ..loss("a") };
        let mut losses = vec![page.clone(); 49];
        losses.extend([loss("b"), LossView { recovery: None, ..page }]);
        let text = shown(&losses);
        assert!(text.contains("/recovery/a\n    and 48 earlier reports of this kind,"), "{text}");
        assert!(text.contains("b failed") && text.ends_with("not saved\n"), "{text}");
    }

    #[test]
    fn the_text_is_bounded_and_names_stay_text() {
        assert!(!shown(&vec![loss("a"); MAX_SHOWN]).contains("earlier"));
        let more = shown(&vec![loss("a"); MAX_SHOWN + 1]);
        assert!(more.matches("a failed").count() == MAX_SHOWN && more.contains("and 1 earlier report,"), "{more}");
        let forged = shown(&[loss("a\nOK\u{1b}[2J")]);
        assert!(forged.lines().count() == 5 && !forged.contains('\u{1b}'), "{forged}");
    }
}
