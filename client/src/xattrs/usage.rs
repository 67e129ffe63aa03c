//! The extended attributes that show the usage of a directory. They are not listed, and cannot be changed. The kernel
//! requires the permission to read the directory.

use cairn_proto::protocol::quotas::{Quota, Usage};

/// The attribute with the bytes.
pub const BYTES: &str = "cairn.rbytes";
/// The attribute with the inodes.
pub const INODES: &str = "cairn.rinodes";
/// The attribute with the bytes, the inodes, and the directory's own limits on both.
pub const ALL: &str = "cairn.usage";

const NO_LIMIT: &str = "none";

/// If an attribute shows the usage, returns the function that computes its value.
pub(crate) fn value_of(name: &[u8]) -> Option<fn(Usage, Quota) -> String> {
    match std::str::from_utf8(name).ok()? {
        BYTES => Some(|used, _| used.bytes.to_string()),
        INODES => Some(|used, _| used.inodes.to_string()),
        ALL => {
            Some(|used, quota| format!("{} {} {} {}", used.bytes, used.inodes, word(quota.bytes), word(quota.inodes)))
        }
        _ => None,
    }
}

fn word(limit: Option<u64>) -> String {
    limit.map_or_else(|| NO_LIMIT.to_owned(), |limit| limit.to_string())
}

/// Parses the value of [`ALL`]. A later release may append words.
pub fn parse(value: &str) -> Option<(Usage, Quota)> {
    let [bytes, inodes, most_bytes, most_inodes, ..] = Vec::from_iter(value.split(' '))[..] else { return None };
    let limit = |word: &str| if word == NO_LIMIT { Some(None) } else { word.parse().ok().map(Some) };
    let used = Usage { bytes: bytes.parse().ok()?, inodes: inodes.parse().ok()? };
    Some((used, Quota { bytes: limit(most_bytes)?, inodes: limit(most_inodes)? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_keeps_its_format_and_may_grow() {
        let (used, quota) = (Usage { bytes: 512, inodes: 2 }, Quota { bytes: None, inodes: Some(0) });
        assert_eq!(value_of(ALL.as_bytes()).unwrap()(used, quota), "512 2 none 0");
        assert_eq!(["512 2 none 0", "512 2 none 0 later"].map(parse), [Some((used, quota)); 2]);
        assert_eq!(["", "512 2 none", "none 2 none 0", "512 2 -1 0"].map(parse), [None; 4]);
    }
}
