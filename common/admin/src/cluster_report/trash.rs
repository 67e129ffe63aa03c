//! Reports the trash, as text and as JSON. The JSON field names are a stable interface: fields may be added but never
//! renamed.

use std::fmt;

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::trash::{TrashPressure, TrashSummary};
use cairn_proto::protocol::trash_risk::{ShortDisk, TrashRisk, TrashSource};
use serde::Serialize;

use crate::cluster_report::text::{bytes, counted, quantity};

/// What the trash holds. Points in time are seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TrashView {
    /// The retention time, which is 0 while the trash is off.
    keep_s: u64,
    /// Whether mounts show `.cairn-trash`, or null if the leader has not said.
    browse: Option<bool>,
    /// The number of removed names.
    entries: u64,
    /// The data of the removed files, before replication.
    bytes: u64,
    /// The time of the oldest removal.
    oldest_s: Option<i64>,
    /// When entries last expired early, if that was within the retention time.
    early_expiry_s: Option<i64>,
    /// The reason for that, which is "space" or "entries".
    early_expiry_reason: Option<&'static str>,
}

impl TrashView {
    /// Adds whether mounts show `.cairn-trash`.
    pub fn browsable(self, browse: Option<bool>) -> Self {
        Self { browse, ..self }
    }

    /// Converts the leader's summary.
    pub fn of(summary: &TrashSummary) -> Self {
        let TrashSummary { period, entries, bytes, oldest, early_expiry, .. } = *summary;
        let start_s = period.now.seconds.saturating_sub_unsigned(period.keep_s);
        let early_expiry = early_expiry.filter(|(time, _)| time.seconds > start_s);
        Self {
            keep_s: period.keep_s,
            browse: None,
            entries,
            bytes,
            oldest_s: oldest.map(|time| time.seconds),
            early_expiry_s: early_expiry.map(|(time, _)| time.seconds),
            early_expiry_reason: early_expiry.map(|(_, pressure)| match pressure {
                TrashPressure::Entries => "entries",
                TrashPressure::Space => "space",
            }),
        }
    }
}

/// What makes entries expire early, now or soon. [`TrashRisk`] explains the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RiskView {
    pub(super) disks: Vec<ShortDisk>,
    pub(super) most_blocks: Option<SourceView>,
    pub(super) entry_limit: Option<u64>,
    pub(super) most_entries: Option<SourceView>,
}

/// A directory, and its part of a sample.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct SourceView {
    pub(super) path: String,
    pub(super) count: u32,
    pub(super) sampled: u32,
}

impl RiskView {
    /// Converts the leader's warning.
    pub fn of(risk: &TrashRisk) -> Self {
        let view = |TrashSource { path, count, sampled }: &TrashSource| SourceView {
            path: String::from_utf8_lossy(path).into_owned(),
            count: *count,
            sampled: *sampled,
        };
        Self {
            disks: risk.disks.clone(),
            most_blocks: risk.most_blocks.as_ref().map(view),
            entry_limit: risk.entry_limit,
            most_entries: risk.most_entries.as_ref().map(view),
        }
    }
}

/// Formats a retention time in the largest unit that divides it. One day is written as "24 hours".
pub fn retention(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")].into_iter();
    let unit = units.skip(usize::from(seconds == 86_400)).find(|(length, _)| seconds.is_multiple_of(*length));
    let (length, name) = unit.unwrap_or((1, "second"));
    counted(seconds / length, name)
}

impl fmt::Display for TrashView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |seconds| Timestamp { seconds, nanos: 0 };
        match self.keep_s {
            0 => write!(f, "trash     off, so removals are final")?,
            seconds => write!(f, "trash     keeps removed files for {}", retention(seconds))?,
        }
        if self.keep_s > 0 && self.browse == Some(true) {
            write!(f, ", and shows them in .cairn-trash")?;
        }
        if self.entries > 0 {
            write!(f, "; holds {} with {}", quantity(self.entries, "entry", "entries"), bytes(self.bytes))?;
        }
        if let Some(oldest) = self.oldest_s {
            write!(f, ", the oldest from {}", time(oldest))?;
        }
        writeln!(f)?;
        let Some(early) = self.early_expiry_s else { return Ok(()) };
        let reason = match self.early_expiry_reason {
            Some("space") => "the disks were nearly full; add capacity",
            _ => "there were too many; see `cairnctl trash exclude`",
        };
        writeln!(f, "  entries expired early at {}, because {reason}", time(early))
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::trash::TrashPeriod;

    use super::*;

    #[test]
    fn a_retention_time_is_never_rounded() {
        let expected = ["90 seconds", "90 minutes", "1 hour", "24 hours", "2 days"];
        assert_eq!([90, 5400, 3600, 86_400, 172_800].map(retention), expected);
    }

    #[test]
    fn an_early_expiry_is_reported_for_one_retention_time() {
        assert_eq!(TrashView::of(&TrashSummary::default()).to_string(), "trash     off, so removals are final\n");
        let text_at = |seconds| {
            let period = TrashPeriod { now: Timestamp { seconds, nanos: 0 }, keep_s: 60, ..TrashPeriod::default() };
            let early_expiry = Some((Timestamp::default(), TrashPressure::Space));
            TrashView::of(&TrashSummary { period, entries: 2, early_expiry, ..TrashSummary::default() }).to_string()
        };
        assert!(text_at(59).contains("expired early at 1970-01-01 00:00:00 UTC, because the disks were nearly full"));
        assert_eq!(text_at(60), "trash     keeps removed files for 1 minute; holds 2 entries with 0 B\n");
    }
}
