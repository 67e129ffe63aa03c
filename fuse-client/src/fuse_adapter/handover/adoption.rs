//! Makes the fuser library serve a FUSE connection that another process has set up. The library insists on receiving
//! FUSE_INIT first, but the kernel sends that request only once. The library therefore gets a socket, from which it
//! reads a replay of the request. The connection then replaces the socket under the same descriptor number, so later
//! requests and responses pass directly between the library and the kernel.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::Arc;

use cairn_client::handover::{Journal, WatchedWrite};
use fuser::{Config, InitFlags, Request, Session};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};

use crate::fuse_adapter::mounting::abilities::Agreement;

/// The opcode of FUSE_INIT, and the size of that request with its header.
const INIT: u32 = 26;
const INIT_BYTES: usize = 104;
/// The major version of the FUSE protocol.
const MAJOR: u32 = 7;
/// FUSE_UNIQUE_RESEND, which the kernel sets in the number of a request that it sends again.
const UNIQUE_RESEND: u64 = 1 << 63;

/// Returns a session that has not started yet, and that continues the connection `device`.
pub(crate) fn adopt<F: fuser::Filesystem>(
    filesystem: F,
    device: BorrowedFd<'_>,
    agreement: Agreement,
    config: Config,
) -> io::Result<Session<F>> {
    let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    rustix::io::write(&ours, &init_request(agreement))?;
    // The library's response stays in the socket, because the kernel already has the original response.
    let session = Session::from_fd(filesystem, theirs, config.acl, config)?;
    // SAFETY: Both descriptors are open. The session keeps its ownership of the descriptor number, and no thread of the
    // session is running yet.
    if unsafe { libc::dup3(device.as_raw_fd(), session.as_fd().as_raw_fd(), libc::O_CLOEXEC) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(session)
}

/// Encodes a FUSE_INIT that offers exactly the agreed capabilities. A newer client therefore cannot assume a capability
/// that the kernel has not enabled for this connection.
fn init_request(agreement: Agreement) -> Vec<u8> {
    let flags = agreement.capabilities | InitFlags::FUSE_INIT_EXT.bits();
    // `struct fuse_in_header` has ten words, of which only the length and the opcode matter here.
    let header = [INIT_BYTES as u32, INIT, 0, 0, 0, 0, 0, 0, 0, 0];
    // `struct fuse_init_in` begins with the version, the read-ahead and the two halves of the flags.
    let body = [MAJOR, agreement.minor, 0, flags as u32, (flags >> 32) as u32];
    let mut request: Vec<u8> = header.into_iter().chain(body).flat_map(u32::to_ne_bytes).collect();
    request.resize(INIT_BYTES, 0);
    request
}

/// Starts to record the outcome of a WRITE, or takes over what a dead client has recorded. Returns `None` if that client
/// may or may not have performed the write.
pub(crate) fn watch_write(journal: &Arc<Journal>, number: u64) -> Option<WatchedWrite> {
    WatchedWrite::begin(journal, number & !UNIQUE_RESEND, number & UNIQUE_RESEND != 0)
}

/// Returns whether a request makes a change that a dead client may already have made. Such a request must fail, because
/// a rename, for example, must not happen twice. Lock requests can be repeated, and a WRITE has [`watch_write`].
pub(crate) fn may_be_done_already(request: &Request, operation: &str) -> bool {
    request.request_id().0 & UNIQUE_RESEND != 0 && is_change(operation)
}

/// Returns whether a kind of request changes the file system, and is not a WRITE.
pub(crate) fn is_change(operation: &str) -> bool {
    matches!(
        operation,
        "setattr"
            | "mknod"
            | "mkdir"
            | "symlink"
            | "link"
            | "create"
            | "tmpfile"
            | "unlink"
            | "rmdir"
            | "rename"
            | "fallocate"
            | "copy_file_range"
            | "setxattr"
            | "removexattr"
    )
}
