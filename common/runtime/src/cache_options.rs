//! The values of the options for a client's caches. Flags, configuration keys and mount options all use these parsers.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use cairn_proto::limits::MAX_LEASES_PER_SESSION;
use serde::{Deserialize, Serialize};

use crate::quantity;

/// The smallest disk cache. A smaller number most likely lacks its unit.
const MIN_SIZE_MIB: u64 = 16;
/// The largest share of a file system that can be kept free.
const MAX_FREE_PERCENT: u8 = 90;
/// The smallest number of cached files. With fewer, each page of a listing would evict the files that are being read.
const MIN_CACHED_FILES: usize = 10_000;

/// The size of a disk cache, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CacheSize(pub u64);

/// The share of a file system's bytes and inodes that a disk cache leaves free, in percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CacheFree(pub u8);

impl Default for CacheFree {
    fn default() -> Self {
        Self(20)
    }
}

impl FromStr for CacheSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = quantity::bytes(text).filter(|bytes| *bytes >= MIN_SIZE_MIB << 20);
        bytes.map(Self).ok_or_else(|| {
            format!("expected a size of at least {MIN_SIZE_MIB}M with a unit M, G or T, such as 500G or 1.5T")
        })
    }
}

impl FromStr for CacheFree {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let percent = text.strip_suffix('%').unwrap_or(text).parse().ok();
        let percent = percent.filter(|percent| *percent <= MAX_FREE_PERCENT);
        percent.map(Self).ok_or_else(|| format!("expected a share from 0% to {MAX_FREE_PERCENT}%, such as 20%"))
    }
}

impl Display for CacheSize {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (shift, unit) = [(40, "T"), (30, "G"), (20, "M")]
            .into_iter()
            .find(|(shift, _)| self.0.trailing_zeros() >= *shift)
            .unwrap_or((0, ""));
        write!(f, "{}{unit}", self.0 >> shift)
    }
}

impl Display for CacheFree {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.0)
    }
}

/// Lets a configuration file contain a value in the same form as a command line.
macro_rules! stored_as_text {
    ($($kind:ty),+) => {$(
        impl TryFrom<String> for $kind {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$kind> for String {
            fn from(value: $kind) -> Self {
                value.to_string()
            }
        }
    )+};
}

stored_as_text!(CacheSize, CacheFree);

/// Parses the number of files whose metadata a client caches.
pub fn cached_files(text: &str) -> Result<usize, String> {
    let files = text.parse().ok().or_else(|| usize::try_from(quantity::count(text)?).ok());
    let files = files.filter(|files| (MIN_CACHED_FILES..=MAX_LEASES_PER_SESSION).contains(files));
    files.ok_or_else(|| {
        format!("expected a number from {MIN_CACHED_FILES} to {MAX_LEASES_PER_SESSION}, the most leases of one client")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_accepted_up_to_its_bounds() {
        let size = |text: &str| text.parse().ok().map(|size: CacheSize| size.0);
        assert_eq!(["16777215", "16M", "500", "16MB", ""].map(size), [None, Some(16 << 20), None, None, None]);
        assert_eq!(["500G", "500Gi", "500GiB", "500g"].map(size), [Some(500 << 30); 4]);
        let free = |text: &str| text.parse().ok().map(|free: CacheFree| free.0);
        assert_eq!(["0%", "90", "91%", "-1%", "0.2", "20G"].map(free), [Some(0), Some(90), None, None, None, None]);
        let files = ["9999", "10k", "1048576", "1048577"].map(|text| cached_files(text).ok());
        assert_eq!(files, [None, Some(10_000), Some(1 << 20), None]);
    }

    #[test]
    fn a_printed_size_is_exact() {
        for text in ["16M", "1536G", "2T", "16777217"] {
            assert_eq!(text.parse::<CacheSize>().unwrap().to_string(), text);
        }
    }
}
