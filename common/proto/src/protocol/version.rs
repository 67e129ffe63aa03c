//! Wire versions. Each connection uses one version, which TLS negotiates through ALPN: both sides offer all versions
//! that they support, and the newest common one is chosen.
//!
//! The protocol is only ever extended. A new message is an appended variant that belongs to the newest version, and
//! existing messages keep their encoding. A connection with a newer version can therefore carry every older message. A
//! sender only has to check that the peer's version is new enough for the message.

use std::fmt;

/// A version of the wire protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WireVersion {
    /// `cairn/1`, which must no longer change.
    #[default]
    V1,
    /// `cairn/2`, which must not change because it was released with version 0.2.0.
    V2,
    /// `cairn/3`, which must not change because it was released with version 0.3.0.
    V3,
    /// `cairn/4`, which must not change because it was released with version 0.4.0.
    V4,
    /// `cairn/5`, which must not change because it was released with version 0.5.0.
    V5,
    /// `cairn/6`, which must not change because it was released with version 0.6.0.
    V6,
    /// `cairn/7`, which takes the new messages until version 0.7.0 is released.
    V7,
}

impl WireVersion {
    /// All versions, newest first, which is the order in which they are offered.
    pub const ALL: [Self; 7] = [Self::V7, Self::V6, Self::V5, Self::V4, Self::V3, Self::V2, Self::V1];

    /// Returns the protocol name used in the TLS handshake.
    pub fn alpn(self) -> &'static [u8] {
        match self {
            Self::V1 => b"cairn/1",
            Self::V2 => b"cairn/2",
            Self::V3 => b"cairn/3",
            Self::V4 => b"cairn/4",
            Self::V5 => b"cairn/5",
            Self::V6 => b"cairn/6",
            Self::V7 => b"cairn/7",
        }
    }

    /// Returns the version that has this protocol name, if there is one.
    pub fn from_alpn(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|version| version.alpn() == name)
    }

    /// Returns the protocol names of all versions, which a program offers in the handshake.
    pub fn offered() -> Vec<Vec<u8>> {
        Self::ALL.map(|version| version.alpn().to_vec()).into()
    }
}

impl fmt::Display for WireVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.alpn()))
    }
}

/// A request that can report which wire version it requires.
pub trait Versioned {
    /// Returns the wire version that introduced the message. A peer that supports only older versions cannot decode the
    /// message.
    fn wire_version(&self) -> WireVersion;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_the_newest_is_offered_first() {
        let names = [b"cairn/7", b"cairn/6", b"cairn/5", b"cairn/4", b"cairn/3", b"cairn/2", b"cairn/1"];
        assert_eq!(WireVersion::offered(), names);
        for version in WireVersion::ALL {
            assert_eq!(WireVersion::from_alpn(version.alpn()), Some(version));
        }
        assert_eq!(WireVersion::from_alpn(b"h3"), None);
        assert_eq!(WireVersion::V2.to_string(), "cairn/2");
    }
}
