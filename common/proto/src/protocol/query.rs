//! The reads that a client can request, and their results. They are part of the `Metadata` service.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::attributes::{Attributes, DirectoryEntry};
use super::locks::{HeldLock, LockRequest};
use super::publication::ScannedName;
use super::statfs::Statfs;
use crate::extent::Extent;
use crate::ids::{DataVersion, InodeId, SessionId};
use crate::name::Name;

/// A read-only request for metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Looks up a name in a directory.
    Lookup {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
    },
    /// Returns the attributes of an inode.
    Attributes {
        /// The inode.
        inode: InodeId,
    },
    /// Returns the target of a symlink.
    ReadLink {
        /// The symlink.
        inode: InodeId,
    },
    /// Lists the directory entries that follow a cookie. An entry that exists throughout the listing is returned
    /// exactly once, even if other entries are added or removed.
    ReadDirectory {
        /// The directory.
        inode: InodeId,
        /// 0, or the cookie of the last entry seen.
        after: u64,
        /// Entries with a larger cookie are omitted, because they were created after the `opendir` call. `u64::MAX`
        /// includes all entries.
        up_to: u64,
        /// The maximum number of entries to return, from 1 to 4096.
        limit: u32,
        /// Whether to return the attributes of each entry.
        attributes: bool,
    },
    /// Returns the extents that overlap `[from, to)` in ascending order, starting with the first such extent. The
    /// extents are not trimmed to the range.
    Extents {
        /// The file.
        inode: InodeId,
        /// The start offset, inclusive.
        from: u64,
        /// The end offset, exclusive.
        to: u64,
    },
    /// Returns the value of an extended attribute. Response: `Bytes`, or the error `NoAttribute`.
    Xattr {
        /// The inode.
        inode: InodeId,
        /// The full name of the attribute, including its namespace.
        name: Bytes,
    },
    /// Returns the names of all extended attributes.
    Xattrs {
        /// The inode.
        inode: InodeId,
    },
    /// Returns the usage of space and inodes.
    Statfs,
    /// Returns the parent of a directory, for `..` and NFS-style file handles.
    Parent {
        /// The directory.
        inode: InodeId,
    },
    /// Returns a lock that would conflict with the given lock. If several locks conflict, the lock with the lowest
    /// start offset is returned.
    LockInTheWay {
        /// The session. Locks that the same owner holds in this session do not count as conflicts.
        session: SessionId,
        /// The lock to test.
        lock: LockRequest,
    },
    /// Lists the files for which a session is registered as a reader, ordered by inode number. The client may not know
    /// about all of these registrations, because the leader creates some of them. When a file's last link is removed
    /// while a client is unresponsive, the leader cannot ask that client whether it has the file open. The leader then
    /// registers the client as a reader, as a precaution.
    KeptForReaders {
        /// The session.
        session: SessionId,
        /// The listing starts after this inode.
        after: InodeId,
        /// The maximum number of inodes to return.
        limit: u32,
    },
    /// Like `Extents`, but limits prefetching: the response contains at most `spare` extents beyond the range that the
    /// client needs now.
    SomeExtents {
        /// The file.
        inode: InodeId,
        /// The start offset, inclusive.
        from: u64,
        /// The end offset, exclusive.
        to: u64,
        /// The end of the range that the client needs now.
        needed_to: u64,
        /// The maximum number of returned extents that begin at or after `needed_to`.
        spare: u32,
    },
    /// Returns the directory entries that come just before and after a name when the names are sorted bytewise. The
    /// name does not have to exist.
    Neighbors {
        /// The directory.
        parent: InodeId,
        /// The name.
        name: Name,
        /// The maximum number of entries on each side of the name. The name's own entry counts toward the entries that
        /// follow. At least 1.
        limit: u32,
    },
    /// Lists directory entries in the byte order of their names. No lease covers the result.
    Scan {
        /// The directory.
        directory: InodeId,
        /// The listing begins with the first name that is not smaller than these bytes.
        from: Bytes,
        /// The maximum number of entries to return. At least 1.
        limit: u32,
    },
    /// Reads several extended attributes of a file together with its first extent.
    Contents {
        /// The file.
        inode: InodeId,
        /// The names of the attributes. More than [`super::publication::CONTENTS_XATTRS_MAX`] are `Invalid`.
        xattrs: Vec<Bytes>,
    },
    /// Returns whether an inode is a directory or has a name below it. No lease covers the result.
    LiesWithin {
        /// The inode.
        inode: InodeId,
        /// The directory.
        top: InodeId,
    },
    /// Lists the directories strictly below a directory that contain [`super::publication::UPLOADS_DIRECTORY`]. No
    /// lease covers the result.
    UploadHolders {
        /// The directory.
        directory: InodeId,
        /// 0, or the position that the previous page has returned.
        from: u64,
    },
    /// Returns the attributes and extents of several files, with leases. The query recalls nothing. It omits inodes that
    /// are not regular files with a name, that the grant does not allow to be read, or whose exclusive lease another
    /// session holds.
    Files {
        /// The files. Those beyond the limit `files_per_query` are omitted.
        inodes: Vec<InodeId>,
    },
    /// Looks up the names that an application is expected to use next. The response has the entries that exist, in the
    /// order of the request. An inode whose exclusive lease another session keeps has no attributes.
    Lookups {
        /// The directory.
        parent: InodeId,
        /// The names. The application is waiting for the first. More than `server_page_entries` are `Invalid`.
        names: Vec<Name>,
        /// Whether to return the attributes of each entry.
        attributes: bool,
        /// Whether the entries will be removed. The leader then starts to recall other sessions' shared leases on them.
        for_removal: bool,
    },
}

crate::requests! {
    Query => QueryResult;
    Lookup | Attributes | Parent -> Attributes: { Attributes(attributes) => attributes }
    ReadLink | Xattr -> Bytes: { Bytes(bytes) => bytes }
    ReadDirectory -> (Vec<DirectoryEntry>, bool, u64): {
        Entries { entries, end, last_cookie } => (entries, end, last_cookie)
    }
    Extents -> (Vec<Extent>, u64): { Extents { extents, complete_to, .. } => (extents, complete_to) }
    Xattrs -> Vec<Bytes>: { Names(names) => names }
    Statfs -> Statfs: { Statfs(statfs) => statfs }
    LockInTheWay -> Option<HeldLock>: { Lock(held) => held }
    KeptForReaders -> Vec<InodeId>: { Inodes(inodes) => inodes }
    SomeExtents -> (Vec<Extent>, u64): { Extents { extents, complete_to, .. } => (extents, complete_to) }
    Neighbors -> (Vec<(Name, InodeId)>, bool, bool): { Neighbors { names, start, end } => (names, start, end) }
    Scan -> (Vec<ScannedName>, bool): { Scanned { entries, end } => (entries, end) }
    Contents -> (Vec<Option<Bytes>>, Option<Vec<Extent>>, DataVersion): {
        Contents { values, extents, data_version } => (values, extents, data_version)
    }
    LiesWithin -> bool: { LiesWithin(is_inside) => is_inside }
    UploadHolders -> (Vec<(InodeId, u32)>, Option<u64>): { UploadHolders { found, next } => (found, next) }
    Files -> Vec<(Attributes, Option<Vec<Extent>>)>: { Files(files) => files }
    Lookups -> Vec<DirectoryEntry>: { Entries { entries, .. } => entries }
}

impl Query {
    /// Returns the inode that the query concerns, if there is one.
    pub fn inode(&self) -> Option<InodeId> {
        match self {
            Self::Lookup { parent, .. } | Self::Lookups { parent, .. } | Self::Neighbors { parent, .. } => {
                Some(*parent)
            }
            Self::Scan { directory, .. } | Self::UploadHolders { directory, .. } => Some(*directory),
            Self::Attributes { inode }
            | Self::ReadLink { inode }
            | Self::ReadDirectory { inode, .. }
            | Self::Extents { inode, .. }
            | Self::SomeExtents { inode, .. }
            | Self::Contents { inode, .. }
            | Self::LiesWithin { inode, .. }
            | Self::Xattr { inode, .. }
            | Self::Xattrs { inode }
            | Self::Parent { inode } => Some(*inode),
            Self::LockInTheWay { lock, .. } => Some(lock.inode),
            Self::Statfs | Self::KeptForReaders { .. } | Self::Files { .. } => None,
        }
    }
}

/// The result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    /// Attributes.
    Attributes(Attributes),
    /// Raw bytes.
    Bytes(Bytes),
    /// Entries of a directory.
    Entries {
        /// The entries. A listing has them in the order of their cookies.
        entries: Vec<DirectoryEntry>,
        /// True if no further entries follow.
        end: bool,
        /// The largest cookie that the directory has assigned.
        last_cookie: u64,
    },
    /// Extents.
    Extents {
        /// The extents in ascending order. Gaps between them are holes.
        extents: Vec<Extent>,
        /// The result includes every requested extent below this offset. `u64::MAX` means that the result is complete.
        complete_to: u64,
        /// The file's length.
        size: u64,
        /// The version of the file's data that the extents belong to.
        data_version: DataVersion,
    },
    /// Names of extended attributes.
    Names(Vec<Bytes>),
    /// The usage of space and inodes.
    Statfs(Statfs),
    /// The conflicting lock, if there is one.
    Lock(Option<HeldLock>),
    /// Inodes.
    Inodes(Vec<InodeId>),
    /// Consecutive entries of a directory. No other entry lies between the first and the last name.
    Neighbors {
        /// The names in ascending order, each with the inode that it refers to.
        names: Vec<(Name, InodeId)>,
        /// True if no entry precedes these entries.
        start: bool,
        /// True if no entry follows these entries.
        end: bool,
    },
    /// Entries of a directory, in the byte order of their names.
    Scanned {
        /// The entries.
        entries: Vec<ScannedName>,
        /// True if no entry follows these entries.
        end: bool,
    },
    /// Extended attributes and data of a file.
    Contents {
        /// The value of each requested attribute, or `None` if it does not exist.
        values: Vec<Option<Bytes>>,
        /// All extents of the file, or `None` if it has extents that do not begin at its start.
        extents: Option<Vec<Extent>>,
        /// The version of the data.
        data_version: DataVersion,
    },
    /// Whether the inode lies within the directory.
    LiesWithin(bool),
    /// A page of the directories that contain uploads. It can be empty even if another page follows.
    UploadHolders {
        /// Each directory, with the number of levels that it lies below the directory of the query.
        found: Vec<(InodeId, u32)>,
        /// The position of the next page, if there is one.
        next: Option<u64>,
    },
    /// The attributes of each file, and all of its extents unless they are too many or do not fit into the response.
    Files(Vec<(Attributes, Option<Vec<Extent>>)>),
}
