//! The values of a mount's rate limits. Flags, mount options and the CSI driver all use these parsers.

pub use cairn_proto::protocol::client_condition::Rates;

use crate::quantity::{self, is_zero};

/// The lowest limit on bytes. A smaller number most likely lacks its unit.
const MIN_BYTES: u64 = 64_000;

/// Parses a number of bytes per second. `M`, `Mi` and `MiB` are powers of 1024, and `MB` is a power of 1000.
pub fn bytes(text: &str) -> Result<u64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text).trim();
    // In a rate, `Mb` usually means megabits.
    let rate = quantity::bytes(size).filter(|_| !size.ends_with('b') || size.ends_with("ib"));
    rate.filter(|rate| is_zero(text) || *rate >= MIN_BYTES).ok_or_else(|| {
        "expected from 64KB to 16000P bytes (not bits) per second, such as 200M or 1.5G, or 0 for no limit".to_owned()
    })
}

/// Parses a number of operations per second.
pub fn operations(text: &str) -> Result<u64, String> {
    let number = text.strip_suffix("/s").unwrap_or(text).trim();
    // In Kubernetes, `500m` means one half.
    let rate = quantity::count(number).filter(|rate| (*rate > 0 || is_zero(text)) && !number.ends_with('m'));
    rate.ok_or_else(|| "expected a whole number per second, such as 500 or 2k, or 0 for no limit".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_accepted_in_their_usual_spellings() {
        assert_eq!(["200M", "200m", "200 mib", "200MiB/s", "200M/s"].map(|text| bytes(text).unwrap()), [200 << 20; 5]);
        assert_eq!(["0", "64KB", "1.5G", "2MB/s"].map(|text| bytes(text).unwrap()), [0, 64_000, 3 << 29, 2_000_000]);
        for text in ["", "200", "63999", "0.0001K", "-1M", "100Mb", "100Mbit", "1Gbps", "1M/h", "99999999P"] {
            assert!(bytes(text).unwrap_err().contains("such as 200M"), "{text}");
        }
        assert_eq!(["0", "1", "500/s", "2.5k"].map(|text| operations(text).unwrap()), [0, 1, 500, 2500]);
        assert!(["", "0.5", "0.0001k", "-1", "500m", "many"].into_iter().all(|text| operations(text).is_err()));
    }
}
