//! The options with which an application opens a file.

use cairn_proto::protocol::metadata::OpenMode;

/// The flags of open(2) that affect the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenOptions {
    /// Whether O_WRONLY or O_RDWR is set.
    pub write: bool,
    /// Whether O_WRONLY is set, so that the file cannot be mapped.
    pub write_only: bool,
    /// Whether O_APPEND is set and the file is opened for writing.
    pub append: bool,
    /// Whether O_EXCL and O_CREAT are both set.
    pub exclusive: bool,
    /// Whether O_TRUNC and O_CREAT are both set. Without O_CREAT, Linux sends a separate request to truncate the file.
    pub truncate: bool,
    /// Whether O_NOATIME is set.
    pub no_atime: bool,
    /// Whether O_SYNC or O_DSYNC is set.
    pub synchronous: bool,
    /// Whether O_DIRECT is set.
    pub direct: bool,
}

impl OpenOptions {
    /// Returns the mode in which the file must be registered.
    pub fn mode(self) -> OpenMode {
        if self.write { OpenMode::Write } else { OpenMode::Read }
    }
}
