//! The inode record. All inodes share the same fixed part. Files additionally store their extent bookkeeping,
//! directories their parent and cookie counter, and devices their device number.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, DataVersion, InodeId};
use cairn_proto::name_rules::DirectoryFields;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, XattrPresence};

use super::wire::{Reader, Writer};
use super::{DirectoryStamps, Record, Versioned};

/// The first cookie (position in a directory listing) of a real entry. Lower cookies are reserved for `.` and `..`.
pub(crate) const FIRST_COOKIE: u64 = 3;

/// Describes truncated extents that have not been removed yet. These are the extents at or after the offset `from`
/// whose commit sequence is below `before`. Such extents are invisible to all readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) from: u64,
    pub(crate) before: CommitSequence,
}

/// An inode. Its number is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inode {
    pub(crate) kind: NodeKind,
    /// The permission, setuid, setgid and sticky bits (mask 07777).
    pub(crate) mode: u32,
    pub(crate) links: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) size: u64,
    pub(crate) atime: Timestamp,
    pub(crate) mtime: Timestamp,
    pub(crate) ctime: Timestamp,
    pub(crate) btime: Timestamp,
    pub(crate) data_version: DataVersion,
    /// The length of the list of extended attribute names, including those of ACLs. Each name counts one extra byte.
    pub(crate) xattr_list_bytes: u32,
    /// Whether the inode has an access ACL with permissions that the mode cannot express.
    pub(crate) access_acl: bool,
    /// For a directory, whether it has a default ACL.
    pub(crate) default_acl: bool,
    /// For a device, its device number.
    pub(crate) device: u64,
    /// For a file, the total length of all stored extents, including those that `trim` hides.
    pub(crate) allocated: u64,
    /// For a file, the truncated extents that are waiting to be removed.
    pub(crate) trim: Option<Trim>,
    /// For a directory, its parent. The root is its own parent.
    pub(crate) parent: InodeId,
    /// For a directory, the cookie of the next new entry.
    pub(crate) next_cookie: u64,
    /// For any other inode, the directory in whose usage it counts. This is `None` until the inode has been counted at
    /// feature level 6. A file that is being assembled from the parts of an upload has `UNCHARGED`.
    pub(crate) charged_to: Option<InodeId>,
    /// What the extended attributes count as. From feature level 7 on, they are added as they are counted.
    pub(crate) xattr_bytes: u64,
    /// For a directory, when the access to it has changed while the trash was in use.
    pub(crate) stamps: Option<Box<DirectoryStamps>>,
}

impl Inode {
    pub(crate) fn is_directory(&self) -> bool {
        self.kind == NodeKind::Directory
    }

    pub(crate) fn is_file(&self) -> bool {
        self.kind == NodeKind::File
    }

    /// Returns the fields of a directory that must be updated when an entry is added or removed.
    pub(crate) fn directory_fields(&mut self) -> DirectoryFields<'_> {
        let Self { size, links, mtime, ctime, data_version, .. } = self;
        DirectoryFields { size, links, mtime, ctime, data_version }
    }

    /// Returns how many names a directory has ever gained. Its version is the sum of its additions and its removals,
    /// and its size is their difference.
    pub(crate) fn additions(&self) -> u64 {
        self.data_version.0.midpoint(self.size)
    }

    /// Returns whether the extent that the command `sequence` wrote at `offset` is still part of the file.
    pub(crate) fn is_live_extent(&self, offset: u64, sequence: CommitSequence) -> bool {
        self.trim.is_none_or(|trim| offset < trim.from || sequence >= trim.before)
    }

    /// Returns the attributes as clients see them.
    pub(crate) fn attributes(&self, inode: InodeId) -> Attributes {
        Attributes {
            inode,
            kind: self.kind,
            mode: self.mode,
            links: self.links,
            uid: self.uid,
            gid: self.gid,
            device: self.device,
            size: self.size,
            allocated: self.allocated,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            btime: self.btime,
            data_version: self.data_version,
            xattrs: self.xattrs(),
        }
    }

    /// Returns whether the inode has an ACL of this kind.
    pub(crate) fn has_acl(&self, kind: AclKind) -> bool {
        match kind {
            AclKind::Access => self.access_acl,
            AclKind::Default => self.default_acl,
        }
    }

    fn xattrs(&self) -> XattrPresence {
        let listed = |kind: AclKind| if self.has_acl(kind) { kind.xattr_name().len() as u32 + 1 } else { 0 };
        XattrPresence {
            access_acl: self.access_acl,
            default_acl: self.default_acl,
            others: self.xattr_list_bytes > AclKind::ALL.into_iter().map(listed).sum(),
        }
    }
}

/// Encodes an inode kind as a byte.
pub(super) fn kind_byte(kind: NodeKind) -> u8 {
    match kind {
        NodeKind::File => 1,
        NodeKind::Directory => 2,
        NodeKind::Symlink => 3,
        NodeKind::Fifo => 4,
        NodeKind::Socket => 5,
        NodeKind::CharDevice => 6,
        NodeKind::BlockDevice => 7,
    }
}

/// Decodes an inode kind from a byte.
pub(super) fn kind_of(byte: u8) -> Option<NodeKind> {
    use NodeKind::{BlockDevice, CharDevice, Directory, Fifo, File, Socket, Symlink};
    [File, Directory, Symlink, Fifo, Socket, CharDevice, BlockDevice].into_iter().find(|k| kind_byte(*k) == byte)
}

impl Versioned for Inode {}

impl Record for Inode {
    const NAME: &'static str = "inode";
    const VERSION: u8 = 2;

    fn version(&self) -> u8 {
        match (self.xattr_bytes, self.charged_to) {
            _ if self.stamps.is_some() => 5,
            (1.., _) => 4,
            (0, Some(_)) => 3,
            (0, None) => Self::VERSION,
        }
    }

    /// Version 3 has the fields of version 2, followed by `{charged directory u64}`. Version 4 adds
    /// `{attribute bytes u64}`. A directory has no charged directory, and therefore never has version 3. Version 5
    /// is version 4 of a directory, followed by its stamps.
    fn write(&self, out: &mut Writer) {
        v2::write(self, out);
        self.charged_to.into_iter().for_each(|directory| out.u64(directory.0));
        if self.version() >= 4 {
            out.u64(self.xattr_bytes);
        }
        if let Some(stamps) = &self.stamps {
            stamps.write(out);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read(input),
            2 => v2::read(input),
            3 => {
                let inode = v2::read(input).filter(|inode| !inode.is_directory())?;
                Some(Inode { charged_to: Some(InodeId(input.u64()?)), ..inode })
            }
            4 => {
                let inode = v2::read(input)?;
                let charged_to = if inode.is_directory() { None } else { Some(InodeId(input.u64()?)) };
                Some(Inode { charged_to, xattr_bytes: input.u64().filter(|bytes| *bytes > 0)?, ..inode })
            }
            5 => {
                let inode = v2::read(input).filter(Inode::is_directory)?;
                Some(Inode {
                    xattr_bytes: input.u64()?,
                    stamps: Some(Box::new(DirectoryStamps::read(input)?)),
                    ..inode
                })
            }
            _ => None,
        }
    }
}

/// Every inode is encoded as `{kind u8}{mode u16}{links u32}{uid u32}{gid u32}{size u64}{atime mtime ctime btime}`
/// `{data version u64}{xattr list u32}`. Each time is encoded as `{seconds i64}{nanos u32}`. Further fields depend on
/// the kind of inode:
///
/// - A file adds `{allocated u64}{trim u8}`. If `trim` is 1, `{from u64}{before u64}` follows.
/// - A directory adds `{parent u64}{next cookie u64}`.
/// - A device adds `{number u64}`.
mod v1 {
    use super::*;

    pub(super) fn write(inode: &Inode, out: &mut Writer) {
        out.u8(kind_byte(inode.kind));
        out.u16((inode.mode & 0o7777) as u16);
        out.u32(inode.links);
        out.u32(inode.uid);
        out.u32(inode.gid);
        out.u64(inode.size);
        out.time(inode.atime);
        out.time(inode.mtime);
        out.time(inode.ctime);
        out.time(inode.btime);
        out.u64(inode.data_version.0);
        out.u32(inode.xattr_list_bytes);
        match inode.kind {
            NodeKind::File => {
                out.u64(inode.allocated);
                match inode.trim {
                    None => out.u8(0),
                    Some(trim) => {
                        out.u8(1);
                        out.u64(trim.from);
                        out.u64(trim.before.0);
                    }
                }
            }
            NodeKind::Directory => {
                out.u64(inode.parent.0);
                out.u64(inode.next_cookie);
            }
            NodeKind::CharDevice | NodeKind::BlockDevice => out.u64(inode.device),
            NodeKind::Symlink | NodeKind::Fifo | NodeKind::Socket => {}
        }
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<Inode> {
        let mut inode = Inode {
            kind: kind_of(input.u8()?)?,
            mode: u32::from(input.u16()?),
            links: input.u32()?,
            uid: input.u32()?,
            gid: input.u32()?,
            size: input.u64()?,
            atime: input.time()?,
            mtime: input.time()?,
            ctime: input.time()?,
            btime: input.time()?,
            data_version: DataVersion(input.u64()?),
            xattr_list_bytes: input.u32()?,
            access_acl: false,
            default_acl: false,
            device: 0,
            allocated: 0,
            trim: None,
            parent: InodeId(0),
            next_cookie: 0,
            charged_to: None,
            xattr_bytes: 0,
            stamps: None,
        };
        match inode.kind {
            NodeKind::File => {
                inode.allocated = input.u64()?;
                inode.trim = match input.u8()? {
                    0 => None,
                    1 => Some(Trim { from: input.u64()?, before: CommitSequence(input.u64()?) }),
                    _ => return None,
                };
            }
            NodeKind::Directory => {
                inode.parent = InodeId(input.u64()?);
                inode.next_cookie = input.u64()?;
            }
            NodeKind::CharDevice | NodeKind::BlockDevice => inode.device = input.u64()?,
            NodeKind::Symlink | NodeKind::Fifo | NodeKind::Socket => {}
        }
        Some(inode)
    }
}

/// Version 2 has the fields of version 1, followed by one byte of flags: 1 for an access ACL and 2 for a default ACL.
mod v2 {
    use super::*;

    const ACCESS: u8 = 1;
    const DEFAULT: u8 = 2;

    pub(super) fn write(inode: &Inode, out: &mut Writer) {
        v1::write(inode, out);
        out.u8(if inode.access_acl { ACCESS } else { 0 } | if inode.default_acl { DEFAULT } else { 0 });
    }

    pub(super) fn read(input: &mut Reader<'_>) -> Option<Inode> {
        let inode = v1::read(input)?;
        let lists = input.u8().filter(|lists| lists & !(ACCESS | DEFAULT) == 0)?;
        Some(Inode { access_acl: lists & ACCESS != 0, default_acl: lists & DEFAULT != 0, ..inode })
    }
}
