//! Handles the ioctls of `lsattr` and `chattr`.

use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::protocol::FsError;
use fuser::{Errno, ReplyIoctl};
use rustix::ioctl::{Opcode, opcode};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::callers::task_status::Capability;
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::replies::checked;

const GET_FLAGS: Opcode = opcode::read::<libc::c_long>(b'f', 1);
const SET_FLAGS: Opcode = opcode::write::<libc::c_long>(b'f', 2);
const GET_FSXATTR: Opcode = opcode::read::<[u8; FSXATTR.bytes]>(b'X', 31);
const SET_FSXATTR: Opcode = opcode::write::<[u8; FSXATTR.bytes]>(b'X', 32);

/// One of the two forms in which Linux passes flags. Both begin with a word of 32 bits.
#[derive(Clone, Copy)]
struct Form {
    immutable: u32,
    append_only: u32,
    /// Flags that describe how ext4 stores a file. `chattr` on an overlay reads them from the lower layer.
    ignored: u32,
    /// The size of the part that has a meaning.
    bytes: usize,
}

/// The argument of FS_IOC_GETFLAGS and FS_IOC_SETFLAGS.
const WORD: Form = Form { immutable: 0x10, append_only: 0x20, ignored: 0x100c_1000, bytes: 4 };
/// `struct fsxattr`, the argument of FS_IOC_FSGETXATTR and FS_IOC_FSSETXATTR.
const FSXATTR: Form = Form { immutable: 0x8, append_only: 0x10, ignored: 0, bytes: 28 };

impl Form {
    fn encode(self, flags: InodeFlags) -> Vec<u8> {
        let word = u32::from(flags.immutable) * self.immutable + u32::from(flags.append_only) * self.append_only;
        let mut bytes = word.to_ne_bytes().to_vec();
        bytes.resize(self.bytes, 0);
        bytes
    }

    /// Returns `None` if the argument asks for anything that Cairn does not store.
    fn decode(self, bytes: &[u8]) -> Option<InodeFlags> {
        let (word, rest) = bytes.get(..self.bytes)?.split_first_chunk()?;
        let word = u32::from_ne_bytes(*word);
        let flags = InodeFlags { immutable: word & self.immutable != 0, append_only: word & self.append_only != 0 };
        let unknown = word & !(self.immutable | self.append_only | self.ignored);
        (unknown == 0 && rest.iter().all(|byte| *byte == 0)).then_some(flags)
    }
}

/// Returns whether an IOCTL changes the flags of its inode.
pub(crate) fn sets_flags(command: u32) -> bool {
    matches!(command as Opcode, SET_FLAGS | SET_FSXATTR)
}

impl FuseAdapter {
    /// Handles IOCTL.
    pub(crate) fn control(&self, call: Call, inode: InodeId, command: u32, input: &[u8], reply: ReplyIoctl) {
        match command as Opcode {
            GET_FLAGS => self.get_flags(call, inode, WORD, reply),
            GET_FSXATTR => self.get_flags(call, inode, FSXATTR, reply),
            SET_FLAGS => self.set_flags(call, inode, WORD.decode(input), reply),
            SET_FSXATTR => self.set_flags(call, inode, FSXATTR.decode(input), reply),
            // This is also the correct response to isatty(3).
            _ => reply.error(Errno::ENOTTY),
        }
    }

    fn get_flags(&self, call: Call, inode: InodeId, form: Form, reply: ReplyIoctl) {
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let work = move |core: Core| {
            let tree = tree.clone();
            async move {
                match is_tagged(inode) {
                    true => tree.flags(core.snapshots(), request, inode).await,
                    false => core.lookups.flags(request, inode).await,
                }
            }
        };
        self.query(call, work, move |result| match result {
            Ok(flags) => reply.ioctl(0, &form.encode(flags)),
            Err(errno) => reply.error(errno),
        });
    }

    fn set_flags(&self, mut call: Call, inode: InodeId, flags: Option<InodeFlags>, reply: ReplyIoctl) {
        let flags = checked!(if is_tagged(inode) { Err(Errno::EROFS) } else { flags.ok_or(Errno::EOPNOTSUPP) }, reply);
        let (caller, task) = (self.identify(&mut call), call.task());
        let work = async move |core: Core| {
            if core.lookups.flags(caller.request, inode).await? == flags {
                return Ok(());
            }
            // Linux has checked the capability against flags that another client may have changed since.
            let is_privileged = match task.status() {
                Some(status) => status.has(Capability::LinuxImmutable) && task.shares_user_namespace().await,
                None => caller.uid == 0,
            };
            if is_privileged {
                core.flags.set_flags(caller.request, inode, flags).await
            } else {
                Err(FsError::NotPermitted.into())
            }
        };
        self.perform(call, work, |result| match result {
            Ok(()) => reply.ioctl(0, &[]),
            Err(errno) => reply.error(errno),
        });
    }
}
