//! Converts the results of the `Filesystem` into replies to the kernel.

use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::grant_rules::Need;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use fuser::{Errno, Generation, INodeNo, ReplyData, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyWrite, ReplyXattr};

use super::caches::cache_ttls::CacheTtls;
use super::caches::kernel::Kernel;
use super::caches::name_ttls::Moment;
use super::convert::{file_attr, no_attr};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::cache::CachedName;

/// Unwraps a validated argument, or replies with the error and returns from the handler.
macro_rules! checked {
    ($value:expr, $reply:ident) => {
        match $value {
            Ok(value) => value,
            Err(errno) => return $reply.error(errno),
        }
    };
}
pub(crate) use checked;

/// Returns the conversion for the errors of a call that needs this access. If the grant lacks the ownership or the
/// privileges, the error is EPERM, as on a local file system. EACCES is for missing permission bits.
pub(crate) fn refusal_of(need: Need) -> impl Fn(ClientError) -> ClientError + Copy {
    move |error| match error {
        ClientError::Refused { .. } if matches!(need, Need::Own | Need::Administer) => FsError::NotPermitted.into(),
        other => other,
    }
}

/// Replies to a LOOKUP. The kernel may also cache that the name does not exist.
pub(crate) fn reply_lookup(
    reply: ReplyEntry,
    ttls: &CacheTtls,
    (parent, name): (InodeId, &Name),
    thread: u32,
    result: Result<Attributes, Errno>,
) {
    let _answering = ttls.kernel.answering();
    match result {
        Ok(attributes) => {
            let attribute_ttl = ttls.kernel.lookup_ttl(&attributes, ttls.attributes(&attributes));
            let name_ttl = ttls.found_name((parent, name), Some(&attributes), thread);
            ttls.kernel.lookup_sent((parent, name), &attributes, thread);
            reply.entry_with_ttls(&attribute_ttl, &name_ttl, &file_attr(&attributes), Generation(0));
        }
        Err(errno) if errno == Errno::ENOENT => {
            let name_ttl = ttls.found_name((parent, name), None, thread);
            ttls.kernel.directories.forget(parent, name);
            reply_absent(reply, name_ttl);
        }
        Err(errno) => reply.error(errno),
    }
}

/// Replies to a LOOKUP from the client's cache. The caller must have obtained `since` and `moment` before reading the
/// cache.
pub(crate) fn reply_cached(
    reply: ReplyEntry,
    kernel: &Kernel,
    (parent, name): (InodeId, &Name),
    cached: &CachedName,
    (since, moment, thread): (Instant, Moment, u32),
) {
    let _answering = kernel.answering();
    let name_ttl = kernel.lookup_name_ttl(moment, (parent, name), cached.attributes.as_ref(), thread, cached.name_ttl);
    match &cached.attributes {
        Some(attributes) => {
            let attribute_ttl = kernel.attribute_ttl(attributes, cached.attribute_ttl, since);
            let attribute_ttl = kernel.lookup_ttl(attributes, attribute_ttl);
            kernel.lookup_sent((parent, name), attributes, thread);
            reply.entry_with_ttls(&attribute_ttl, &name_ttl, &file_attr(attributes), Generation(0));
        }
        None => {
            kernel.directories.forget(parent, name);
            reply_absent(reply, name_ttl);
        }
    }
}

fn reply_absent(reply: ReplyEntry, ttl: Duration) {
    if ttl.is_zero() {
        reply.error(Errno::ENOENT);
    } else {
        // Inode 0 tells the kernel to cache a negative entry.
        reply.entry(&ttl, &no_attr(INodeNo(0), NodeKind::File), Generation(0));
    }
}

/// Replies to a request that creates a directory entry. The attributes get a TTL of zero.
pub(crate) fn reply_made(
    reply: ReplyEntry,
    ttls: &CacheTtls,
    parent: InodeId,
    name: &Name,
    result: Result<Attributes, Errno>,
) {
    match result {
        Ok(attributes) => {
            let name_ttl = ttls.new_name((parent, name), attributes.inode);
            ttls.kernel.name_sent(parent, name, &attributes);
            reply.entry_with_ttls(&Duration::ZERO, &name_ttl, &file_attr(&attributes), Generation(0));
        }
        Err(errno) => reply.error(errno),
    }
}

pub(crate) fn reply_empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}

pub(crate) fn reply_data(reply: ReplyData, result: Result<impl AsRef<[u8]>, Errno>) {
    match result {
        Ok(data) => reply.data(data.as_ref()),
        Err(errno) => reply.error(errno),
    }
}

pub(crate) fn reply_offset(reply: ReplyLseek, result: Result<u64, Errno>) {
    match result {
        Ok(offset) => reply.offset(offset),
        Err(errno) => reply.error(errno),
    }
}

pub(crate) fn reply_written(reply: ReplyWrite, result: Result<u32, Errno>) {
    match result {
        Ok(written) => reply.written(written),
        Err(errno) => reply.error(errno),
    }
}

pub(crate) fn reply_xattr(reply: ReplyXattr, size: u32, result: Result<Bytes, Errno>) {
    match result {
        Ok(value) if size == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() > size as usize => reply.error(Errno::ERANGE),
        Ok(value) => reply.data(&value),
        Err(errno) => reply.error(errno),
    }
}
