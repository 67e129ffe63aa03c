//! The messages with which clients read the trash, and with which administrators configure and purge it
//! (`docs/design/trash.md`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::extent::Extent;
use crate::ids::{DataVersion, InodeId};
use crate::name::Name;
use crate::protocol::attributes::{Attributes, NodeKind};
use crate::protocol::query::{Query, QueryResult};
use crate::protocol::xattr_presence::XattrPresence;

/// The name under which every live directory shows what has been removed from it.
pub const TRASH_DIRECTORY: &str = ".cairn-trash";
/// The longest retention time, in seconds.
pub const MAX_KEEP_S: u64 = 3650 * 86_400;

/// The name of the entry that stands for the short-lived entries which its directory has lost early.
pub const GAP: &str = ".cairn-expired";

/// The name of the unreadable file that stands for everything that a directory withholds, so that a copy fails. With a
/// dot and a removed name appended, it stands for that name.
pub const WITHHELD: &str = "WITHHELD";
/// The number of these files. No inode of the cluster has it.
pub const WITHHELD_INODE: InodeId = InodeId(0);

/// Returns the attributes of a [`WITHHELD`] file.
pub fn withheld() -> Attributes {
    let time = Timestamp::default();
    Attributes {
        inode: WITHHELD_INODE,
        kind: NodeKind::File,
        mode: 0,
        links: 1,
        uid: 0,
        gid: 0,
        device: 0,
        size: 0,
        allocated: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        data_version: DataVersion(0),
        xattrs: XattrPresence::default(),
    }
}

/// Identifies one removal of a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TrashKey {
    /// The directory that contained the name. It may have been removed, too.
    pub parent: InodeId,
    /// The name.
    pub name: Name,
    /// The number of the removal, which is unique in the cluster. A later removal has a higher number.
    pub id: u64,
}

/// A removed name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashEntry {
    /// What was removed.
    pub key: TrashKey,
    /// The inode that the name referred to.
    pub inode: InodeId,
    /// The inode's kind.
    pub kind: NodeKind,
    /// The time of the removal.
    pub removed: Timestamp,
    /// A counter of the parent that rises whenever a name is added to it, also by a rename. Removals with the same
    /// value had no such change between them.
    pub additions: u64,
    /// Whether a rename or a publication gave the name to another inode in the same step.
    pub replaced: bool,
    /// The attributes of the inode. They are `None` if it is gone for good, or survives only outside the grant.
    pub attributes: Option<Attributes>,
    /// Whether the inode still exists, because it has another name or is open.
    pub survives: bool,
    /// Whether a client had the file open for writing, so that its last writes may be missing.
    pub may_be_incomplete: bool,
    /// Whether the inode is a directory that had a quota, a schedule or a storage class.
    pub has_settings: bool,
    /// Whether the inode is a directory whose contents have bypassed the trash.
    pub was_excluded: bool,
    /// The target of a symlink, or all bytes of a file that consists of one inline extent.
    pub contents: Option<Bytes>,
}

impl TrashEntry {
    /// Returns whether the file has expired early, so that only its name and the time of its removal are left.
    pub fn has_expired(&self) -> bool {
        self.inode == InodeId(0)
    }

    /// Returns whether the entry only says that short-lived entries of its directory have expired early. It has the ID
    /// and the time of the latest one.
    pub fn is_gap(&self) -> bool {
        self.has_expired() && self.key.name.as_bytes() == GAP.as_bytes()
    }
}

/// An existing directory from which names have been removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashDirectory {
    /// The directory.
    pub directory: InodeId,
    /// The names that lead to it from the top of the search.
    pub path: Vec<Name>,
}

/// A page of what `.cairn-trash`, or a removed directory below it, lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShownPage {
    /// The names in byte order, with the attributes of their inodes. It may be empty even if another page follows. A
    /// withheld name that is no secret has the prefix [`WITHHELD`], which does not affect the order.
    pub entries: Vec<(Name, Attributes)>,
    /// Whether a name in the range of this page is withheld, so that only root can restore it.
    pub withholds: bool,
    /// The position of the next page, if there is one.
    pub next: Option<Name>,
}

/// The longest pattern in a [`TrashSearch`], in bytes.
pub const MAX_PATTERN_BYTES: usize = 255;

/// Asks for a page of the entries at and below a path that meet all given conditions, in the order of their removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashSearch {
    /// An existing directory.
    pub top: InodeId,
    /// The names that lead from there to the path, through existing or removed directories.
    pub path: Vec<Name>,
    /// The earliest time of a removal.
    pub since: Option<Timestamp>,
    /// The time that all removals precede.
    pub before: Option<Timestamp>,
    /// A shell pattern for the name.
    pub pattern: Option<String>,
    /// The owner of the inode.
    pub uid: Option<u32>,
    /// The number of the removal.
    pub id: Option<u64>,
    /// The position that the previous page returned.
    pub position: Option<(u64, u64)>,
}

impl TrashSearch {
    /// Returns a search without conditions, for a path from the client's root.
    pub fn at(path: Vec<Name>) -> Self {
        Self { top: InodeId::ROOT, path, since: None, before: None, pattern: None, uid: None, id: None, position: None }
    }

    /// Returns whether an entry has the wanted time and owner.
    pub fn accepts(&self, entry: &TrashEntry) -> bool {
        self.since.is_none_or(|since| entry.removed >= since)
            && self.before.is_none_or(|before| entry.removed < before)
            && self.uid.is_none_or(|uid| entry.attributes.is_some_and(|known| known.uid == uid))
    }
}

/// A page of the results of a [`TrashSearch`]. It may be empty even if another page follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashFinds {
    /// The entries, without the contents of files, and whether the name of each has a later entry.
    pub entries: Vec<(TrashEntry, bool)>,
    /// The removed directories above them. A directory comes before its contents.
    pub removed: Vec<TrashEntry>,
    /// The nearest existing directories above them.
    pub existing: Vec<TrashDirectory>,
    /// The position of the next page, if there is one.
    pub next: Option<(u64, u64)>,
}

/// The period that the trash covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashPeriod {
    /// The leader's time.
    pub now: Timestamp,
    /// The retention time in seconds, which is 0 while the trash is off.
    pub keep_s: u64,
    /// The time at which the trash was last switched on.
    pub enabled: Option<Timestamp>,
    /// The time of the latest removal that has expired, apart from those of short-lived files.
    pub expired: Option<Timestamp>,
    /// The time of the latest removal of a short-lived file that has expired.
    pub short_lived_expired: Option<Timestamp>,
}

/// A client's request about the trash. Except for `Shown` and `Query`, the grant must include the user root. The error
/// is `Stale` if the subject has expired, or if the grant does not cover it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashRequest {
    /// Returns the period that the trash covers, and whether this existing directory lies in an excluded subtree.
    Period(InodeId),
    /// Lists the existing directories of a subtree that have entries, ordered by inode. A page may be empty.
    Directories {
        /// The top of the subtree, which is included.
        top: InodeId,
        /// The position that the previous page returned.
        after: Option<InodeId>,
    },
    /// Lists the entries of an existing or a removed directory. Those of one name are adjacent, with the oldest first.
    Entries {
        /// The directory.
        directory: InodeId,
        /// If given, only the entries with this name are returned.
        name: Option<Name>,
        /// The position that the previous page returned.
        after: Option<TrashKey>,
    },
    /// Reads the extended attributes of an inode.
    Xattrs {
        /// An entry of the inode.
        entry: TrashKey,
        /// The name of the last extended attribute on the previous page.
        after: Option<Bytes>,
    },
    /// Gives a directory those settings of a removed directory that it lacks. The grant must allow writing. The error
    /// is `NotFound` unless the copy lies strictly below the granted directory.
    CopySettings {
        /// The removed directory.
        original: TrashKey,
        /// The copy.
        copy: InodeId,
    },
    /// Reads a page of the extents of a file.
    Extents {
        /// An entry of the file.
        entry: TrashKey,
        /// The offset at which the page begins.
        from: u64,
    },
    /// Lists what users may recover from an existing or a removed directory. The error is `NotSupported` while
    /// browsing is off.
    Shown {
        /// The directory.
        directory: InodeId,
        /// If given, only this name is looked up.
        name: Option<Name>,
        /// The position that the previous page returned.
        after: Option<Name>,
    },
    /// Answers `Attributes`, `Parent`, `ReadLink`, `Extents`, `SomeExtents`, `Xattr` or `Xattrs` about an inode that
    /// `Shown` has returned. The error is `Stale` if it has expired or changed since, or if browsing is off.
    Query(Query),
    /// Searches by time, name, owner or number. The error is `Invalid` for a malformed or overlong pattern.
    Search(Box<TrashSearch>),
    /// Reads the [label](super::publication) of an entry's inode, which is empty if it has none.
    Label(TrashKey),
}

crate::requests! {
    TrashRequest => TrashReply;
    Period -> (TrashPeriod, bool): { Period(period, is_excluded) => (period, is_excluded) }
    Directories -> (Vec<TrashDirectory>, Option<InodeId>): { Directories(page, next) => (page, next) }
    Entries -> (Vec<TrashEntry>, Option<TrashKey>): { Entries(page, next) => (page, next) }
    Xattrs -> (Vec<(Bytes, Bytes)>, bool): { Xattrs(page, more) => (page, more) }
    Extents -> (Vec<Extent>, u64): { Extents(page, end) => (page, end) }
    CopySettings -> (): { Done => () }
    Shown -> ShownPage: { Shown(page) => page }
    Query -> QueryResult: { Answered(answer) => answer }
    Search -> TrashFinds: { Finds(page) => page }
    Label -> Bytes: { Label(label) => label }
}

/// The response to a [`TrashRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashReply {
    /// The request succeeded and has no result.
    Done,
    /// The period, and whether the directory is excluded.
    Period(TrashPeriod, bool),
    /// A page of directories, and the position of the next page if there is one.
    Directories(Vec<TrashDirectory>, Option<InodeId>),
    /// A page of entries, and the position of the next page if there is one.
    Entries(Vec<TrashEntry>, Option<TrashKey>),
    /// A page of names and values that includes the ACLs and is ordered by name, and whether more follow.
    Xattrs(Vec<(Bytes, Bytes)>, bool),
    /// A page of extents, and the offset up to which it is complete.
    Extents(Vec<Extent>, u64),
    /// A page of `.cairn-trash`.
    Shown(ShownPage),
    /// The result of a query.
    Answered(QueryResult),
    /// A page of the results of a search.
    Finds(TrashFinds),
    /// A label.
    Label(Bytes),
}

/// An administrator's request about the trash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashAdminRequest {
    /// Sets the retention time, also for the existing entries.
    Set {
        /// The time in seconds, at most [`MAX_KEEP_S`]. With 0, the trash is off and all entries expire.
        keep_s: u64,
    },
    /// Decides whether later removals in a subtree bypass the trash.
    Exclude {
        /// The absolute path of a directory.
        path: Vec<u8>,
        /// Whether to add the exclusion or to remove it.
        excluded: bool,
    },
    /// Lists the excluded directories, ordered by inode. An empty page is the last.
    Exclusions {
        /// The last directory of the previous page.
        after: Option<InodeId>,
    },
    /// Destroys up to `MAX_LEASES_PER_MESSAGE` entries in the given order, and ignores those that do not exist. The
    /// contents of a directory must come before the directory.
    Purge(Vec<TrashKey>),
    /// Returns the totals. It needs no quorum.
    Summary,
    /// Decides whether mounts show `.cairn-trash`.
    Browse {
        /// Whether they do. They show only what has been removed since browsing was last off.
        on: bool,
    },
    /// Returns whether mounts show `.cairn-trash`. It needs no quorum.
    Browsable,
    /// Counts those entries in a page of the whole trash that a retention time would destroy at once.
    Older {
        /// The retention time in seconds.
        keep_s: u64,
        /// The position from the previous page.
        after: Option<TrashKey>,
    },
}

/// The response to a [`TrashAdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashAdminReply {
    /// The request succeeded and has no result.
    Done,
    /// Directories with their absolute paths. A path is `None` if the directory is nested too deeply.
    Exclusions(Vec<(InodeId, Option<Vec<u8>>)>),
    /// The totals.
    Summary(TrashSummary),
    /// Whether mounts show `.cairn-trash`.
    Browsable(bool),
    /// What a page of the trash has of old entries.
    Older {
        /// Their number.
        entries: u64,
        /// Their share of [`TrashSummary::bytes`].
        bytes: u64,
        /// The position of the next page, or `None` after the last page.
        next: Option<TrashKey>,
    },
}

/// Why entries expire before their time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrashPressure {
    /// The trash has too many entries.
    Entries,
    /// Writes or repairs need the space.
    Space,
}

/// What the trash holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashSummary {
    /// The period that it covers.
    pub period: TrashPeriod,
    /// The number of removed names.
    pub entries: u64,
    /// The allocated bytes of the removed files, before replication and deduplication.
    pub bytes: u64,
    /// The time of the oldest removal.
    pub oldest: Option<Timestamp>,
    /// When entries last expired before their time, and why.
    pub early_expiry: Option<(Timestamp, TrashPressure)>,
}
