//! Handles READDIRPLUS. The response contains directory entries and their attributes, which the kernel may cache for as
//! long as the leases allow.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;
use fuser::{FileAttr, FileHandle, Generation, INodeNo, ReplyDirectoryPlus};
use parking_lot::Mutex;

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::name_ttls::{Moment, Reader};
use crate::fuse_adapter::convert::{file_attr, inode, no_attr};
use crate::fuse_adapter::dispatch::Call;
use cairn_client::filesystem::directories::ListedEntry;

/// The point at which the client checked the leases to compute the TTLs. It consists of the clock time and the number
/// of lease recalls up to that time.
type LeasesRead = (Instant, Moment);

impl FuseAdapter {
    /// Responds with the entries after the cookie `after`.
    pub(crate) fn readdirplus(&self, call: Call, ino: INodeNo, fh: FileHandle, after: u64, reply: ReplyDirectoryPlus) {
        let (kernel, caller, directory) = (self.kernel.clone(), call.caller, inode(ino));
        self.run_listing(call, reply, move |filesystem, mut reply| async move {
            let now = || (Instant::now(), kernel.moment());
            let leases_read = Mutex::new(now());
            // This closure is called before the client checks the leases for the next entries.
            let counting = |begins: bool| {
                if begins {
                    *leases_read.lock() = now();
                }
            };
            let listed = filesystem.directories.list_for_kernel(caller, fh.0, after, counting, |entry| {
                let (attr, ttl) = entry_reply(&kernel, directory, entry, *leases_read.lock());
                let name = OsStr::from_bytes(entry.name);
                let fits = !reply.get().add(entry.cookie, name, &ttl, &attr, Generation(0));
                if let Some(attributes) =
                    entry.attributes.as_ref().filter(|_| fits && entry.kind == NodeKind::Directory)
                    && let Ok(name) = Name::new(entry.name.to_vec())
                {
                    kernel.name_sent(directory, &name, attributes);
                }
                fits
            });
            (listed.await, reply)
        });
    }
}

/// Returns the attributes of an entry in the kernel's format, and their TTL. The entry's own TTL is the longest that
/// the leases allow, and must have been computed no earlier than `read`.
fn entry_reply(kernel: &Kernel, directory: InodeId, entry: &ListedEntry<'_>, read: LeasesRead) -> (FileAttr, Duration) {
    // `.` and `..` have no attributes here, and are not valid `Name`s.
    let Some((attributes, name)) = entry.attributes.as_ref().zip(Name::new(entry.name.to_vec()).ok()) else {
        return (no_attr(INodeNo(entry.inode.0), entry.kind), Duration::ZERO);
    };
    let (since, moment) = read;
    // The kernel uses the same TTL for the entry and its attributes.
    let ttl = kernel.attribute_ttl(attributes, entry.ttl, since);
    let ttl = kernel.name_ttl(moment, (directory, &name), Some(entry.inode), Reader::HoldsDirectory, ttl);
    (file_attr(attributes), ttl)
}
