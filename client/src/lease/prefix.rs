//! The part of a file's data that a client keeps when a recall names the offset from which the data can change.

use cairn_proto::ids::DataVersion;

/// The start of a file, whose bytes are the same in `version` and in all later data versions while the lease lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Prefix {
    /// The data version that the client knew when it last had the whole lease.
    pub version: DataVersion,
    /// The length. It never exceeds the file's size, so that no append can change the prefix, wherever it lands.
    pub end: u64,
}

impl Prefix {
    /// Returns the offset up to which the extents of a data version still show the file's contents.
    pub fn end_in(self, version: DataVersion) -> u64 {
        if version >= self.version { self.end } else { 0 }
    }
}
