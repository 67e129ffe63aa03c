//! Pure conversions between the kernel's data structures and Cairn's data structures.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::SystemTime;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{AllocateMode, Attributes, NewNode, NodeKind, TimeChange, XattrMode};
use fuser::{Errno, FileAttr, FileType, INodeNo, Mode, OpenAccMode, OpenFlags, TimeOrNow};

use cairn_client::calls::errno::fs_errno;
use cairn_client::filesystem::kernel_writes::KernelWrite;
use cairn_client::open_files::OpenOptions;

/// The preferred I/O size that stat(2) reports, in bytes. stdio writes in pieces of this size.
const PREFERRED_IO_BYTES: u32 = 128 << 10;

/// Converts attributes to the kernel's format.
pub(crate) fn file_attr(attributes: &Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(attributes.inode.0),
        size: attributes.size,
        blocks: attributes.allocated.div_ceil(512),
        atime: attributes.atime.to_system(),
        mtime: attributes.mtime.to_system(),
        ctime: attributes.ctime.to_system(),
        crtime: attributes.btime.to_system(),
        kind: file_type(attributes.kind),
        perm: (attributes.mode & 0o7777) as u16,
        nlink: attributes.links,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: attributes.device as u32,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    }
}

/// Returns placeholder attributes for a response in which the kernel reads only the inode number and the file type.
pub(crate) fn no_attr(ino: INodeNo, kind: NodeKind) -> FileAttr {
    FileAttr {
        ino,
        size: 0,
        blocks: 0,
        atime: SystemTime::UNIX_EPOCH,
        mtime: SystemTime::UNIX_EPOCH,
        ctime: SystemTime::UNIX_EPOCH,
        crtime: SystemTime::UNIX_EPOCH,
        kind: file_type(kind),
        perm: 0,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    }
}

pub(crate) fn file_type(kind: NodeKind) -> FileType {
    match kind {
        NodeKind::File => FileType::RegularFile,
        NodeKind::Directory => FileType::Directory,
        NodeKind::Symlink => FileType::Symlink,
        NodeKind::Fifo => FileType::NamedPipe,
        NodeKind::Socket => FileType::Socket,
        NodeKind::CharDevice => FileType::CharDevice,
        NodeKind::BlockDevice => FileType::BlockDevice,
    }
}

pub(crate) fn inode(number: INodeNo) -> InodeId {
    InodeId(number.0)
}

pub(crate) fn name(name: &OsStr) -> Result<Name, Errno> {
    Name::new(bytes(name)).map_err(|error| Errno::from_i32(fs_errno(error)))
}

pub(crate) fn bytes(text: &OsStr) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(crate) fn mode_bits(mode: Mode) -> u32 {
    mode.bits().into()
}

/// Returns the kind of node that mknod(2) should create.
pub(crate) fn new_node(kind: FileType, device: u32) -> Result<NewNode, Errno> {
    match kind {
        FileType::RegularFile => Ok(NewNode::File),
        FileType::NamedPipe => Ok(NewNode::Fifo),
        FileType::Socket => Ok(NewNode::Socket),
        FileType::CharDevice => Ok(NewNode::CharDevice(device.into())),
        FileType::BlockDevice => Ok(NewNode::BlockDevice(device.into())),
        FileType::Directory | FileType::Symlink => Err(Errno::EINVAL),
    }
}

pub(crate) fn open_options(flags: OpenFlags) -> OpenOptions {
    let (access, OpenFlags(flags)) = (flags.acc_mode(), flags);
    let write = access != OpenAccMode::O_RDONLY;
    OpenOptions {
        write,
        write_only: access == OpenAccMode::O_WRONLY,
        append: write && flags & libc::O_APPEND != 0,
        exclusive: flags & libc::O_EXCL != 0,
        truncate: flags & libc::O_TRUNC != 0,
        no_atime: flags & libc::O_NOATIME != 0,
        synchronous: flags & libc::O_DSYNC != 0,
        direct: flags & libc::O_DIRECT != 0,
    }
}

pub(crate) fn time_change(time: TimeOrNow) -> TimeChange {
    match time {
        TimeOrNow::Now => TimeChange::Now,
        TimeOrNow::SpecificTime(time) => TimeChange::At(Timestamp::from_system(time)),
    }
}

/// Converts the flags of fallocate to an allocation mode, and to a flag that says whether the file keeps its size.
/// Returns None for unsupported flags.
pub(crate) fn allocate_mode(flags: i32) -> Option<(AllocateMode, bool)> {
    let keep_size = flags & libc::FALLOC_FL_KEEP_SIZE != 0;
    let mode = match flags & !libc::FALLOC_FL_KEEP_SIZE {
        0 => AllocateMode::Fill,
        libc::FALLOC_FL_ZERO_RANGE => AllocateMode::Zero,
        // Linux allows PUNCH_HOLE only together with KEEP_SIZE.
        libc::FALLOC_FL_PUNCH_HOLE if keep_size => AllocateMode::Punch,
        _ => return None,
    };
    Some((mode, keep_size))
}

pub(crate) fn xattr_mode(flags: i32) -> Result<XattrMode, Errno> {
    const BOTH: i32 = libc::XATTR_CREATE | libc::XATTR_REPLACE;
    match flags {
        0 => Ok(XattrMode::Any),
        libc::XATTR_CREATE => Ok(XattrMode::Create),
        libc::XATTR_REPLACE => Ok(XattrMode::Replace),
        BOTH => Ok(XattrMode::CreateAndReplace),
        _ => Err(Errno::EINVAL),
    }
}

/// Returns whether a read or write bypasses the page cache. Only such a request has a lock owner (`fuse_direct_io`). A
/// request that fills pages or writes pages back never has a lock owner.
pub(crate) fn goes_past_pages(lock_owner: Option<fuser::LockOwner>) -> bool {
    lock_owner.is_some()
}

/// Describes a WRITE.
pub(crate) fn kernel_write(
    (ino, fh): (INodeNo, fuser::FileHandle),
    offset: u64,
    (write_flags, flags): (fuser::WriteFlags, fuser::OpenFlags),
    lock_owner: Option<fuser::LockOwner>,
) -> KernelWrite {
    KernelWrite {
        inode: inode(ino),
        handle: fh.0,
        offset,
        past_pages: goes_past_pages(lock_owner),
        stores_mapping: write_flags.contains(fuser::WriteFlags::FUSE_WRITE_CACHE),
        append: flags.0 & libc::O_APPEND != 0,
        direct: flags.0 & libc::O_DIRECT != 0,
        synchronous: flags.0 & libc::O_DSYNC != 0,
    }
}
