//! Mounts a file system in such a way that another process can take it over.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;

use cairn_client::filesystem::Filesystem;
use cairn_client::handover::Journal;
use cairn_client::lifecycle::startup::Connector;
use cairn_runtime::blocking;
use cairn_runtime::mount_control::Channel;

use super::memory_files::{Description, MemoryFiles};
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::mounting::mount::{Mounted, mount};

/// What a client needs in order to pass its mount on.
#[derive(Debug)]
pub struct Transferable {
    pub(super) files: MemoryFiles,
    /// The right to serve the mount (see [`MemoryFiles::try_lock`]).
    pub(super) lock: File,
    /// The socket of the previous client and the connection to that client, if it is still running.
    pub(super) predecessor: Option<(UnixListener, Channel)>,
}

/// Mounts the file system on an empty directory. `root` is the flag that chose the root of the mount, with its value.
pub async fn mount_transferable(
    connector: &Connector,
    filesystem: Arc<Filesystem>,
    path: &Path,
    root: String,
) -> io::Result<(Mounted, Transferable)> {
    let files = MemoryFiles::create()?;
    let lock = files.try_lock()?.ok_or(io::ErrorKind::WouldBlock)?;
    let journal = Journal::new(files.journal.try_clone()?).map_err(io::Error::other)?;
    let mut adapter = FuseAdapter::new(filesystem.clone(), tokio::runtime::Handle::current());
    files.attach_threads(&mut adapter)?;
    adapter.watch_writes(&journal);
    connector.keep_journal(&journal, &filesystem, &adapter.snapshots);
    let path = path.to_owned();
    let mounted = blocking::run(move || mount(adapter, &path, true)).await??;
    let device = mounted.device().map(str::to_owned);
    files.describe(&Description { agreement: mounted.agreement(), device, root })?;
    Ok((mounted, Transferable { files, lock, predecessor: None }))
}
