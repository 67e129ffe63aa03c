//! The errors of the index, and whether each of them requires a rebuild.

use cairn_proto::block::BlockId;

/// The index failed.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    /// The database failed for a reason that does not indicate corruption, such as a lack of file descriptors, a lack
    /// of permission, or an unresponsive disk.
    #[error("the index cannot be used: {0}")]
    Database(String),
    /// The disk has no free space for the index.
    #[error(
        "the disk has no free space for the index: {0}. Free some space on this disk; the server reopens the disk \
         within 10 minutes"
    )]
    Full(String),
    /// The contents of the database are corrupt.
    #[error("the index is damaged: {0}")]
    Damaged(String),
    /// The index belongs to another disk or has an unknown version.
    #[error("the index {0}")]
    Foreign(&'static str),
    /// A block's entry has a value that no version of Cairn could have written.
    #[error("the index entry of {0} is unreadable")]
    Value(BlockId),
}

impl IndexError {
    /// Returns whether the error proves that the index is unusable and must be rebuilt.
    pub fn proves_damage(&self) -> bool {
        match self {
            Self::Damaged(_) | Self::Foreign(_) | Self::Value(_) => true,
            Self::Database(_) | Self::Full(_) => false,
        }
    }
}
