//! Treats files as objects: publishes and removes them atomically on a condition, and lists them in the order of names.
//! [`cairn_proto::protocol::publication`] defines the terms.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::permissions::Permissions;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Mutation, NodeKind, Query};
use cairn_proto::protocol::publication::{
    Condition, Content, LABEL_XATTR, Publication, ScannedEntry, ScannedName, current_label,
};
use cairn_proto::typed;
use cairn_runtime::boxed;
use tokio::sync::Semaphore;

use super::Caller;
use super::cache::MetadataCache;
use super::lookups::Lookups;
use super::router::Router;
use super::shared::Shared;
use super::writeback::Writeback;
use crate::calls::context::check_deadline;
use crate::cluster::ClientError;

/// The number of entries that a listing recalls from other clients at a time. Each lookup is sent again if its response
/// is late, so a whole page of them could keep a slow leader busy with repetitions alone.
const RECALLED_AT_ONCE: usize = 64;

component! {
    /// Publishes, removes and lists objects.
    pub struct Objects {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        router: Arc<Router>,
        lookups: Arc<Lookups>,
        writeback: Arc<Writeback>,
    }
}

impl Objects {
    /// Makes a name refer to new content. The change is atomic, and is durable when the call returns. The condition
    /// takes account of every other client's buffered writes, but not of this client's own.
    #[boxed]
    pub async fn publish(&self, caller: Caller, publication: Publication) -> Result<Attributes, ClientError> {
        self.store_content(caller, &publication.content).await?;
        let publish = typed!(Mutation::Publish(Box::new(publication)));
        Ok(self.cache.observe(self.router.apply(caller.request, publish).await?))
    }

    /// Works like [`Self::publish`] for a file, and sets its permissions as [`Mutation::PublishFile`] describes.
    #[boxed]
    pub async fn publish_file(
        &self,
        caller: Caller,
        new: Publication,
        groups: Vec<u32>,
        source: Option<Permissions>,
    ) -> Result<Attributes, ClientError> {
        self.store_content(caller, &new.content).await?;
        let publish =
            typed!(Mutation::PublishFile { publication: Box::new(new), groups, source: source.map(Box::new) });
        Ok(self.cache.observe(self.router.apply(caller.request, publish).await?))
    }

    async fn store_content(&self, caller: Caller, content: &Content) -> Result<(), ClientError> {
        if let Content::Unnamed(inode) = *content
            && let Some(file) = self.shared.files.get(inode)
        {
            self.writeback.flush_file(caller.request, &file).await?;
            // An earlier flush may have lost data. The file would then have holes where its label describes data.
            if let Some(failure) = file.lock().failures.since(0) {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Removes a file or an empty directory if it meets the condition.
    #[boxed]
    pub async fn remove_if(
        &self,
        caller: Caller,
        parent: InodeId,
        name: Name,
        condition: Condition,
    ) -> Result<(), ClientError> {
        self.router.submit(caller.request, Mutation::RemoveIf { parent, name, condition }).await.map(drop)
    }

    /// Returns at most `limit` entries in the byte order of their names, beginning with the first name that is not
    /// smaller than `from`, and whether they are the last entries. The result is empty only at the end.
    #[boxed]
    pub async fn scan(
        &self,
        caller: Caller,
        directory: InodeId,
        mut from: Bytes,
        limit: u32,
    ) -> Result<(Vec<ScannedEntry>, bool), ClientError> {
        loop {
            let query = typed!(Query::Scan { directory, from, limit });
            let (entries, end) = self.router.ask(caller.request, query).await?;
            from = entries.last().map(|last| [last.name.as_bytes(), b"\0"].concat()).unwrap_or_default().into();
            let permits = Semaphore::new(RECALLED_AT_ONCE);
            let completed = entries.into_iter().map(|entry| self.complete(caller, directory, entry, &permits));
            let mut found = Vec::new();
            for entry in futures::future::join_all(completed).await {
                found.extend(entry?);
            }
            if end || !found.is_empty() {
                return Ok((found, end));
            }
        }
    }

    /// Adds the state that the leader has omitted. The lookup makes the holder of the exclusive lease store its changes.
    /// Returns `None` if the name has been removed in the meantime.
    async fn complete(
        &self,
        caller: Caller,
        directory: InodeId,
        ScannedName { name, mut state }: ScannedName,
        permits: &Semaphore,
    ) -> Result<Option<ScannedEntry>, ClientError> {
        loop {
            if let Some((attributes, label)) = state {
                return Ok(Some(ScannedEntry { name, attributes, label }));
            }
            let _permit = permits.acquire().await;
            check_deadline("list")?;
            let found = match Box::pin(self.lookup_without_prefetch(directory, &name)).await {
                Err(ClientError::Fs(FsError::NotFound)) => return Ok(None),
                found => found?,
            };
            match Box::pin(self.label_of(caller, &found)).await {
                // The inode has been deleted, but the name may refer to its replacement.
                Err(ClientError::Fs(FsError::Stale)) => {}
                label => state = Some((found, label?)),
            }
        }
    }

    /// Looks up one name. A prefetch would recall further files, beyond [`RECALLED_AT_ONCE`].
    async fn lookup_without_prefetch(&self, parent: InodeId, name: &Name) -> Result<Attributes, ClientError> {
        if let Some(answer) = self.cache.try_lookup(parent, name) {
            return answer;
        }
        // Lookups with the same request ID would all be sent again whenever one of their leases is released.
        let found = self.router.ask(RequestId::random(), typed!(Query::Lookup { parent, name: name.clone() })).await?;
        Ok(self.cache.observe(found))
    }

    /// Caches the label of a file, the named extended attributes and, if the file is small, its data. This takes one
    /// query. Errors are ignored, because the calls that need these values report them.
    #[boxed]
    pub async fn prefetch_object(&self, caller: Caller, inode: InodeId, mut xattrs: Vec<Bytes>) {
        xattrs.push(LABEL_XATTR.into());
        drop(self.router.query(caller.request, Query::Contents { inode, xattrs }).await);
    }

    /// Returns whether [`Self::prefetch_object`] would save queries.
    pub fn lacks_label(&self, file: &Attributes) -> bool {
        let is_known = || self.shared.leases.read_cached(|cache, time| cache.xattr(file.inode, LABEL_XATTR, time));
        file.kind == NodeKind::File && file.xattrs.others && is_known().is_none()
    }

    /// Returns the attributes of an inode, and the label that belongs to them. The label is empty if there is none.
    #[boxed]
    pub async fn label(&self, caller: Caller, inode: InodeId) -> Result<(Attributes, Bytes), ClientError> {
        let attributes = self.lookups.attributes(caller.request, inode).await?;
        Ok((attributes, self.label_of(caller, &attributes).await?))
    }

    async fn label_of(&self, caller: Caller, attributes: &Attributes) -> Result<Bytes, ClientError> {
        let inode = attributes.inode;
        // Buffered writes have not raised the data version yet.
        if !attributes.xattrs.others || self.shared.files.get(inode).is_some_and(|file| file.is_dirty()) {
            return Ok(Bytes::new());
        }
        let stored = match self.shared.leases.read_cached(|cache, time| cache.xattr(inode, LABEL_XATTR, time)) {
            Some(stored) => stored,
            None => {
                match self.router.ask(caller.request, typed!(Query::Xattr { inode, name: LABEL_XATTR.into() })).await {
                    Ok(stored) => Some(stored),
                    Err(ClientError::Fs(FsError::NoAttribute)) => None,
                    Err(error) => return Err(error),
                }
            }
        };
        Ok(stored.map(|stored| current_label(attributes, &stored)).unwrap_or_default())
    }
}
