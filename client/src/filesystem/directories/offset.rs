//! The offsets that applications get from `telldir` and pass to `seekdir`. A listing is ordered either by the server's
//! cookies or by name hashes, and each offset identifies the order that it belongs to. An offset can therefore be used
//! with any descriptor of the directory at any later time.

use std::ops::Range;

use crate::lease::NAME_HASHES;

/// The offsets that follow `.` and `..`. The server's cookies are larger.
pub(super) const DOT: u64 = 1;
pub(super) const DOT_DOT: u64 = 2;
/// The offsets that represent name hashes. They fit into the 32-bit `off_t` of old applications.
const HASHES: Range<u64> = NAME_HASHES..2 * NAME_HASHES;

/// A position in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DirectoryOffset {
    /// The position before the first entry, in either order.
    Start,
    /// The position after the entry with this server cookie.
    Cookie(u64),
    /// The position after the entry with this name hash.
    NameHash(u64),
}

impl DirectoryOffset {
    /// Returns the position that an offset from the kernel represents.
    pub(super) fn decode(offset: u64) -> Self {
        if offset <= DOT_DOT {
            Self::Start
        } else if offset < HASHES.start {
            Self::Cookie(offset)
        } else if offset < HASHES.end {
            Self::NameHash(offset - HASHES.start)
        } else {
            Self::Cookie(offset - NAME_HASHES)
        }
    }

    /// Returns the offset for the kernel.
    pub(super) fn encode(self) -> u64 {
        match self {
            Self::Start => DOT_DOT,
            Self::Cookie(cookie) if cookie < HASHES.start => cookie,
            Self::Cookie(cookie) => cookie + NAME_HASHES,
            Self::NameHash(hash) => HASHES.start + hash,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_and_hashes_never_share_an_offset() {
        let cookies = [3, HASHES.start - 1, HASHES.start, HASHES.end - 1, HASHES.end, 1 << 60];
        let hashes = [0, 3, NAME_HASHES - 1].map(DirectoryOffset::NameHash);
        for place in cookies.map(DirectoryOffset::Cookie).into_iter().chain(hashes).chain([DirectoryOffset::Start]) {
            assert_eq!(DirectoryOffset::decode(place.encode()), place);
        }
        assert!(hashes.iter().all(|hash| i32::try_from(hash.encode()).is_ok()));
    }
}
