//! The options with which an application opens a file.

use cairn_proto::protocol::metadata::OpenMode;

/// The flags of open(2) that affect the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenOptions {
    /// O_WRONLY or O_RDWR.
    pub write: bool,
    /// O_APPEND together with writing.
    pub append: bool,
    /// O_EXCL together with O_CREAT.
    pub exclusive: bool,
    /// O_TRUNC together with O_CREAT. For other opens, Linux sends a separate request to truncate the file.
    pub truncate: bool,
    /// O_NOATIME.
    pub no_atime: bool,
    /// O_SYNC or O_DSYNC.
    pub synchronous: bool,
}

impl OpenOptions {
    /// Returns the mode in which the file must be registered.
    pub fn mode(self) -> OpenMode {
        if self.write { OpenMode::Write } else { OpenMode::Read }
    }
}
