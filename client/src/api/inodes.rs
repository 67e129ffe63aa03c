//! Opens files, and reads and changes inodes and directory entries. The reads take leases, and are served from the
//! cache if possible.

use std::future::ready;
use std::path::Path;

use bytes::Bytes;
use cairn_proto::extent::BlockReference;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::name::Name;
use cairn_proto::permissions::Permissions;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AttributeChanges, Attributes, MetadataRequest, NewNode, NodeKind, Query, RenameMode, XattrMode,
};
use cairn_proto::protocol::publication::{Condition, Content, Publication, ScannedEntry};
use cairn_proto::protocol::quotas::InodeUsage;
use cairn_proto::typed;

use super::{Call, Client, OpenFile, Resolved, View, parts_of};
use crate::cluster::ClientError;
use crate::filesystem::usage::Space;
use crate::filesystem::{Caller, CallerGroups};
use crate::open_files::OpenOptions;
use crate::snapshots::SnapshotFile;

/// Defines methods that run the method of the same name of a component. The text names them in a timeout.
macro_rules! calls {
    ($($(#[$doc:meta])* $what:literal fn $part:ident.$name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        impl Client {
            $($(#[$doc])*
            pub fn $name(&self, $($argument: $kind),*) -> Call<$result> {
                self.run($what, move |core, caller| async move { core.$part.$name(caller, $($argument),*).await })
            })*
        }
    };
}

calls! {
    /// Returns the attributes of an inode, and the label that belongs to them.
    "getxattr" fn objects.label(inode: InodeId) -> (Attributes, Bytes);
    /// Changes the attributes of an inode.
    "setattr" fn updates.set_attributes(inode: InodeId, changes: AttributeChanges) -> Attributes;
    /// Sets and clears bits of a mode, without undoing a concurrent change of the others.
    "chmod" fn updates.change_mode(inode: InodeId, set: u32, clear: u32) -> Attributes;
    /// Returns the capacity and the free space, within the quotas that apply to an inode.
    "statfs" fn lookups.space(inode: InodeId) -> Space;
    /// Creates an inode with one name.
    "mknod" fn names.make_node(parent: InodeId, name: Name, node: NewNode, mode: u32) -> Attributes;
    /// Gives a file another name.
    "link" fn names.link(inode: InodeId, parent: InodeId, name: Name) -> Attributes;
    /// Renames an entry atomically.
    "rename" fn names.rename(from: (InodeId, Name), to: (InodeId, Name), mode: RenameMode) -> ();
    /// Removes an entry that is not a directory.
    "unlink" fn names.unlink(parent: InodeId, name: Name) -> ();
    /// Removes an empty directory.
    "rmdir" fn names.remove_directory(parent: InodeId, name: Name) -> ();
    /// Removes a file or an empty directory if a condition holds.
    "remove" fn objects.remove_if(parent: InodeId, name: Name, condition: Condition) -> ();
}

impl Client {
    /// Returns the attributes of an inode.
    pub fn attributes(&self, inode: InodeId) -> Call<Attributes> {
        if let Some(known) = self.serving.core().cache.try_attributes(inode) {
            return Box::pin(ready(Ok(known)));
        }
        self.run("stat", move |core, caller| async move { core.reader.attributes(caller.request, inode).await })
    }

    /// Returns the attributes of an entry.
    pub fn lookup(&self, parent: InodeId, name: Name) -> Call<Attributes> {
        if let Some(known) = self.serving.core().cache.try_lookup(parent, &name) {
            return Box::pin(ready(known));
        }
        self.run("lookup", move |core, caller| async move { core.lookups.lookup(caller, parent, name).await })
    }

    /// Creates or replaces an entry together with its contents, in one step. The permissions of a replaced file are
    /// lost, so a user's data needs [`Self::publish_file`].
    pub fn publish(&self, publication: Publication) -> Call<Attributes> {
        let bytes = if let Content::Inline(data) = &publication.content { data.len() } else { 0 };
        let measured = self.measure(Some(publication.parent));
        self.run_unmeasured("publish", move |core, caller| async move {
            core.objects.publish(caller, publication).await.inspect(|_| measured.transferred(0, bytes))
        })
    }

    /// Publishes a file with the permissions of the file that it replaces, as `cp` does. `groups` are the user's
    /// supplementary groups. A copy is also no more readable than its `source`.
    pub fn publish_file(&self, new: Publication, groups: Vec<u32>, source: Option<Permissions>) -> Call<Attributes> {
        let bytes = if let Content::Inline(data) = &new.content { data.len() } else { 0 };
        let measured = self.measure(Some(new.parent));
        self.run_unmeasured("publish", move |core, caller| async move {
            core.objects.publish_file(caller, new, groups, source).await.inspect(|_| measured.transferred(0, bytes))
        })
    }

    /// Returns the parent of a directory.
    pub fn parent(&self, directory: InodeId) -> Call<InodeId> {
        self.run("lookup", move |core, caller| async move { core.directories.parent(caller.request, directory).await })
    }

    /// Returns up to `limit` entries from the name `from` on, and whether they are the last ones.
    pub fn scan(&self, directory: InodeId, from: Bytes, limit: usize) -> Call<(Vec<ScannedEntry>, bool)> {
        self.run(
            "list",
            move |core, caller| async move { core.objects.scan(caller, directory, from, limit as u32).await },
        )
    }

    /// Returns the usage of an inode and the quotas that apply to it. The cluster must know the inode.
    pub fn usage_of(&self, inode: InodeId) -> Call<InodeUsage> {
        self.run("statfs", move |core, caller| async move {
            let message = typed!(MetadataRequest::Usage { session: core.backend().session(), inode });
            Ok(core.backend().metadata().request(caller.request, "read the usage", message).await??)
        })
    }

    /// Fetches the label of a file, these attributes and its first extent together, unless the label is cached.
    pub fn prefetch(&self, file: &Attributes, xattrs: &[&'static str]) -> Call<()> {
        if !self.serving.core().objects.lacks_label(file) {
            return Box::pin(ready(Ok(())));
        }
        let (inode, xattrs) = (file.inode, xattrs.iter().map(|name| Bytes::from(*name)).collect());
        self.run("getxattr", move |core, caller| async move {
            core.objects.prefetch_object(caller, inode, xattrs).await;
            Ok(())
        })
    }

    /// Returns the value of an extended attribute.
    pub fn xattr(&self, inode: InodeId, name: &[u8]) -> Call<Bytes> {
        if let Some(known) = self.serving.core().cache.try_xattr(inode, name) {
            return Box::pin(ready(known));
        }
        let name = Bytes::copy_from_slice(name);
        self.run("getxattr", move |core, caller| async move { core.lookups.xattr(caller, inode, name).await })
    }

    /// Returns the names of the extended attributes, each followed by a zero byte.
    pub fn xattr_names(&self, inode: InodeId) -> Call<Bytes> {
        self.run("listxattr", move |core, caller| async move {
            core.lookups.xattr_names(caller, inode, caller.uid == 0).await
        })
    }

    /// Sets or removes an extended attribute, which may be an ACL. Removing an absent attribute succeeds.
    pub fn set_xattr(&self, inode: InodeId, name: &[u8], value: Option<Bytes>) -> Call<()> {
        let name = Bytes::copy_from_slice(name);
        self.run("setxattr", move |core, caller| async move {
            let groups = ready(CallerGroups::new(&[], caller.keeps_suid_sgid));
            let result = match (AclKind::of_xattr(&name), value) {
                (Some(kind), value) => {
                    let sets_mode = kind == AclKind::Access && value.is_some();
                    let clear_sgid = sets_mode && core.updates.acl_clears_setgid(caller, inode, groups).await?;
                    core.updates.set_acl(caller, inode, kind, value, clear_sgid).await
                }
                (None, Some(value)) => core.updates.set_xattr(caller, inode, name, value, XattrMode::Any).await,
                (None, None) => core.updates.remove_xattr(caller, inode, name).await,
            };
            if matches!(result, Err(ClientError::Fs(FsError::NoAttribute))) { Ok(()) } else { result }
        })
    }

    /// Returns the flags that an inode has in a snapshot, or in the present state.
    pub fn flags(&self, snapshot: Option<SnapshotId>, inode: InodeId) -> Call<InodeFlags> {
        self.run("lsattr", move |core, caller| async move {
            match snapshot {
                Some(snapshot) => core.snapshots().flags(caller.request, Some(snapshot), inode).await,
                None => core.lookups.flags(caller.request, inode).await,
            }
        })
    }

    /// Makes all earlier changes durable. Fails if the session has ended.
    pub fn sync(&self) -> Call<()> {
        self.run("sync", |core, caller| async move {
            core.writeback.sync_directory(caller).await?;
            let session = core.backend().session();
            if core.has_lost_its_session() { Err(ClientError::SessionEnded { session }) } else { Ok(()) }
        })
    }

    /// Follows a path, which starts at `directory` even if it is absolute.
    pub fn resolve(&self, view: View, mut directory: InodeId, path: &Path) -> Call<Resolved> {
        let (client, mut parts) = (self.clone(), parts_of(path).into_iter());
        Box::pin(async move {
            while let Some(part) = parts.next() {
                let Ok(name) = Name::new(part.clone()) else {
                    return Ok(Resolved::InvalidName(String::from_utf8_lossy(&part).into_owned()));
                };
                let query = typed!(Query::Lookup { parent: directory, name: name.clone() });
                let lookup = match view {
                    View::Cached => client.lookup(directory, name.clone()),
                    View::Uncached => client.query(None, query),
                    View::Snapshot(snapshot) => client.query(Some(snapshot), query),
                };
                directory = match lookup.await {
                    Ok(found) if found.kind == NodeKind::Directory => found.inode,
                    Err(ClientError::Fs(FsError::NotFound)) if parts.len() == 0 => {
                        return Ok(Resolved::LastMissing(directory, name));
                    }
                    Ok(_) | Err(ClientError::Fs(FsError::NotFound)) => return Ok(Resolved::NoDirectory),
                    Err(error) => return Err(error),
                };
            }
            Ok(Resolved::Directory(directory))
        })
    }

    /// Opens a regular file for reading, and also for writing if `write` is set.
    pub fn open(&self, inode: InodeId, write: bool) -> Call<OpenFile> {
        let (client, options) = (self.clone(), OpenOptions { write, ..OpenOptions::default() });
        self.run("open", move |core, caller| async move {
            Ok(OpenFile { handle: core.handles.open(caller, inode, options).await?, client, inode })
        })
    }

    /// Creates a file and opens it for writing. Fails with `Exists` if the name is in use.
    pub fn create(&self, parent: InodeId, name: Name, mode: u32) -> Call<(Attributes, OpenFile)> {
        let (client, options) = (self.clone(), OpenOptions { write: true, exclusive: true, ..OpenOptions::default() });
        self.run("create", move |core, caller| async move {
            let (made, handle) = core.handles.create(caller, parent, name, mode, options).await?;
            Ok((made, OpenFile { client, handle, inode: made.inode }))
        })
    }

    /// Creates a file without a name, which inherits its group, its ACL and its replica count from the directory.
    pub fn create_unnamed(&self, directory: InodeId, mode: u32, umask: u32) -> Call<OpenFile> {
        let (client, options) = (self.clone(), OpenOptions { write: true, ..OpenOptions::default() });
        self.run("create", move |core, caller| async move {
            let (made, handle) =
                core.handles.create_unnamed(Caller { umask, ..caller }, directory, mode, options).await?;
            Ok(OpenFile { client, handle, inode: made.inode })
        })
    }

    /// Reads `length` bytes of a block. This fails if the data has moved to another block since its extent was read.
    pub fn read_block(&self, reference: BlockReference, length: u32) -> Call<Vec<u8>> {
        self.run("read", move |core, caller| async move {
            core.snapshots().read_block(caller.request, reference, length).await
        })
    }

    /// Reads `length` bytes of a file in a snapshot, or fewer at the end of the file. No other data is transferred.
    pub fn read_in_snapshot(&self, snapshot: SnapshotId, inode: InodeId, offset: u64, length: u32) -> Call<Vec<u8>> {
        self.run("read", move |core, caller| async move {
            let file = SnapshotFile::open(core.snapshots(), caller.request, snapshot, inode).await?;
            file.read_with(core.snapshots(), caller.request, (offset, length), None).await
        })
    }
}
