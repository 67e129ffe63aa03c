//! Parses and formats the interval of a schedule, such as `10m`.

use std::time::Duration;

use cairn_runtime::quantity;

/// The units with their lengths in seconds, longest first.
const UNITS: [(char, u64); 5] = [('w', 7 * 86_400), ('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];

/// Returns the number of seconds in an interval.
pub(crate) fn parse(text: &str) -> Result<u64, String> {
    let found = quantity::seconds(text).filter(|seconds| *seconds > 0);
    found.ok_or_else(|| "expected a positive duration in s, m, h, d or w, such as 10m, 1h30m or \"30 days\"".to_owned())
}

/// Works like [`parse`], but also accepts fractions of a second, such as `0.5s` and `500ms`.
pub(crate) fn parse_short(text: &str) -> Result<Duration, String> {
    let found = quantity::duration(text).filter(|pause| *pause >= Duration::from_millis(1));
    found.ok_or_else(|| "expected a duration of at least 1ms, such as 500ms, 0.5s, 10m or 1h30m".to_owned())
}

/// Formats an interval in the longest unit that divides it.
pub(crate) fn text(seconds: u64) -> String {
    let (unit, length) = UNITS.into_iter().find(|(_, length)| seconds.is_multiple_of(*length)).unwrap_or(('s', 1));
    format!("{}{unit}", seconds / length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_is_printed_as_it_is_parsed() {
        for (written, seconds) in [("90s", 90), ("10m", 600), ("36h", 129_600), ("1d", 86_400), ("2w", 1_209_600)] {
            assert_eq!(parse(written), Ok(seconds));
            assert_eq!(text(seconds), written);
        }
    }

    #[test]
    fn a_pause_may_be_a_fraction_of_a_second() {
        for (text, ms) in [("0.5s", 500), ("500ms", 500), ("1.25 S", 1250), ("1 ms", 1), ("1h30m", 5_400_000)] {
            assert_eq!(parse_short(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for wrong in ["", "s", "ms", "0.5", "0s", "0ms", "0.0009s", "0.5ms", "-1ms", "1Ks", "1Kms", "nans", "1e3s"] {
            assert!(parse_short(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_interval_needs_a_positive_number_and_a_unit() {
        for wrong in ["", "10", "m", "0s", "-1m", "10M", "1é", "18446744073709551615w"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
