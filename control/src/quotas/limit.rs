//! Parses the limits of a quota on the command line.

use cairn_runtime::quantity;

/// The word that removes a limit.
const NONE: &str = "none";

/// A limit, or `None` for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit(pub(super) Option<u64>);

/// Parses a number of bytes.
pub(super) fn bytes(text: &str) -> Result<Limit, String> {
    parse(text, quantity::bytes).ok_or_else(|| {
        format!("expected a size below 16 EiB with an optional unit K, M, G, T or P, such as 100G or 1.5T, or `{NONE}`")
    })
}

/// Parses a number of inodes. The units are powers of 1000.
pub(super) fn inodes(text: &str) -> Result<Limit, String> {
    parse(text, quantity::count).ok_or_else(|| {
        format!("expected a number below 2^64 with an optional unit K, M or G, such as 5000 or 1M, or `{NONE}`")
    })
}

fn parse(text: &str, number: impl Fn(&str) -> Option<u64>) -> Option<Limit> {
    if text == NONE { Some(Limit(None)) } else { number(text).map(|value| Limit(Some(value))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_have_binary_units_and_inodes_have_decimal_units() {
        for (text, value) in [("0", 0), ("512", 512), ("100G", 100 << 30), ("2MiB", 2 << 20), ("1.5t", 3 << 39)] {
            assert_eq!(bytes(text), Ok(Limit(Some(value))), "{text}");
        }
        assert_eq!(bytes("18446744073709551615"), Ok(Limit(Some(u64::MAX))));
        assert_eq!(inodes("1M"), Ok(Limit(Some(1_000_000))));
        assert_eq!((bytes("none"), inodes("none")), (Ok(Limit(None)), Ok(Limit(None))));
    }

    #[test]
    fn ambiguous_and_oversized_limits_are_rejected() {
        for text in ["", "G", "-1", "+1", "1.5", ".5G", "1,5G", "1iB", "1e3", "16384P", "1ü"] {
            assert!(bytes(text).is_err(), "{text}");
        }
        assert!(bytes(&"9".repeat(60)).is_err() && inodes("1KiB").is_err());
    }
}
