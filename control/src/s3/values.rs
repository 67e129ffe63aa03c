//! Parses and prints the values that the commands for keys and for buckets share.

use cairn_proto::protocol::catalog::DAY_SECONDS;
use cairn_runtime::unit::Unit;

/// Parses a user ID or a group ID. The largest number stands for "no ID" in POSIX.
pub(super) fn parse_id(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| "expected a numeric ID, as `id` prints it".to_owned())
}

/// Parses `UID[:GID]`.
pub(super) fn parse_user(text: &str) -> Result<(u32, u32), String> {
    let (uid, gid) = text.split_once(':').unwrap_or((text, text));
    Ok((parse_id(uid)?, parse_id(gid)?))
}

/// Parses the length of a day in lifecycle rules.
pub(super) fn parse_day(text: &str) -> Result<u32, String> {
    Unit::Seconds.parse(text, &(1..=u64::from(DAY_SECONDS)))
}

/// Describes a shortened day. A real day needs no text.
pub(super) fn day_text(day_s: u32) -> String {
    if day_s == DAY_SECONDS { String::new() } else { format!(" with a day of {day_s} s") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_can_only_be_shortened() {
        assert_eq!(["0", "1", "86400", "86401"].map(|text| parse_day(text).is_ok()), [false, true, true, false]);
    }

    #[test]
    fn a_user_is_one_or_two_numbers() {
        assert_eq!(
            ["7", "7:8", "4294967294"].map(parse_user),
            [Ok((7, 7)), Ok((7, 8)), Ok((u32::MAX - 1, u32::MAX - 1))]
        );
        for wrong in ["", "ann", "7:", "7:8:9", "-1", "4294967295"] {
            assert!(parse_user(wrong).is_err(), "{wrong}");
        }
    }
}
