//! Decides how long the kernel may cache a response (its TTL). The kernel may cache only what a lease covers, and never
//! for longer than the lease. In addition, the lease may be recalled while a response is in flight. The response gets a
//! TTL only if that race cannot leave stale data in the kernel. Under these two rules, the kernel may cache the
//! following:
//!
//! - Attributes in responses to GETATTR, LOOKUP and READDIRPLUS. The kernel caches the response to a mutation (SETATTR,
//!   CREATE, LINK…) even if the inode was invalidated in the meantime, so those attributes have a TTL of zero.
//! - ACLs in responses to GETXATTR, if a lease covers them (see [`CacheTtls::acl`]).
//! - Directory entries in responses to lookups and creates, and in listings (see [`super::name_ttls`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::Attributes;

use super::kernel::Kernel;
use super::name_ttls::Reader;
use crate::fuse_adapter::FuseAdapter;
use cairn_client::filesystem::Filesystem;
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::lifecycle::serving::Serving;

/// Decides the TTLs of responses.
#[derive(Clone)]
pub(crate) struct CacheTtls {
    serving: Arc<Serving>,
    pub(crate) kernel: Arc<Kernel>,
}

impl FuseAdapter {
    pub(crate) fn cache_ttls(&self) -> CacheTtls {
        CacheTtls { serving: self.serving.clone(), kernel: self.kernel.clone() }
    }
}

impl CacheTtls {
    /// Returns the `Filesystem` that currently serves requests. Results from the `Filesystem` of a previous session get
    /// no TTL.
    pub(crate) fn core(&self) -> Arc<Filesystem> {
        self.serving.core()
    }

    /// Returns the TTL for attributes that are about to be sent.
    pub(crate) fn attributes(&self, shown: &Attributes) -> Duration {
        let since = Instant::now();
        self.kernel.attribute_ttl(shown, self.core().cache.attribute_ttl_of(shown), since)
    }

    /// Ensures that the kernel does not cache an ACL that no lease covers. Must be called before an ACL is sent to the
    /// kernel. Pass `None` before responding that there is no ACL. The kernel caches an ACL until the client
    /// invalidates it. Normally the client does that when the lease is recalled. If no lease covers the ACL, no recall
    /// will come, so this function sends an invalidation now. The kernel then does not cache the response.
    pub(crate) fn acl(&self, inode: InodeId, name: &[u8], value: Option<&Bytes>) {
        if !self.core().cache.let_kernel_cache_acl(inode, name, value) {
            self.kernel.invalidate_acls(inode);
        }
    }

    /// Returns the TTL for the entry of an inode that has just been created or linked.
    pub(crate) fn new_name(&self, place: (InodeId, &Name), inode: InodeId) -> Duration {
        let moment = self.kernel.moment();
        let ttl = self.core().cache.name_ttl(place.0, place.1, Some(inode));
        let ttl = self.kernel.name_ttl(moment, place, Some(inode), Reader::HoldsDirectory, ttl);
        if ttl.is_zero() {
            self.kernel.take_name(place);
        }
        ttl
    }

    /// Returns the TTL for the entry in the response to a thread's LOOKUP.
    pub(crate) fn found_name(&self, place: (InodeId, &Name), found: Option<&Attributes>, thread: u32) -> Duration {
        let moment = self.kernel.moment();
        let ttl = self.core().cache.name_ttl(place.0, place.1, found.map(|found| found.inode));
        self.kernel.lookup_name_ttl(moment, place, found, thread, ttl)
    }
}
