//! Parses counts, sizes and durations as people type them, such as `2k`, `10 GB` or `30 days`.

/// The units of time, each with its length in seconds.
const TIME_UNITS: [(&[&str], u64); 5] = [
    (&["w", "week", "weeks"], 7 * 86_400),
    (&["d", "day", "days"], 86_400),
    (&["h", "hr", "hrs", "hour", "hours"], 3600),
    (&["m", "min", "mins", "minute", "minutes"], 60),
    (&["s", "sec", "secs", "second", "seconds"], 1),
];

/// Parses a number with an optional unit K, M, G, T or P, which stand for the powers of `base`. Only a number with a
/// unit may have a fraction. The result is rounded down.
pub fn parse(text: &str, base: u16) -> Option<u64> {
    let (number, unit) = split(text, char::is_alphabetic);
    let power = ["", "K", "M", "G", "T", "P"].iter().position(|known| known.eq_ignore_ascii_case(unit))?;
    let (value, _) = multiply(number, u64::from(base).pow(power as u32))?;
    (power > 0 || !number.contains('.')).then_some(value)
}

/// Parses a number of bytes. `G`, `Gi` and `GiB` are powers of 1024, and `GB` is a power of 1000, in either case.
pub fn bytes(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let (number, unit) = split(&text, char::is_alphabetic);
    match unit.as_bytes() {
        b"" | b"b" | b"byte" | b"bytes" => parse(number, 1024),
        [prefix, b'b'] => parse(&format!("{number}{}", char::from(*prefix)), 1000),
        [prefix] | [prefix, b'i'] | [prefix, b'i', b'b'] => parse(&format!("{number}{}", char::from(*prefix)), 1024),
        _ => None,
    }
}

/// Parses a duration of whole seconds, such as `90s`, `1.5 hours` or `1h30m`. Each number needs a unit.
pub fn seconds(text: &str) -> Option<u64> {
    let (mut rest, mut total) = (text.strip_prefix('+').unwrap_or(text), 0_u64);
    // Each unit must be shorter than the one before it.
    let mut units = TIME_UNITS.iter();
    loop {
        let (number, tail) = split(rest, char::is_alphabetic);
        let (unit, tail) = split(tail, |letter| !letter.is_alphabetic());
        // Elsewhere, a leading `6M` means months.
        let unit = (unit != "M" || total > 0).then(|| unit.to_ascii_lowercase())?;
        let (_, length) = units.find(|(names, _)| names.contains(&unit.as_str()))?;
        total = total.checked_add(multiply(number, *length).filter(|(_, is_exact)| *is_exact)?.0)?;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail;
    }
}

/// Returns whether a value is exactly 0. A fraction that is rounded down to 0 must not switch a limit off.
pub(crate) fn is_zero(text: &str) -> bool {
    !text.contains(|digit: char| ('1'..='9').contains(&digit))
}

fn split(text: &str, begins_second: fn(char) -> bool) -> (&str, &str) {
    let (first, second) = text.split_at(text.find(begins_second).unwrap_or(text.len()));
    (first.trim(), second.trim())
}

/// Returns the product of a decimal number and a factor, rounded down, and whether it is exact.
fn multiply(number: &str, factor: u64) -> Option<(u64, bool)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if [whole, fraction].iter().any(|part| part.is_empty() || !part.bytes().all(|digit| digit.is_ascii_digit())) {
        return None;
    }
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(factor.into())?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    Some(((scaled / divisor).try_into().ok()?, scaled.is_multiple_of(divisor)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unit_that_ends_in_a_plain_b_is_decimal() {
        assert_eq!(["10G", "10g", "10Gi", "10GiB", "10 gib", " 10 G "].map(bytes), [Some(10 << 30); 6]);
        assert_eq!(["10GB", "10 gb", "0.01TB", "10000000000 B"].map(bytes), [Some(10_000_000_000); 4]);
        assert_eq!(["0", "0G", "0.001K", "0.0001K"].map(bytes), [Some(0), Some(0), Some(1), Some(0)]);
        for wrong in ["", "GB", "1.5", "1.5B", "1 0G", "1G B", "1iB", "1BB", "1Gbit", "1,5G", "-1G", "16384P", "1ü"] {
            assert_eq!(bytes(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_duration_has_units_and_whole_seconds() {
        assert_eq!(["90m", "+90m", "1.5H", "1h30m", "1H30M", "1 hour 30 Minutes"].map(seconds), [Some(5400); 6]);
        assert_eq!(["30 days", "0s", "18446744073709551615s"].map(seconds), [2_592_000, 0, u64::MAX].map(Some));
        for wrong in ["", "10", "h", "6M", "1 month", "5ms", "0.5s", "1h30", "1m1h", "-1h", "1m18446744073709551615s"] {
            assert_eq!(seconds(wrong), None, "{wrong}");
        }
    }
}
