//! Provides access to the file system by path, for programs that use a cluster without mounting it.
//!
//! A [`Client`] has the same caches, leases and guarantees as a mounted file system. However, a `Client` omits two
//! tasks that the kernel performs for a mounted file system:
//!
//! - It does not check permission bits or access control lists. The servers still enforce the certificate's grant.
//! - It does not follow symbolic links, and it rejects `..`, so a path cannot leave the client's root directory.
//!
//! Every call has the timeout of [`MountSettings::call_timeout`]. Dropping a call's future is safe, but the operation
//! may still take effect.

mod file;

use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NewNode, NodeKind, RenameMode};
use cairn_runtime::config::NodeConfig;
use tokio::task::JoinHandle;

pub use self::file::File;
use self::file::OpenDirectory;
use crate::calls::Calls;
use crate::cluster::ClientError;
use crate::filesystem::shutdown::Unstored;
use crate::filesystem::{Caller, Filesystem};
use crate::open_files::OpenOptions;
use crate::serving::Serving;
use crate::settings::MountSettings;
use crate::startup::{Connector, StartError};

/// A connection to a cluster. Call [`Self::close`] before dropping the client, or buffered changes may be lost.
pub struct Client {
    calls: Calls,
    /// The task that opens a new session whenever the current one has ended.
    sessions: JoinHandle<()>,
}

impl Client {
    /// Opens a session in which `root` is the root directory. New files belong to the user and group in `owner`.
    /// `label` takes the place of a mount point in `cairnctl status`. A new session ends any earlier session that has
    /// the same host, certificate and label.
    pub async fn connect(
        config: &NodeConfig,
        root: &Path,
        label: &str,
        owner: (u32, u32),
        settings: MountSettings,
    ) -> Result<Self, StartError> {
        let connector = Connector::new(config, root, Path::new(label), settings)?;
        let serving = Arc::new(Serving::new(connector.connect().await?));
        let sessions = tokio::spawn(connector.keep_serving(serving.clone()));
        Ok(Self { calls: Calls::new(serving, owner), sessions })
    }

    /// Returns the attributes of a file, a directory or a symbolic link.
    pub async fn attributes(&self, path: impl AsRef<Path>) -> Result<Attributes, ClientError> {
        let names = split(path.as_ref())?;
        self.calls.run("stat", |core, caller| async move { resolve(&core, caller, names).await }).await
    }

    /// Returns the names and attributes of all entries of a directory, in no particular order.
    pub async fn list(&self, path: impl AsRef<Path>) -> Result<Vec<(Name, Attributes)>, ClientError> {
        let (names, serving) = (split(path.as_ref())?, self.calls.serving.clone());
        let open = |core: Arc<Filesystem>, caller| async move {
            let directory = resolve_directory(&core, caller, names).await?;
            Ok(OpenDirectory { handle: core.open_directory(directory), serving })
        };
        let directory = self.calls.run("opendir", open).await?;
        let (handle, mut entries, mut after) = (directory.handle, Vec::new(), 0);
        loop {
            let next = move |core, caller| next_entries(core, caller, handle, after);
            let (page, cookie) = self.calls.run("readdir", next).await?;
            if cookie == after {
                return Ok(entries);
            }
            entries.extend(page);
            after = cookie;
        }
    }

    /// Creates a directory. Its parent must exist.
    pub async fn create_directory(&self, path: impl AsRef<Path>, mode: u32) -> Result<Attributes, ClientError> {
        let (parents, name) = split_last(path.as_ref())?;
        let create = move |core: Arc<Filesystem>, caller| async move {
            let parent = resolve_directory(&core, caller, parents).await?;
            core.make_node(caller, parent, name, NewNode::Directory, mode).await
        };
        self.calls.run("mkdir", create).await
    }

    /// Creates a file and opens it for reading and writing. Fails with `Exists` if the name is in use.
    pub async fn create(&self, path: impl AsRef<Path>, mode: u32) -> Result<File, ClientError> {
        let ((parents, name), calls) = (split_last(path.as_ref())?, self.calls.clone());
        let create = move |core: Arc<Filesystem>, caller| async move {
            let parent = resolve_directory(&core, caller, parents).await?;
            let options = OpenOptions { write: true, exclusive: true, ..OpenOptions::default() };
            Ok(File::new(calls, core.create(caller, parent, name, mode, options).await?.1))
        };
        self.calls.run("create", create).await
    }

    /// Opens an existing regular file for reading, and also for writing if `write` is set.
    pub async fn open(&self, path: impl AsRef<Path>, write: bool) -> Result<File, ClientError> {
        let (names, calls) = (split(path.as_ref())?, self.calls.clone());
        let open = move |core: Arc<Filesystem>, caller| async move {
            let found = resolve(&core, caller, names).await?;
            match found.kind {
                NodeKind::File => {}
                NodeKind::Directory => return Err(FsError::IsDirectory.into()),
                _ => return Err(FsError::Invalid.into()),
            }
            let options = OpenOptions { write, ..OpenOptions::default() };
            Ok(File::new(calls, core.open(caller, found.inode, options).await?))
        };
        self.calls.run("open", open).await
    }

    /// Removes an entry that is not a directory.
    pub async fn remove_file(&self, path: impl AsRef<Path>) -> Result<(), ClientError> {
        let (parents, name) = split_last(path.as_ref())?;
        let remove = |core: Arc<Filesystem>, caller| async move {
            core.unlink(caller, resolve_directory(&core, caller, parents).await?, name).await
        };
        self.calls.run("unlink", remove).await
    }

    /// Removes an empty directory.
    pub async fn remove_directory(&self, path: impl AsRef<Path>) -> Result<(), ClientError> {
        let (parents, name) = split_last(path.as_ref())?;
        let remove = |core: Arc<Filesystem>, caller| async move {
            core.remove_directory(caller, resolve_directory(&core, caller, parents).await?, name).await
        };
        self.calls.run("rmdir", remove).await
    }

    /// Renames an entry atomically, as rename(2) does.
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), ClientError> {
        let (from, to) = (split_last(from.as_ref())?, split_last(to.as_ref())?);
        let rename = |core: Arc<Filesystem>, caller| async move {
            let from = (resolve_directory(&core, caller, from.0).await?, from.1);
            let to = (resolve_directory(&core, caller, to.0).await?, to.1);
            core.rename(caller, from, to, RenameMode::Replace).await
        };
        self.calls.run("rename", rename).await
    }

    /// Makes all of this client's earlier changes durable.
    pub async fn sync(&self) -> Result<(), ClientError> {
        self.calls.run("sync", |core, caller| async move { core.sync_directory(caller).await }).await
    }

    /// Stores all changes and closes the session.
    pub async fn close(self) -> Result<(), Unstored> {
        self.sessions.abort();
        self.calls.serving.core().shut_down().await
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.sessions.abort();
    }
}

/// Returns the names in a path. Absolute and relative paths both start at the client's root directory.
fn split(path: &Path) -> Result<Vec<Name>, FsError> {
    let components = path.components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir));
    components.map(|part| Name::new(part.as_os_str().as_bytes().to_vec())).collect()
}

/// Returns the names that lead to an entry's directory, and the name of the entry.
fn split_last(path: &Path) -> Result<(Vec<Name>, Name), FsError> {
    let mut names = split(path)?;
    let last = names.pop().ok_or(FsError::Invalid)?;
    Ok((names, last))
}

async fn resolve(core: &Filesystem, caller: Caller, mut names: Vec<Name>) -> Result<Attributes, ClientError> {
    match names.pop() {
        Some(name) => core.lookup(caller, resolve_directory(core, caller, names).await?, name).await,
        None => core.attributes(caller.request, InodeId::ROOT).await,
    }
}

async fn resolve_directory(core: &Filesystem, caller: Caller, names: Vec<Name>) -> Result<InodeId, ClientError> {
    let mut directory = InodeId::ROOT;
    for name in names {
        let found = core.lookup(caller, directory, name).await?;
        if found.kind != NodeKind::Directory {
            return Err(FsError::NotDirectory.into());
        }
        directory = found.inode;
    }
    Ok(directory)
}

/// Returns some of the entries that follow the cookie `after`, and the cookie of the last returned entry.
async fn next_entries(
    core: Arc<Filesystem>,
    caller: Caller,
    handle: u64,
    after: u64,
) -> Result<(Vec<(Name, Attributes)>, u64), ClientError> {
    let (mut entries, mut cookie) = (Vec::new(), after);
    core.list(caller, handle, after, true, |entry| {
        // `.` and `..` have no attributes and are not valid names.
        if let (Ok(name), Some(attributes)) = (Name::new(entry.name.to_vec()), entry.attributes) {
            entries.push((name, attributes));
        }
        cookie = entry.cookie;
        true
    })
    .await?;
    Ok((entries, cookie))
}
