//! Parses counts, sizes and durations as people type them, such as `2k`, `10 GB` or `30 days`.

use std::time::Duration;

use bytesize::{ParseOptions, UnitSystem};
use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

/// Parses a number with an optional unit K, M, G, T or P, which stand for the powers of 1000.
pub fn count(text: &str) -> Option<u64> {
    scaled(text, UnitSystem::Si).filter(|_| !text.contains(['b', 'B', 'i', 'I']))
}

/// Parses a number of bytes. `G`, `Gi` and `GiB` are powers of 1024, and `GB` is a power of 1000, in either case.
pub fn bytes(text: &str) -> Option<u64> {
    scaled(text, UnitSystem::Iec)
}

/// Rounds the result down. Refuses a sign, and a fraction that has no multiplier and so most likely lacks its unit.
fn scaled(text: &str, short_units: UnitSystem) -> Option<u64> {
    let text = text.trim();
    let value = ParseOptions::default().short_units(short_units).parse(text).ok()?.as_u64();
    let has_multiplier = text.trim_end_matches(['b', 'B']).ends_with(char::is_alphabetic);
    // The parser saturates.
    let fits = value < u64::MAX || text.parse() == Ok(value);
    (fits && text.starts_with(char::is_numeric) && (has_multiplier || !text.contains('.'))).then_some(value)
}

/// Parses a duration, such as `500ms`, `1.5 hours` or `1h30m`. Each number needs a unit, and a day has 24 hours.
pub fn duration(text: &str) -> Option<Duration> {
    // Elsewhere, `6M` means months, and `12:00:00` is a time of day.
    let first_unit = text.split(|letter: char| !letter.is_alphabetic()).find(|unit| !unit.is_empty());
    if first_unit == Some("M") || text.contains(':') {
        return None;
    }
    let span = SpanParser::new().parse_span(text.trim().to_ascii_lowercase()).ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Parses a [`duration`] of whole seconds.
pub fn seconds(text: &str) -> Option<u64> {
    duration(text).filter(|all| all.subsec_nanos() == 0).map(|all| all.as_secs())
}

/// Returns whether a value is exactly 0. A fraction that is rounded down to 0 must not switch a limit off.
pub(crate) fn is_zero(text: &str) -> bool {
    !text.contains(|digit: char| ('1'..='9').contains(&digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Parser = fn(&str) -> Option<u64>;

    fn milliseconds(text: &str) -> Option<u64> {
        duration(text).map(|all| all.as_millis() as u64)
    }

    #[test]
    fn every_spelling_has_its_meaning() {
        let table: &[(Parser, u64, &[&str])] = &[
            (bytes, 10 << 30, &["10G", "10g", "10Gi", "10GiB", "10 GiB", "10 gib", " 10 G "]),
            (bytes, 10_000_000_000, &["10GB", "10 gb", "0.01TB", "10000000000 B"]),
            (bytes, 200 << 20, &["200M", "200m", "200Mi", "200MiB"]),
            (bytes, 64_000, &["64KB", "64000"]),
            (bytes, 3 << 39, &["1.5T"]),
            (bytes, 16_383 << 50, &["16383P"]),
            (bytes, u64::MAX, &["18446744073709551615"]),
            (bytes, 1, &["0.001K"]),
            (bytes, 0, &["0", "0G", "0.0001K"]),
            (count, 2500, &["2500", "2.5k", "2.5K"]),
            (count, 1_000_000, &["1M", "1m", "0.001G"]),
            (seconds, 90, &["90s", "90 seconds", "1m30s", "1.5 min"]),
            (seconds, 5400, &["90m", "+90m", "1.5H", "1h30m", "1H30M", "1 hour 30 Minutes", "90 MIN"]),
            (seconds, 30 * 86_400, &["30d", "30D", "30 days", "720h", "4w2d"]),
            (seconds, 14 * 86_400, &["2w", "2 weeks"]),
            (seconds, 3650 * 86_400, &["3650d"]),
            (seconds, 0, &["0s", "0h"]),
            (milliseconds, 500, &["500ms", "0.5s", "0.5 S"]),
        ];
        for (parse, value, spellings) in table {
            spellings.iter().for_each(|text| assert_eq!(parse(text), Some(*value), "{text}"));
        }
    }

    #[test]
    fn ambiguous_and_oversized_values_are_refused() {
        let table: &[(Parser, &[&str])] = &[
            (bytes, &["", "GB", "1.5", "1.5B", "1.5 B", "1 0G", "1G B", "1iB", "1BB", "1Gbit", "1,5G", "1ü"]),
            (bytes, &["-1G", "+1", ".5G", "16384P", "18446744073709551616"]),
            (count, &["1.5", "1KB", "1Ki", "1B"]),
            (seconds, &["", "10", "h", "6M", "6 M", "1 month", "1y", "12:00:00", "P1D", "5ms", "0.5s", "1h30", "1m1h"]),
            (seconds, &["-1h", "1h ago", "1m18446744073709551615s"]),
        ];
        for (parse, spellings) in table {
            spellings.iter().for_each(|text| assert_eq!(parse(text), None, "{text}"));
        }
    }
}
