//! TTLs: how long the kernel may cache an answer. Only what a lease covers, never longer than the lease, and only in
//! answers whose race with a recall the kernel itself decides rightly:
//!
//! - attributes in answers to GETATTR, LOOKUP and READDIRPLUS. An answer to a mutation (SETATTR, CREATE, LINK…) the
//!   kernel takes in also if the inode was invalidated meanwhile, so its TTL is zero;
//! - access control lists in answers to GETXATTR, if a lease covers them (see [`CacheTtls::acl`]);
//! - names in answers to lookups and creates, and in listings (see [`super::name_ttls`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_common::ids::InodeId;
use cairn_common::name::Name;
use cairn_common::protocol::metadata::Attributes;

use super::FuseAdapter;
use super::kernel::Kernel;
use super::name_ttls::{Moment, Reader};
use crate::filesystem::Filesystem;
use crate::kernel_caches::KernelCaches;
use crate::serving::Serving;

/// Decides the TTLs of answers.
#[derive(Clone)]
pub(super) struct CacheTtls {
    serving: Arc<Serving>,
    kernel: Arc<Kernel>,
}

impl FuseAdapter {
    pub(super) fn cache_ttls(&self) -> CacheTtls {
        CacheTtls { serving: self.serving.clone(), kernel: self.kernel.clone() }
    }
}

impl CacheTtls {
    /// The core that serves now. What another one has answered is worth no TTL.
    pub(super) fn core(&self) -> Arc<Filesystem> {
        self.serving.core()
    }

    pub(super) fn serving(&self) -> &Serving {
        &self.serving
    }

    pub(super) fn kernel(&self) -> &Kernel {
        &self.kernel
    }

    /// For attributes that are about to be sent.
    pub(super) fn attributes(&self, shown: &Attributes) -> Duration {
        let since = Instant::now();
        self.kernel.attribute_ttl(shown.inode, self.core().attribute_ttl_of(shown), since)
    }

    /// An access control list is about to be sent, or (None) that there is none. The kernel caches it until it is
    /// invalidated; where no recall would do that, it is invalidated now, and the kernel does not cache the answer.
    pub(super) fn acl(&self, inode: InodeId, name: &[u8], value: Option<&Bytes>) {
        if !self.core().let_kernel_cache_acl(inode, name, value) {
            self.kernel.invalidate_acls(inode);
        }
    }

    /// For an entry of a listing. `ttl`: what leases allow, read no earlier than `since`.
    pub(super) fn entry(
        &self,
        place: (InodeId, &Name),
        inode: InodeId,
        ttl: Duration,
        (since, moment): (Instant, Moment),
    ) -> Duration {
        let ttl = self.kernel.attribute_ttl(inode, ttl, since);
        self.kernel.name_ttl(moment, place, Some(inode), Reader::HoldsDirectory, ttl)
    }

    /// The kernel is about to get the answer that the name stands for an inode with these attributes.
    pub(super) fn name_sent(&self, parent: InodeId, name: &Name, attributes: &Attributes) {
        self.kernel.name_sent(parent, name, attributes);
    }

    /// The kernel is about to get the answer that there is no such name.
    pub(super) fn absence_sent(&self, parent: InodeId, name: &Name) {
        self.kernel.directories.forget(parent, name);
    }

    /// For a name that is about to be sent.
    pub(super) fn name(&self, place: (InodeId, &Name), stands_for: Option<InodeId>, reader: Reader) -> Duration {
        let moment = self.kernel.moment();
        let ttl = self.core().name_ttl(place.0, place.1, stands_for);
        self.kernel.name_ttl(moment, place, stands_for, reader, ttl)
    }
}
