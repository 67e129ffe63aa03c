//! Implements namespace operations, which create, link, remove and rename directory entries.

use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Mutation, NewNode, NodeKind, OpenMode, Query, RenameMode, TakenFor};
use cairn_proto::typed;
use cairn_runtime::boxed;

use super::Caller;
use super::cache::MetadataCache;
use super::delegation_policy::DelegationPolicy;
use super::delegations::Delegations;
use super::locks::Locks;
use super::lookups::Lookups;
use super::router::Router;
use super::shared::Shared;
use super::writeback::Writeback;
use crate::calls::{outcomes, renamed_inodes};
use crate::cluster::ClientError;

component! {
    /// Changes directory entries.
    pub struct Names {
        shared: Arc<Shared>,
        cache: Arc<MetadataCache>,
        delegations: Arc<Delegations>,
        router: Arc<Router>,
        lookups: Arc<Lookups>,
        policy: Arc<DelegationPolicy>,
        writeback: Arc<Writeback>,
        locks: Arc<Locks>,
    }
}

impl Names {
    /// Creates an inode of any type without opening it.
    #[boxed]
    pub async fn make_node(
        &self,
        caller: Caller,
        parent: InodeId,
        name: Name,
        node: NewNode,
        mode: u32,
    ) -> Result<Attributes, ClientError> {
        let Caller { request, uid, gid, umask, .. } = caller;
        let is_held = matches!(node, NewNode::Directory) && self.shared.settings.delays_names;
        let mutation = typed!(Mutation::Create {
            parent,
            name: name.clone(),
            node,
            mode: mode & 0o7777,
            umask,
            uid,
            gid,
            exclusive: true,
            open: None,
            exclusive_lease: is_held,
        });
        let in_flight = self.shared.leases.lock().begin_exclusive_request();
        let made = self.router.apply(request, mutation).await;
        let held = made.as_ref().ok().and_then(|(attributes, _, exclusive)| exclusive.then_some(attributes.inode));
        self.policy.directory_answered(in_flight, held, Some(parent)).await;
        let (attributes, ..) = made?;
        self.policy.record_create(request, parent, &name).await;
        Ok(self.cache.observe(attributes))
    }

    /// Creates a hard link. The file's buffered data is flushed first, so that the new name is never stored before the
    /// data (guarantee P3).
    #[boxed]
    pub async fn link(
        &self,
        caller: Caller,
        inode: InodeId,
        parent: InodeId,
        name: Name,
    ) -> Result<Attributes, ClientError> {
        self.flush_before_naming(caller, inode).await?;
        match self.router.apply(caller.request, typed!(Mutation::Link { inode, parent, name })).await {
            // Linux gives the same answer if an inode loses its last name during the call.
            Err(ClientError::Fs(FsError::Stale)) if self.cache.repeated_calls().is_current() => {
                Err(FsError::NotFound.into())
            }
            linked => Ok(self.cache.observe(linked?)),
        }
    }

    /// Removes a directory entry that does not refer to a directory.
    #[boxed]
    pub async fn unlink(&self, caller: Caller, parent: InodeId, name: Name) -> Result<(), ClientError> {
        let last = self.cache.try_lookup(parent, &name).and_then(Result::ok).filter(|attributes| attributes.links == 1);
        let mut stored = self.stored_file(caller, parent, &name);
        loop {
            let (mutation, expected) =
                (Mutation::Unlink { parent, name: name.clone() }, Vec::from_iter(stored.clone()));
            match self.policy.submit_expecting(caller.request, mutation, expected).await {
                Ok(_) => break,
                // A directory has taken the name, and the caller must get the usual error.
                Err(ClientError::Fs(FsError::Stale)) if stored.is_some() => stored = None,
                Err(error) => return Err(error),
            }
        }
        // If an earlier attempt has removed the name, it may belong to another file by now.
        if let Some(gone) = last.filter(|_| !outcomes::is_repeated()) {
            self.discard_if_unused(gone.inode, stored.is_some());
            self.cache.unlinked().add(gone);
        }
        Ok(())
    }

    /// Returns the file with this name if its writes are all stored and only an idle registration for writing remains.
    /// The trash would otherwise take the registration as a sign that the file may be incomplete.
    fn stored_file(&self, caller: Caller, parent: InodeId, name: &Name) -> Option<TakenFor> {
        let inode = self.shared.leases.lock().guess(parent, name)?;
        let file = self.shared.files.get(inode)?;
        let is_idle = {
            let mut inner = file.lock();
            let writing = inner.registration(OpenMode::Write);
            writing.is_registered() && !writing.is_used() && inner.buffer.is_stored()
        };
        (is_idle && !self.shared.files.losses.concerns(inode, caller.user())).then(|| TakenFor {
            parent,
            name: name.clone(),
            inode,
        })
    }

    /// Discards the dirty data of a file whose last name has been removed. The data is discarded only if no application
    /// on any client has the file open. This condition ensures that the data can never be read. It is kept if
    /// another name follows its close, because that name may be stored without the removal.
    fn discard_if_unused(&self, inode: InodeId, was_stored: bool) {
        let Some(file) = self.shared.files.get(inode).filter(|_| self.delegations.closes().skip_removed(inode)) else {
            return;
        };
        {
            let mut inner = file.lock();
            // An open that starts after this check cannot read the incomplete data, because it finds that the file is
            // gone ([`OpenReference::came_too_late`]).
            if inner.is_open() || !inner.exclusive_lease.is_unseen(&self.shared.leases.time()) {
                return;
            }
            // The removal has declared the file complete, so a write that raced with it must reach the trash.
            if was_stored && !inner.buffer.is_stored() {
                return;
            }
            inner.discard_removed(|shown| self.cache.unlinked().keep(shown));
        }
        self.shared.files.unmark_if_clean(&file);
    }

    /// Returns the directories that these names refer to in the kernel's dentry cache. Must be called before the
    /// operation first waits.
    fn expected_dentries<const N: usize>(&self, places: [(InodeId, &Name); N]) -> Vec<TakenFor> {
        let kernel = self.shared.kernel();
        let expected = places.into_iter().filter_map(|(parent, name)| {
            Some(TakenFor { parent, name: name.clone(), inode: kernel.expected_directory(parent, name)? })
        });
        expected.collect()
    }

    /// Submits a removal or a rename. If a name refers to another directory than the `expected` one, the call fails with
    /// `Stale`, and Linux repeats it. The repeated call fails only if Linux would mark an existing directory as removed.
    async fn submit_for_kernel(
        &self,
        caller: Caller,
        mutation: Mutation,
        expected: Vec<TakenFor>,
    ) -> Result<(), ClientError> {
        let request = caller.request;
        match self.policy.submit_expecting(request, mutation.clone(), expected.clone()).await {
            Err(ClientError::Fs(FsError::Stale)) if self.cache.repeated_calls().is_current() => {}
            result => return result.map(drop),
        }
        let mut removed = expected.into_iter().find(|taken| match &mutation {
            Mutation::Rename { new_parent, new_name, mode, .. } => {
                mode.replaces() && taken.parent == *new_parent && taken.name == *new_name
            }
            _ => true,
        });
        if let Some(taken) = &removed {
            // A rename's lookup of its target always reaches the client, so the rename could have failed at that time.
            let target = self.cache.repeated_calls().found_at(taken.parent, &taken.name);
            if let Mutation::Rename { parent, name, .. } = &mutation
                && target.is_some_and(|target| target.inode == taken.inode && target.size > 0)
            {
                self.lookups.lookup(caller, *parent, name.clone()).await?;
                return Err(FsError::NotEmpty.into());
            }
            match self.router.query(request, Query::Attributes { inode: taken.inode }).await {
                Ok(_) => {}
                Err(ClientError::Fs(FsError::Stale)) => removed = None,
                Err(error) => return Err(error),
            }
        }
        self.policy.submit_expecting(request, mutation, Vec::from_iter(removed)).await.map(drop)
    }

    /// Removes an empty directory.
    #[boxed]
    pub async fn remove_directory(&self, caller: Caller, parent: InodeId, name: Name) -> Result<(), ClientError> {
        let expected_dentries = self.expected_dentries([(parent, &name)]);
        // The kernel has just looked up the directory, so it is cached.
        let gone = self.cache.try_lookup(parent, &name).and_then(Result::ok);
        self.submit_for_kernel(caller, Mutation::RemoveDirectory { parent, name }, expected_dentries).await?;
        if let Some(gone) = gone {
            self.cache.unlinked().add(gone);
        }
        Ok(())
    }

    /// Renames an entry. A file with uncommitted data is flushed first. After a crash, the new name then has either its
    /// old contents or all of the new contents (guarantee P3).
    #[boxed]
    pub async fn rename(
        &self,
        caller: Caller,
        from: (InodeId, Name),
        to: (InodeId, Name),
        mode: RenameMode,
    ) -> Result<(), ClientError> {
        self.rename_after(caller, from, to, mode, || ()).await.map(drop)
    }

    /// Works like [`Self::rename`], and calls `begin` after the flush, before the rename can take effect. Returns the
    /// result of `begin`, and the inodes that the rename has changed.
    pub async fn rename_after<T>(
        &self,
        caller: Caller,
        (parent, name): (InodeId, Name),
        (new_parent, new_name): (InodeId, Name),
        mode: RenameMode,
        begin: impl FnOnce() -> T,
    ) -> Result<(T, Vec<InodeId>), ClientError> {
        let expected_dentries = self.expected_dentries([(parent, &name), (new_parent, &new_name)]);
        if self.shared.files.any_dirty() || self.shared.files.losses.has_any() || self.shared.locks.keeps_some() {
            self.flush_named(caller, parent, &name).await?;
            if mode == RenameMode::Exchange {
                self.flush_named(caller, new_parent, &new_name).await?;
            }
        }
        let known = |parent, name| self.cache.try_lookup(parent, name).and_then(Result::ok);
        let replaced = if mode.replaces() { known(new_parent, &new_name) } else { None };
        // A rename onto another name of the same inode changes nothing. The target therefore counts as unlinked only if
        // the moved inode is known to be a different inode.
        let moved = replaced.and_then(|_| known(parent, &name)).map(|moved| moved.inode);
        let may_replace_file = mode.replaces() && expected_dentries.is_empty();
        let stored = if may_replace_file { self.stored_file(caller, new_parent, &new_name) } else { None };
        let mutation = Mutation::Rename { parent, name, new_parent, new_name, mode };
        let begun = begin();
        let submit = async {
            if let Some(stored) = stored {
                match self.policy.submit_expecting(caller.request, mutation.clone(), vec![stored]).await {
                    // The target may be gone, which is no reason for the rename to fail.
                    Err(ClientError::Fs(FsError::Stale)) => {}
                    result => return result.map(drop),
                }
            }
            self.submit_for_kernel(caller, mutation, expected_dentries).await
        };
        let (result, changed) = renamed_inodes::of(submit).await;
        result?;
        if let Some(replaced) = replaced.filter(|replaced| moved.is_some_and(|moved| moved != replaced.inode)) {
            self.cache.unlinked().add(replaced);
        }
        Ok((begun, changed))
    }

    /// Flushes a file that is about to get a name. Fails if changes to the file are lost and no fsync has reported
    /// that, because the new name would present the file as complete.
    async fn flush_before_naming(&self, caller: Caller, inode: InodeId) -> Result<(), ClientError> {
        if let Some(file) = self.shared.files.get(inode) {
            self.writeback.flush_ahead(caller.request, &file).await?;
        }
        // No fsync reports a loss for any other kind of inode, which could then never be renamed again.
        let is_incomplete = self.shared.files.losses.concerns(inode, caller.user())
            && self.lookups.attributes(caller.request, inode).await?.kind == NodeKind::File;
        if is_incomplete {
            self.shared.files.losses.barriers.note_refusal(caller.user());
            return Err(FsError::Io.into());
        }
        // An absent client may have locked the file that had the name, and must learn of the locks on this one.
        self.locks.report_locks(caller.request, inode).await
    }

    async fn flush_named(&self, caller: Caller, parent: InodeId, name: &Name) -> Result<(), ClientError> {
        match self.lookups.lookup(caller, parent, name.clone()).await {
            Ok(attributes) => self.flush_before_naming(caller, attributes.inode).await,
            Err(ClientError::Fs(FsError::NotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
