//! Implements lookups and namespace operations. Whatever leases cover is served from memory, and everything else is one
//! linearizable request to the metadata group.

use std::sync::Arc;

use crate::cluster::ClientError;
use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    Attributes, Mutation, MutationResult, NewNode, Query, QueryResult, RenameMode, TakenFor,
};

use super::{Caller, Filesystem};
use crate::backend::unexpected;

impl Filesystem {
    /// Returns the attributes of the inode that a name refers to.
    pub async fn lookup(&self, caller: Caller, parent: InodeId, name: Name) -> Result<Attributes, ClientError> {
        if let Some(answer) = self.try_lookup(parent, &name) {
            return answer;
        }
        self.bring_neighbours(caller.request, parent, &name).await;
        if let Some(answer) = self.try_lookup(parent, &name) {
            return answer;
        }
        match self.query(caller.request, Query::Lookup { parent, name }).await? {
            QueryResult::Attributes(attributes) => Ok(self.observe(attributes)),
            _ => Err(unexpected("a lookup")),
        }
    }

    /// Creates an inode of any type without opening it.
    pub async fn make_node(
        &self,
        caller: Caller,
        parent: InodeId,
        name: Name,
        node: NewNode,
        mode: u32,
    ) -> Result<Attributes, ClientError> {
        let Caller { request, uid, gid, umask, .. } = caller;
        let is_held = matches!(node, NewNode::Directory) && self.settings.delays_names;
        let mutation = Mutation::Create {
            parent,
            name,
            node,
            mode: mode & 0o7777,
            umask,
            uid,
            gid,
            exclusive: true,
            open: None,
            exclusive_lease: is_held,
        };
        let in_flight = self.leases.lock().begin_exclusive_request();
        let made = self.submit(request, mutation).await;
        let held = match &made {
            Ok(MutationResult::Node { attributes, exclusive: true, .. }) => Some(attributes.inode),
            _ => None,
        };
        self.directory_answered(in_flight, held).await;
        match made? {
            MutationResult::Node { attributes, .. } => {
                self.has_made_name(request, parent).await;
                Ok(self.observe(attributes))
            }
            _ => Err(unexpected("a create request")),
        }
    }

    /// Creates a hard link. The file's buffered data is flushed first, so that data is stored before names (P3).
    pub async fn link(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        parent: InodeId,
        name: Name,
    ) -> Result<Attributes, ClientError> {
        if let Some(file) = self.files.get(inode) {
            self.flush_ahead(caller.request, &file).await?;
        }
        match self.submit(caller.request, Mutation::Link { inode, parent, name }).await? {
            MutationResult::Node { attributes, .. } => Ok(self.observe(attributes)),
            _ => Err(unexpected("a link request")),
        }
    }

    /// Removes a name of anything but a directory.
    pub async fn unlink(&self, caller: Caller, parent: InodeId, name: Name) -> Result<(), ClientError> {
        let last = self.try_lookup(parent, &name).and_then(Result::ok).filter(|attributes| attributes.links == 1);
        self.submit(caller.request, Mutation::Unlink { parent, name }).await?;
        if let Some(gone) = last {
            self.discard_if_unused(gone.inode);
            self.unlinked.add(gone);
        }
        Ok(())
    }

    /// Discards the dirty data of a file whose last name has been removed. It does so only if no application on any
    /// client has the file open, because the data can then never be read.
    fn discard_if_unused(&self, inode: InodeId) {
        let Some(file) = self.files.get(inode) else { return };
        {
            let mut inner = file.lock();
            // A later open finds that the file is gone ([`OpenReference::came_too_late`]).
            if inner.is_open() || !inner.exclusive_lease.is_unseen(&self.leases.time()) {
                return;
            }
            // An older response may still be in flight, and would show the file without these bytes.
            if let Some(known) = inner.known.filter(|_| !inner.is_clean()) {
                inner.discarded = Some(self.unlinked.keep(inner.shown(known)));
            }
            inner.dirty.clear();
            inner.pending = None;
        }
        self.files.unmark_if_clean(&file);
    }

    /// Returns the expected dentries: the directories that these names refer to in the kernel's cache. Must be called
    /// before the operation first waits.
    fn expected_dentries<const N: usize>(&self, places: [(InodeId, &Name); N]) -> Vec<TakenFor> {
        let kernel = self.kernel();
        let expected = places.into_iter().filter_map(|(parent, name)| {
            Some(TakenFor { parent, name: name.clone(), inode: kernel.expected_directory(parent, name)? })
        });
        expected.collect()
    }

    /// Removes an empty directory.
    pub async fn remove_directory(&self, caller: Caller, parent: InodeId, name: Name) -> Result<(), ClientError> {
        let expected_dentries = self.expected_dentries([(parent, &name)]);
        // The kernel has just looked up the directory, so it is cached.
        let gone = self.try_lookup(parent, &name).and_then(Result::ok);
        self.submit_expecting(caller.request, Mutation::RemoveDirectory { parent, name }, expected_dentries).await?;
        if let Some(gone) = gone {
            self.unlinked.add(gone);
        }
        Ok(())
    }

    /// Renames an entry. A file with uncommitted data is flushed first, so that after a crash the new name has either
    /// its old contents or all of the new contents (P3).
    pub async fn rename(
        self: &Arc<Self>,
        caller: Caller,
        (parent, name): (InodeId, Name),
        (new_parent, new_name): (InodeId, Name),
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        let expected_dentries = self.expected_dentries([(parent, &name), (new_parent, &new_name)]);
        if self.files.any_dirty() {
            self.flush_named(caller, parent, &name).await?;
            if mode == RenameMode::Exchange {
                self.flush_named(caller, new_parent, &new_name).await?;
            }
        }
        let known = |parent, name| self.try_lookup(parent, name).and_then(Result::ok);
        let replaced = if mode == RenameMode::Replace { known(new_parent, &new_name) } else { None };
        // A rename onto another name of the same inode changes nothing.
        let moved = replaced.and_then(|_| known(parent, &name)).map(|moved| moved.inode);
        let mutation = Mutation::Rename { parent, name, new_parent, new_name, mode };
        self.submit_expecting(caller.request, mutation, expected_dentries).await?;
        if let Some(replaced) = replaced.filter(|replaced| moved.is_some_and(|moved| moved != replaced.inode)) {
            self.unlinked.add(replaced);
        }
        Ok(())
    }

    async fn flush_named(self: &Arc<Self>, caller: Caller, parent: InodeId, name: &Name) -> Result<(), ClientError> {
        match self.lookup(caller, parent, name.clone()).await {
            Ok(attributes) => match self.files.get(attributes.inode) {
                Some(file) => self.flush_ahead(caller.request, &file).await,
                None => Ok(()),
            },
            Err(ClientError::Fs(FsError::NotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the target of a symlink.
    pub async fn read_link(&self, caller: Caller, inode: InodeId) -> Result<Bytes, ClientError> {
        let target = match self.try_read_link(inode) {
            Some(target) => target,
            None => match self.query(caller.request, Query::ReadLink { inode }).await? {
                QueryResult::Bytes(target) => target,
                _ => return Err(unexpected("a readlink request")),
            },
        };
        self.accessed(inode);
        Ok(target)
    }
}
