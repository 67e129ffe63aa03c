//! Handles the ioctls of `lsattr` and `chattr`.

use cairn_client::calls::on_behalf_of::on_behalf_of;
use cairn_client::cluster::ClientError;
use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::protocol::FsError;
use fuser::{Errno, ReplyIoctl, Request};
use rustix::ioctl::{Opcode, opcode};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::callers::task_status::Capability;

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
    pub(crate) fn control(&self, request: &Request, inode: InodeId, command: u32, input: &[u8], reply: ReplyIoctl) {
        match command as Opcode {
            GET_FLAGS => self.get_flags(inode, WORD, reply),
            GET_FSXATTR => self.get_flags(inode, FSXATTR, reply),
            SET_FLAGS => self.set_flags(request, inode, WORD.decode(input), reply),
            SET_FSXATTR => self.set_flags(request, inode, FSXATTR.decode(input), reply),
            // This is also the correct response to isatty(3).
            _ => reply.error(Errno::ENOTTY),
        }
    }

    fn get_flags(&self, inode: InodeId, form: Form, reply: ReplyIoctl) {
        let (tree, request) = (self.snapshots.clone(), RequestId::random());
        let work = self.query(move |core| {
            let tree = tree.clone();
            async move {
                match is_tagged(inode) {
                    true => tree.flags(core.snapshots(), request, inode).await,
                    false => core.flags(request, inode).await,
                }
            }
        });
        self.run("ioctl", request, work, move |result| match result {
            Ok(flags) => reply.ioctl(0, &form.encode(flags)),
            Err(errno) => reply.error(errno),
        });
    }

    fn set_flags(&self, request: &Request, inode: InodeId, flags: Option<InodeFlags>, reply: ReplyIoctl) {
        let (serving, caller, task) = (self.serving.clone(), self.identify(request), CallerTask::of(request.pid()));
        let kernel_checks = self.abilities.checks_flags;
        let work = on_behalf_of(caller.uid, async move {
            if is_tagged(inode) {
                return Err(ClientError::ReadOnly);
            }
            let (flags, core) = (flags.ok_or(FsError::NotSupported)?, serving.ready().await?);
            if core.flags(caller.request, inode).await? == flags {
                return Ok(());
            }
            // At best, Linux has checked the capability against flags that another client may have changed since.
            let is_privileged = match task.status() {
                Some(status) => status.has(Capability::LinuxImmutable) && task.shares_user_namespace().await,
                None => caller.uid == 0 && kernel_checks,
            };
            if is_privileged {
                core.set_flags(caller.request, inode, flags).await
            } else {
                Err(FsError::NotPermitted.into())
            }
        });
        self.run("ioctl", caller.request, work, |result| match result {
            Ok(()) => reply.ioctl(0, &[]),
            Err(errno) => reply.error(errno),
        });
    }
}
