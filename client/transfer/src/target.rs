//! Performs single changes in a live directory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use cairn_client::api::{Client, OpenFile};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, Attributes, NewNode, NodeKind, RenameMode, TimeChange,
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::change::{Action, Change, Content, Place};
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::tree::Tree;

/// The modes of new inodes until they are finished. Only root can use an incomplete copy.
pub(crate) const PRIVATE_DIRECTORY: u32 = 0o700;
const PRIVATE_FILE: u32 = 0o600;

/// The directory that is being changed.
pub(crate) struct Target {
    pub(crate) client: Client,
    directory: InodeId,
    /// A snapshot of the directory before the first change.
    start: Option<Tree>,
    /// The directory in which moved inodes wait for their new names. It is created when it is first needed.
    staging: OnceCell<(InodeId, Name)>,
    state: Mutex<State>,
}

/// What is known about inodes, by their numbers at the source.
#[derive(Default)]
struct State {
    /// The number at the destination, and whether the inode is still needed after it has been finished.
    inodes: HashMap<InodeId, (InodeId, bool)>,
    /// The files that are being written.
    files: HashMap<InodeId, Arc<OpenFile>>,
    /// The inodes that are in the staging directory.
    parked: HashSet<InodeId>,
}

impl Target {
    /// `top` is the number that the directory has at the source.
    pub(crate) fn new(client: Client, directory: InodeId, top: InodeId, start: Option<Tree>) -> Self {
        let state = State { inodes: HashMap::from([(top, (directory, true))]), ..State::default() };
        Self { client, directory, start, staging: OnceCell::new(), state: Mutex::new(state) }
    }

    fn inode(&self, source: InodeId) -> Result<InodeId> {
        self.state.lock().inodes.get(&source).map(|known| known.0).ok_or(Error::INCONSISTENT)
    }

    fn place(&self, place: Place) -> Result<(InodeId, Name)> {
        Ok((self.inode(place.parent)?, place.name))
    }

    pub(crate) async fn apply(&self, Change { inode: source, action }: Change) -> Result<()> {
        match action {
            Action::Identify(place) => {
                let (parent, name) = self.place(place)?;
                let found = self.start.as_ref().ok_or(Error::INCONSISTENT)?.lookup(parent, name).await?;
                self.state.lock().inodes.insert(source, (found.ok_or(Error::INCONSISTENT)?.inode, true));
                Ok(())
            }
            Action::Remove { place, kind, is_kept } => self.remove(source, self.place(place)?, kind, is_kept).await,
            Action::Link { place, .. } => self.link(source, self.place(place)?).await,
            Action::Create { place, node, has_links } => self.create(source, self.place(place)?, node, has_links).await,
            Action::Write { offset, length, content } => {
                write(&*self.file(source).await?, offset, length, content).await
            }
            Action::Finish(metadata) => self.finish(source, &metadata).await,
        }
    }

    async fn remove(&self, source: InodeId, place: (InodeId, Name), kind: NodeKind, is_kept: bool) -> Result<()> {
        if is_kept && self.state.lock().parked.insert(source) {
            self.client.rename(place, self.parking_place(source).await?, RenameMode::NoReplace).await?;
        } else if kind == NodeKind::Directory {
            self.client.remove_directory(place.0, place.1).await?;
        } else {
            self.client.unlink(place.0, place.1).await?;
        }
        Ok(())
    }

    async fn parking_place(&self, source: InodeId) -> Result<(InodeId, Name)> {
        let create = || async {
            let name = Name::new(format!(".cairn-moving-{}", SnapshotUuid::random()))?;
            let made = self.client.make_node(self.directory, name.clone(), NewNode::Directory, PRIVATE_DIRECTORY);
            Ok::<_, ClientError>((made.await?.inode, name))
        };
        let staging = self.staging.get_or_try_init(create).await?.0;
        Ok((staging, Name::new(source.to_string()).map_err(ClientError::Fs)?))
    }

    async fn link(&self, source: InodeId, place: (InodeId, Name)) -> Result<()> {
        if self.state.lock().parked.remove(&source) {
            self.client.rename(self.parking_place(source).await?, place, RenameMode::NoReplace).await?;
        } else {
            self.client.link(self.inode(source)?, place.0, place.1).await?;
        }
        Ok(())
    }

    /// Returns the files that have lost a name and have not received a new one.
    pub(crate) fn take_parked(&self) -> Vec<InodeId> {
        self.state.lock().parked.drain().collect()
    }

    /// Removes a file from the staging directory.
    pub(crate) async fn discard(&self, source: InodeId) -> Result<()> {
        let (staging, name) = self.parking_place(source).await?;
        Ok(self.client.unlink(staging, name).await?)
    }

    pub(crate) async fn remove_staging(&self) -> Result<()> {
        let Some((_, name)) = self.staging.get() else { return Ok(()) };
        Ok(self.client.remove_directory(self.directory, name.clone()).await?)
    }

    async fn create(
        &self,
        source: InodeId,
        (parent, name): (InodeId, Name),
        node: NewNode,
        has_links: bool,
    ) -> Result<()> {
        let made = match node {
            NewNode::File => {
                let (made, file) = self.client.create(parent, name, PRIVATE_FILE).await?;
                self.state.lock().files.insert(source, Arc::new(file));
                made
            }
            NewNode::Directory => self.client.make_node(parent, name, node, PRIVATE_DIRECTORY).await?,
            NewNode::Symlink(_) => self.client.make_node(parent, name, node, 0o777).await?,
            _ => self.client.make_node(parent, name, node, PRIVATE_FILE).await?,
        };
        self.state.lock().inodes.insert(source, (made.inode, has_links));
        self.stop_inheritance(&made).await
    }

    /// Removes the default ACL of a new directory. Otherwise each entry would need a request to remove its copy.
    pub(crate) async fn stop_inheritance(&self, directory: &Attributes) -> Result<()> {
        if directory.xattrs.default_acl {
            self.client.set_xattr(directory.inode, AclKind::Default.xattr_name().as_bytes(), None).await?;
        }
        Ok(())
    }

    async fn file(&self, source: InodeId) -> Result<Arc<OpenFile>> {
        if let Some(file) = self.state.lock().files.get(&source) {
            return Ok(file.clone());
        }
        let file = Arc::new(self.client.open(self.inode(source)?, true).await?);
        self.state.lock().files.insert(source, file.clone());
        Ok(file)
    }

    async fn finish(&self, source: InodeId, wanted: &Metadata) -> Result<()> {
        let inode = self.inode(source)?;
        let now = self.client.attributes(inode).await?;
        if now.kind == NodeKind::File && now.size != wanted.size {
            let changes = AttributeChanges { size: Some(wanted.size), ..AttributeChanges::default() };
            self.client.set_attributes(inode, changes).await?;
        }
        // An inherited ACL must be gone before the mode makes it effective.
        if now.xattrs.any() {
            let names = self.client.xattr_names(inode).await?;
            for name in names.split(|byte| *byte == 0) {
                if !name.is_empty() && wanted.xattrs.binary_search_by(|(other, _)| other[..].cmp(name)).is_err() {
                    self.client.set_xattr(inode, name, None).await?;
                }
            }
        }
        let changed = |now, wanted| (now != wanted).then_some(wanted);
        let changes = AttributeChanges {
            mode: (now.kind != NodeKind::Symlink || now.mode != wanted.mode).then_some(wanted.mode),
            uid: changed(now.uid, wanted.uid),
            gid: changed(now.gid, wanted.gid),
            atime: Some(TimeChange::At(wanted.mtime)),
            mtime: Some(TimeChange::At(wanted.mtime)),
            ..AttributeChanges::default()
        };
        self.client.set_attributes(inode, changes).await?;
        // A change of the data or the owner would remove the file capabilities.
        for (name, value) in &wanted.xattrs {
            self.client.set_xattr(inode, name, Some(value.clone())).await?;
        }
        let file = {
            let mut state = self.state.lock();
            if state.inodes.get(&source).is_some_and(|(_, is_needed)| !is_needed) {
                state.inodes.remove(&source);
            }
            state.files.remove(&source)
        };
        let Some(file) = file else { return Ok(()) };
        Ok(file.flush().await?)
    }
}

async fn write(file: &OpenFile, offset: u64, length: u64, content: Content) -> Result<()> {
    let mut done = 0;
    while done < length {
        let (at, rest) = (offset + done, length - done);
        let count = match &content {
            Content::Hole => file.allocate(at, rest, AllocateMode::Punch).await.map(|()| rest)?,
            Content::Allocated => file.allocate(at, rest, AllocateMode::Zero).await.map(|()| rest)?,
            Content::Bytes(bytes) => file.write(at, bytes.slice(done as usize..)).await?.into(),
            Content::Shared(snapshot, inode) => file.share_from_snapshot(at, (*snapshot, *inode, at), rest).await?,
            Content::Unread(_) | Content::Hashed(_) => return Err(Error::INCONSISTENT),
        };
        if count == 0 {
            return Err(Error::unexpected("a write"));
        }
        done += count;
    }
    Ok(())
}
