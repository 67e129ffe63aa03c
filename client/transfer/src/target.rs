//! Performs single steps in a live directory.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, NewNode, NodeKind, RenameMode, TimeChange};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::change::{Action, Place};
use crate::error::{Error, Result};
use crate::file_writer::{CHANGING, FileWriter};
use crate::metadata::Metadata;
use crate::paths;
use crate::step::{Step, Write};
use crate::tree::Tree;

/// The modes of new inodes until they are finished. Only root can use an incomplete copy.
pub(crate) const PRIVATE_DIRECTORY: u32 = 0o700;
/// The start of the name of the directory in which moved inodes wait.
pub(crate) const STAGING_PREFIX: &str = ".cairn-moving-";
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
    inodes: HashMap<InodeId, Found>,
    /// The files that are being written.
    files: HashMap<InodeId, Arc<FileWriter>>,
    /// The inodes that are in the staging directory.
    parked: HashSet<InodeId>,
}

/// An inode of the destination.
struct Found {
    inode: InodeId,
    /// Whether later changes may refer to the inode after it has been finished.
    is_needed_later: bool,
    is_new: bool,
    /// The path for error messages.
    path: String,
}

impl Target {
    /// `top` is the number that the directory has at the source.
    pub(crate) fn new(client: Client, directory: InodeId, top: InodeId, start: Option<Tree>) -> Self {
        let found = Found { inode: directory, is_needed_later: true, is_new: false, path: paths::TOP.to_owned() };
        let state = State { inodes: HashMap::from([(top, found)]), ..State::default() };
        Self { client, directory, start, staging: OnceCell::new(), state: Mutex::new(state) }
    }

    /// Records which existing inode the changes mean by the number `source`.
    pub(crate) fn identify(&self, source: InodeId, inode: InodeId, path: String) {
        self.state.lock().inodes.insert(source, Found { inode, is_needed_later: true, is_new: false, path });
    }

    fn inode(&self, source: InodeId) -> Result<InodeId> {
        self.state.lock().inodes.get(&source).map(|found| found.inode).ok_or(Error::INCONSISTENT)
    }

    fn place(&self, place: Place) -> Result<(InodeId, Name)> {
        Ok((self.inode(place.parent)?, place.name))
    }

    /// Returns the path of the entry or the inode that a step concerns.
    fn path(&self, step: &Step) -> Result<String> {
        let state = self.state.lock();
        let path_of = |source: InodeId| state.inodes.get(&source).map(|found| &found.path).ok_or(Error::INCONSISTENT);
        Ok(match step.action.as_ref().and_then(Action::place) {
            Some(place) => paths::join(path_of(place.parent)?, &place.name),
            None => path_of(step.inode)?.clone(),
        })
    }

    /// Runs work with the client's timeout. Without it, a mutation would wait for as long as the cluster has no quorum.
    pub(crate) fn bounded<F: Future<Output = Result<()>> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F,
    ) -> BoxFuture<'static, Result<()>> {
        let work = work(self.clone());
        let outcome = self.client.within_timeout(CHANGING, Box::pin(async move { Ok(work.await) }));
        Box::pin(async move {
            match outcome.await {
                Err(cause) | Ok(Err(Error::Cluster(cause))) => Err(Error::Destination { path: None, cause }),
                Ok(outcome) => outcome,
            }
        })
    }

    /// Performs a step. If the cluster refuses it, the error names the path.
    pub(crate) async fn apply(self: Arc<Self>, step: Step) -> Result<()> {
        let path = self.path(&step)?;
        let Step { inode: source, writes, action } = step;
        let mut outcome = if writes.is_empty() { Ok(()) } else { self.write(source, writes).await };
        if let Some(action) = action.filter(|_| outcome.is_ok()) {
            let path = path.clone();
            outcome = self.bounded(move |target| async move { target.perform(source, action, path).await }).await;
        }
        outcome.map_err(|error| match error {
            Error::Cluster(cause) | Error::Destination { cause, .. } => Error::Destination { path: Some(path), cause },
            error => error,
        })
    }

    async fn perform(&self, source: InodeId, action: Action, path: String) -> Result<()> {
        match action {
            Action::Identify(place) => {
                let (parent, name) = self.place(place)?;
                let found = self.start.as_ref().ok_or(Error::INCONSISTENT)?.lookup(parent, name).await?;
                self.identify(source, found.ok_or(Error::INCONSISTENT)?.inode, path);
                Ok(())
            }
            Action::Remove { place, kind, is_kept } => self.remove(source, self.place(place)?, kind, is_kept).await,
            Action::Link { place, .. } => {
                self.state.lock().inodes.entry(source).and_modify(|found| found.path = path);
                self.link(source, self.place(place)?).await
            }
            Action::Create { place, node, has_links } => {
                let made = self.create(source, self.place(place)?, node).await?;
                let found = Found { inode: made.inode, is_needed_later: has_links, is_new: true, path };
                self.state.lock().inodes.insert(source, found);
                self.stop_inheritance(&made).await
            }
            Action::Write { .. } => Err(Error::INCONSISTENT),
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
            let name = Name::new(format!("{STAGING_PREFIX}{}", SnapshotUuid::random()))?;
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

    async fn create(&self, source: InodeId, (parent, name): (InodeId, Name), node: NewNode) -> Result<Attributes> {
        Ok(match node {
            NewNode::File => {
                let (made, file) = self.client.create(parent, name, PRIVATE_FILE).await?;
                self.state.lock().files.insert(source, Arc::new(FileWriter::new(&self.client, file, None)));
                made
            }
            NewNode::Directory => self.client.make_node(parent, name, node, PRIVATE_DIRECTORY).await?,
            NewNode::Symlink(_) => self.client.make_node(parent, name, node, 0o777).await?,
            _ => self.client.make_node(parent, name, node, PRIVATE_FILE).await?,
        })
    }

    /// Removes the default ACL of a new directory. Otherwise each entry would need a request to remove its copy.
    pub(crate) async fn stop_inheritance(&self, directory: &Attributes) -> Result<()> {
        if directory.xattrs.default_acl {
            self.client.set_xattr(directory.inode, AclKind::Default.xattr_name().as_bytes(), None).await?;
        }
        Ok(())
    }

    async fn write(&self, source: InodeId, page: Vec<Write>) -> Result<()> {
        let open = self.state.lock().files.get(&source).cloned();
        let writer = match open {
            Some(writer) => writer,
            None => {
                let file = self.client.within_timeout(CHANGING, self.client.open(self.inode(source)?, true)).await?;
                let mut state = self.state.lock();
                let start = self.start.clone().filter(|_| state.inodes.get(&source).is_some_and(|found| !found.is_new));
                let writer = Arc::new(FileWriter::new(&self.client, file, start));
                state.files.insert(source, writer.clone());
                writer
            }
        };
        writer.write(page).await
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
        let writer = {
            let mut state = self.state.lock();
            if state.inodes.get(&source).is_some_and(|found| !found.is_needed_later) {
                state.inodes.remove(&source);
            }
            state.files.remove(&source)
        };
        let Some(writer) = writer else { return Ok(()) };
        Ok(writer.file.flush().await?)
    }
}
