//! Parses and formats the values of `--since` and `--before`.

use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_transfer::trash::Moment;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

use crate::snapshots::interval;

/// Accepts a duration, or a time in UTC as the list prints it. Its end may be missing.
pub(super) fn parse(text: &str) -> Result<Moment, String> {
    let ago = interval::parse(text).ok().map(|seconds| Moment::Ago(Duration::from_secs(seconds)));
    ago.or_else(|| time(text).map(Moment::At)).ok_or_else(|| {
        "expected a positive duration such as 20m or 1h30m, or a time such as \"2026-11-05 07:08:09 UTC\"".to_owned()
    })
}

fn time(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let text = text.strip_suffix("UTC").or_else(|| text.strip_suffix('Z')).unwrap_or(text).trim_end();
    let pieces = Pieces::parse(text).ok().filter(|it| it.offset().is_none() && it.time_zone_annotation().is_none())?;
    let time = Offset::UTC.to_timestamp(pieces.date().to_datetime(pieces.time().unwrap_or_default())).ok()?;
    Some(Timestamp { seconds: time.as_second(), nanos: 0 })
}

pub(super) fn text(moment: Moment) -> String {
    match moment {
        Moment::Ago(age) => format!("{} ago", interval::text(age.as_secs())),
        Moment::At(time) => time.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_duration_or_a_time_as_the_list_prints_it() {
        let at = |seconds| Ok(Moment::At(Timestamp { seconds, nanos: 0 }));
        assert_eq!(parse("1h30m"), Ok(Moment::Ago(Duration::from_secs(5400))));
        assert_eq!(parse(&Timestamp { seconds: 1_799_148_264, nanos: 7 }.to_string()), at(1_799_148_264));
        for (written, seconds) in
            [("1970-01-02T00:01:02Z", 86_462), ("1970-01-02 00:01", 86_460), ("1970-01-02", 86_400)]
        {
            assert_eq!(parse(written), at(seconds), "{written}");
        }
        for wrong in ["", "0s", "12:00", "26-11-05", "2026-02-30", "2026-11-05 24:00", "2026-11-05 07:08:09 +01:00"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
