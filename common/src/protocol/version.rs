//! Wire versions. One connection speaks one version, which TLS negotiates (ALPN): both sides offer all
//! that they know, the newest common one is taken. Messages only grow: a variant is appended and belongs
//! to the version of its time, what exists keeps its bytes. So a connection of a newer version carries
//! every older message, and a sender asks only whether the peer is new enough for this one.

use std::fmt;

/// A version of the wire protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WireVersion {
    /// `cairn/1`: frozen.
    #[default]
    V1,
    /// `cairn/2`: frozen since release 0.2.0.
    V2,
    /// `cairn/3`: not released yet. New messages belong here.
    V3,
}

impl WireVersion {
    /// All versions, the newest first: the order in which they are offered.
    pub const ALL: [Self; 3] = [Self::V3, Self::V2, Self::V1];

    /// The name in the TLS handshake.
    pub fn alpn(self) -> &'static [u8] {
        match self {
            Self::V1 => b"cairn/1",
            Self::V2 => b"cairn/2",
            Self::V3 => b"cairn/3",
        }
    }

    /// The version of a name in the TLS handshake.
    pub fn from_alpn(name: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|version| version.alpn() == name)
    }

    /// What a program offers: all versions.
    pub fn offered() -> Vec<Vec<u8>> {
        Self::ALL.map(|version| version.alpn().to_vec()).into()
    }
}

impl fmt::Display for WireVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.alpn()))
    }
}

/// A request that knows which peers understand it.
pub trait Versioned {
    /// The version that the message came with; a peer that speaks an older one only cannot read it.
    fn wire_version(&self) -> WireVersion {
        WireVersion::V1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_the_newest_is_offered_first() {
        assert_eq!(WireVersion::offered(), [b"cairn/3".to_vec(), b"cairn/2".to_vec(), b"cairn/1".to_vec()]);
        for version in WireVersion::ALL {
            assert_eq!(WireVersion::from_alpn(version.alpn()), Some(version));
        }
        assert_eq!(WireVersion::from_alpn(b"h3"), None);
        assert_eq!(WireVersion::V2.to_string(), "cairn/2");
    }
}
