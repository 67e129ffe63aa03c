//! Handles READDIRPLUS. The response contains directory entries and their attributes, which the kernel may cache for as
//! long as the leases allow.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;
use fuser::{FileAttr, Generation, INodeNo, ReplyDirectoryPlus};
use parking_lot::Mutex;

use super::FuseAdapter;
use super::cache_ttls::CacheTtls;
use super::convert::{file_attr, no_attr};
use super::listing_reply::Unsent;
use super::name_ttls::Moment;
use cairn_client::filesystem::Caller;
use cairn_client::filesystem::directories::ListedEntry;

/// An open directory that is being listed.
pub(super) struct Listing {
    ttls: CacheTtls,
    directory: InodeId,
    handle: u64,
}

/// The point at which the client checked the leases to compute the TTLs. It consists of the clock time and the number
/// of lease recalls up to that time.
type LeasesRead = (Instant, Moment);

impl FuseAdapter {
    pub(super) fn listing(&self, directory: InodeId, handle: u64) -> Listing {
        Listing { ttls: self.cache_ttls(), directory, handle }
    }
}

impl Listing {
    /// Fills `reply` with the entries after the cookie `after`, and returns `reply`.
    pub(super) async fn fill(
        self,
        caller: Caller,
        after: u64,
        mut reply: Unsent<ReplyDirectoryPlus>,
    ) -> (Result<(), ClientError>, Unsent<ReplyDirectoryPlus>) {
        let now = || (Instant::now(), self.ttls.kernel().moment());
        let leases_read = Mutex::new(now());
        // This closure is called before the client checks the leases for the next entries.
        let counting = |begins: bool| {
            if begins {
                *leases_read.lock() = now();
            }
        };
        let filesystem = match self.ttls.serving().ready().await {
            Ok(filesystem) => filesystem,
            Err(error) => return (Err(error), reply),
        };
        let listed = filesystem.list_for_kernel(caller, self.handle, after, counting, |entry| {
            let (attr, ttl) = self.entry_reply(entry, *leases_read.lock());
            let name = OsStr::from_bytes(entry.name);
            let fits = !reply.get().add(attr.ino, entry.cookie, name, &ttl, &attr, Generation(0));
            if let Some(attributes) = entry.attributes.as_ref().filter(|_| fits && entry.kind == NodeKind::Directory)
                && let Ok(name) = Name::new(entry.name.to_vec())
            {
                self.ttls.name_sent(self.directory, &name, attributes);
            }
            fits
        });
        (listed.await, reply)
    }

    /// Returns the attributes of an entry in the kernel's format, and their TTL.
    fn entry_reply(&self, entry: &ListedEntry<'_>, leases_read: LeasesRead) -> (FileAttr, Duration) {
        // `.` and `..` have no attributes here, and are not valid `Name`s.
        let Some((attributes, name)) = entry.attributes.as_ref().zip(Name::new(entry.name.to_vec()).ok()) else {
            return (no_attr(INodeNo(entry.inode.0), entry.kind), Duration::ZERO);
        };
        // The kernel uses the same TTL for the entry and its attributes.
        let ttl = self.ttls.entry((self.directory, &name), entry.inode, entry.ttl, leases_read);
        (file_attr(attributes), ttl)
    }
}
