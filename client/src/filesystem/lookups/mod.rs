//! Looks up directory entries, attributes, symlink targets and extended attributes. Metadata that is covered by a lease
//! is served from memory. Any other lookup takes one linearizable query.

mod attribute_prefetch;
pub(super) mod numbered_names;
mod omitted_files;

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::mode::CAPABILITY_XATTR;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Query, Statfs};
use cairn_proto::protocol::quotas::TightestLimits;
use cairn_proto::typed;
use cairn_runtime::boxed;
use parking_lot::Mutex;

use self::attribute_prefetch::AttributePrefetch;
use self::omitted_files::OmittedFiles;
use super::Caller;
use super::access_times::AccessTimes;
use super::cache::MetadataCache;
use super::router::Router;
use super::shared::Shared;
use super::usage::Space;
use crate::cluster::ClientError;
use crate::xattrs::usage;
use crate::xattrs::xattr_names::{flags_in, join_names};

component! {
    /// Reads metadata from the cache or from the cluster.
    pub struct Lookups {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        router: Arc<Router>,
        access_times: Arc<AccessTimes>,
    } with {
        prefetch: AttributePrefetch = AttributePrefetch::default(),
        omitted: Mutex<OmittedFiles> = Mutex::default(),
    }
}

impl Lookups {
    /// Returns the attributes of the inode that a name refers to.
    #[boxed]
    pub async fn lookup(&self, caller: Caller, parent: InodeId, name: Name) -> Result<Attributes, ClientError> {
        if let Some(answer) = self.cache.try_lookup(parent, &name) {
            return answer;
        }
        self.prefetch_attributes(caller.request, parent, &name).await;
        if self.shared.leases.read_cached(|cache, time| cache.name(parent, &name, time)).is_none() {
            self.router.fetch_neighbors(caller.request, parent, &name).await;
        }
        let answer = match self.cache.try_lookup(parent, &name) {
            Some(answer) => answer,
            None => {
                let query = typed!(Query::Lookup { parent, name: name.clone() });
                let found = self.router.ask(caller.request, query).await;
                found.inspect(|found| self.recall_omitted(found.inode)).map(|found| self.cache.observe(found))
            }
        };
        self.prefetch.looked_up(parent, name, answer.is_ok());
        answer
    }

    /// Returns the attributes of an inode.
    pub async fn attributes(&self, request: RequestId, inode: InodeId) -> Result<Attributes, ClientError> {
        match self.cache.try_attributes(inode) {
            Some(attributes) => Ok(attributes),
            None => self.ask_attributes(request, inode).await,
        }
    }

    /// Works like [`Self::attributes`] without the cache, which cannot make the stale attributes of a file certain.
    pub(super) async fn ask_attributes(&self, request: RequestId, inode: InodeId) -> Result<Attributes, ClientError> {
        self.recall_omitted(inode);
        let file = self.shared.files.get(inode);
        let asked = file.as_ref().map(|file| file.lock().known.marks());
        let fresh = match self.router.ask(request, typed!(Query::Attributes { inode })).await {
            // A removed inode may still be in use.
            Err(error @ ClientError::Fs(FsError::Stale)) => return self.cache.gone(inode).ok_or(error),
            result => result?,
        };
        Ok(match file.zip(asked) {
            Some((file, asked)) => file.observe_answer(fresh, asked),
            None => self.cache.observe(fresh),
        })
    }

    /// Returns the target of a symlink.
    #[boxed]
    pub async fn read_link(&self, caller: Caller, inode: InodeId) -> Result<Bytes, ClientError> {
        let target = match self.cache.repeated_calls().target(inode) {
            Some(target) => target,
            None => self.target(caller.request, inode).await?,
        };
        self.access_times.accessed(inode);
        Ok(target)
    }

    /// Works like [`Self::read_link`], but does not count as an access.
    pub(super) async fn target(&self, request: RequestId, inode: InodeId) -> Result<Bytes, ClientError> {
        match self.cache.try_read_link(inode) {
            Some(target) => Ok(target),
            None => self.router.ask(request, typed!(Query::ReadLink { inode })).await,
        }
    }

    /// Returns the value of an extended attribute.
    #[boxed]
    pub async fn xattr(&self, caller: Caller, inode: InodeId, name: Bytes) -> Result<Bytes, ClientError> {
        if let Some(value) = usage::value_of(&name) {
            let found = Box::pin(self.router.usage(caller.request, inode)).await?;
            return Ok(value(found.used.ok_or(FsError::NoAttribute)?, found.quota).into());
        }
        if let Some(answer) = self.cache.try_xattr(inode, &name) {
            return answer;
        }
        let capability_of = if name == CAPABILITY_XATTR { self.shared.files.get(inode) } else { None };
        let asked = capability_of.as_ref().map(|file| file.lock().known.marks());
        let value = match self.router.ask(caller.request, typed!(Query::Xattr { inode, name: name.clone() })).await {
            // Linux asks for the ACL of a removed inode too, whenever it checks a permission.
            Err(ClientError::Fs(FsError::Stale))
                if self.cache.gone(inode).is_some_and(|last| !last.xattrs.may_have(&name)) =>
            {
                return Err(FsError::NoAttribute.into());
            }
            value => value.map_err(|error| self.cache.unless_removed_directory(inode, error)),
        };
        if let (Err(ClientError::Fs(FsError::NoAttribute)), Some(file), Some(asked)) = (&value, capability_of, asked) {
            file.lock().known.confirm_no_capability(asked);
        }
        value
    }

    /// Returns the flags of an inode.
    #[boxed]
    pub async fn flags(&self, request: RequestId, inode: InodeId) -> Result<InodeFlags, ClientError> {
        match self.cache.try_flags(inode) {
            Some(flags) => Ok(flags),
            None => flags_in(self.router.ask(request, typed!(Query::Xattr { inode, name: FLAGS_XATTR.into() })).await),
        }
    }

    /// Returns the names of all extended attributes, each followed by a NUL. Names in the `trusted.` namespace are
    /// included only if `shows_trusted` is set.
    #[boxed]
    pub async fn xattr_names(&self, caller: Caller, inode: InodeId, shows_trusted: bool) -> Result<Bytes, ClientError> {
        let remembered = self.shared.leases.read_cached(|cache, time| cache.xattr_names(inode, time));
        let names = match remembered {
            Some(names) => names,
            None => match self.router.ask(caller.request, typed!(Query::Xattrs { inode })).await {
                Err(ClientError::Fs(FsError::Stale))
                    if self.cache.gone(inode).is_some_and(|last| !last.xattrs.any()) =>
                {
                    return Ok(Bytes::new());
                }
                names => names.map_err(|error| self.cache.unless_removed_directory(inode, error))?,
            },
        };
        Ok(join_names(&names, shows_trusted))
    }

    /// Returns the space and the inodes that are left for an inode, within the quotas above it.
    #[boxed]
    pub async fn space(&self, caller: Caller, inode: InodeId) -> Result<Space, ClientError> {
        let (cluster, limits) = futures::join!(self.statfs(caller), self.limits(caller, inode));
        Ok(Space::within(cluster?, limits?))
    }

    /// Returns whether a quota leaves at most `free` bytes for an inode. The leader then refuses a larger allocation.
    pub(super) async fn is_limited_to(&self, caller: Caller, inode: InodeId, free: u64) -> Result<bool, ClientError> {
        Ok(self.limits(caller, inode).await?.bytes.is_some_and(|bytes| bytes.free() <= free))
    }

    /// Returns the limits that apply to an inode. There are none if the inode has been removed or has left the granted
    /// directory.
    async fn limits(&self, caller: Caller, inode: InodeId) -> Result<TightestLimits, ClientError> {
        match self.router.usage(caller.request, inode).await {
            Ok(usage) => Ok(usage.tightest),
            Err(ClientError::Fs(FsError::Stale) | ClientError::Refused { .. }) => Ok(TightestLimits::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns the usage of space and inodes, within the byte quota of the granted directory.
    #[boxed]
    pub async fn statfs(&self, caller: Caller) -> Result<Statfs, ClientError> {
        self.router.ask(caller.request, typed!(Query::Statfs)).await
    }
}
