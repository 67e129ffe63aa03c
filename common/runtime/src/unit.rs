//! Options and configuration keys that count in a fixed unit, such as `--call-timeout-s` and `cache_mib`. A plain number
//! has that unit, and any other value is read by [`quantity`].

use std::ops::RangeInclusive;

use serde::de::Error;
use serde::{Deserialize, Deserializer};

use crate::quantity;

/// All values of a `u32`.
pub const ANY_U32: RangeInclusive<u64> = 0..=0xffff_ffff;
/// All values of a `u64`.
pub const ANY_U64: RangeInclusive<u64> = 0..=u64::MAX;

/// The unit of a plain number.
#[derive(Clone, Copy, Debug)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// KiB.
    Kib,
    /// MiB.
    Mib,
    /// Seconds.
    Seconds,
    /// Hours.
    Hours,
    /// Days.
    Days,
}

impl Unit {
    /// Returns a value in this unit. A size within the range is rounded up, and a duration must be a whole multiple.
    pub fn parse<T: TryFrom<u64>>(self, text: &str, range: &RangeInclusive<u64>) -> Result<T, String> {
        let size = |unit: u64| {
            let is_enough = |bytes: &u64| *bytes == 0 || bytes / unit >= (*range.start()).max(1);
            quantity::bytes(text).filter(is_enough).map(|bytes| bytes.div_ceil(unit))
        };
        let time = |unit: u64| quantity::seconds(text).filter(|all| all.is_multiple_of(unit)).map(|all| all / unit);
        let (converted, name, example) = match self {
            Self::Bytes => (size(1), "bytes", "500M"),
            Self::Kib => (size(1 << 10), "KiB", "1M"),
            Self::Mib => (size(1 << 20), "MiB", "1G"),
            Self::Seconds => (time(1), "whole seconds", "2m"),
            Self::Hours => (time(3600), "whole hours", "2d"),
            Self::Days => (time(86_400), "whole days", "2w"),
        };
        let converted = converted.filter(|value| *value > 0 || quantity::is_zero(text));
        let value = if text.contains(char::is_alphabetic) { converted } else { text.trim().parse().ok() };
        value.filter(|value| range.contains(value)).and_then(|value| T::try_from(value).ok()).ok_or_else(|| {
            format!(
                "expected {} to {} {name}, as a number or with a unit, such as {example}",
                range.start(),
                range.end()
            )
        })
    }

    /// Returns a parser for the command line.
    pub fn parser<T: TryFrom<u64>>(self, range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<T, String> + Clone {
        move |text: &str| self.parse(text, &range)
    }

    fn read<'de, T: TryFrom<u64>, D: Deserializer<'de>>(
        self,
        from: D,
        range: &RangeInclusive<u64>,
    ) -> Result<T, D::Error> {
        let text = match Written::deserialize(from)? {
            Written::Number(number) => number.to_string(),
            Written::Text(text) => text,
        };
        self.parse(&text, range).map_err(D::Error::custom)
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a whole number that is not negative, or a value with a unit in quotes")]
enum Written {
    Number(u64),
    Text(String),
}

pub(crate) fn read_bytes<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    Unit::Bytes.read(from, &ANY_U64)
}

pub(crate) fn read_mib<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    Unit::Mib.read(from, &ANY_U32).map(Some)
}

pub(crate) fn read_seconds<'de, T: TryFrom<u64>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
    Unit::Seconds.read(from, &ANY_U32).map(Some)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config;

    #[test]
    fn a_plain_number_keeps_the_unit_of_its_option() {
        let mib = |text: &str| Unit::Mib.parse::<u32>(text, &(1..=1024)).ok();
        assert_eq!(["1", "+64", "1 GiB", "1GB", "1024K"].map(mib), [1, 64, 1024, 954, 1].map(Some));
        assert_eq!(["0", "1023K", "1025", "1025M", "1h", "1.5", ""].map(mib), [None; 7]);
        let hours = |text: &str| Unit::Hours.parse::<u32>(text, &ANY_U32).ok();
        assert_eq!(["24", "30 days", "120m", "90m"].map(hours), [Some(24), Some(720), Some(2), None]);
    }

    #[test]
    fn a_key_takes_a_number_or_a_text() {
        let read = |keys: &str| {
            let identity = "identity = { ca = 'a', certificate = 'b', key = 'c' }";
            let text = format!("name = 'a'\nmetadata = ['127.0.0.1:1']\n{identity}\n{keys}");
            config::parse(&text, Path::new("/etc/a.toml")).map_err(|error| error.to_string())
        };
        let plain = read("cache_mib = 1024\nsession_timeout_s = 600\ncapacity_bytes = 10000000000").unwrap();
        assert_eq!(read("cache_mib = '1G'\nsession_timeout_s = '10 min'\ncapacity_bytes = '10GB'"), Ok(plain));
        assert_eq!(read("trash_keep_s = '1 day'").unwrap().trash_keep_s, Some(86_400));
        for removed in ["recall_timeout_s", "lock_timeout_s"] {
            let error = read(&format!("{removed} = 30")).unwrap_err();
            assert!(error.contains(&format!("`{removed}` is replaced by `lease_timeout_s`")), "{error}");
        }
        for wrong in ["cache_mib = -1", "cache_mib = '1 day'", "lease_timeout_s = 4294967296"] {
            let error = read(wrong).unwrap_err();
            assert!(error.contains("with a unit"), "{error}");
        }
    }
}
