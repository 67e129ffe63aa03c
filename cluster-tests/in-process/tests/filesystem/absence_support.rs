//! What the tests of absent clients share: a client that leaves and returns, and a second client.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::settings::MountSettings;
use cairn_client::snapshots::SnapshotTree;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};
use rustix::fs::{SeekFrom, seek};
use tempfile::TempDir;
use tokio::time::sleep;

use super::handover_support::{SECOND, journal, list, memory_file, open};
use crate::memory_cluster::{
    MemoryCluster, Mount, caller, impatient, mount_as, name, read_whole, read_write, until, write,
};

/// The session timeout of a [`Scene`]. A wait in paused time costs as much as the servers do in that time.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(75);

/// The ways in which a client can be away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// It is silent for so long that its leases and locks expire if another client needs one of them.
    Pause,
    /// It is silent for so long that its session expires.
    Expiry,
    /// It dies, and a successor comes after the lease timeout.
    Crash,
}

pub(super) const ABSENCES: [Absence; 3] = [Absence::Pause, Absence::Expiry, Absence::Crash];

/// A client with a journal and a recovery directory, which stores buffered changes only when it must.
pub(super) struct Client {
    pub(super) cluster: Arc<MemoryCluster>,
    pub(super) mount: Mount,
    pub(super) journal: File,
    pub(super) recovery: TempDir,
}

/// Copies the parts of a file that are not holes.
pub(super) fn sparse_copy(file: &File) -> File {
    let (copy, mut offset) = (memory_file(), 0);
    while let Ok(start) = seek(file, SeekFrom::Data(offset)) {
        offset = seek(file, SeekFrom::Hole(start)).expect("a hole");
        let mut bytes = vec![0; (offset - start) as usize];
        file.read_exact_at(&mut bytes, start).and_then(|()| copy.write_all_at(&bytes, start)).expect("a copy");
    }
    copy
}

impl Client {
    pub(super) async fn start(cluster: &Arc<MemoryCluster>, flush_interval: Duration) -> Self {
        let recovery = tempfile::tempdir().expect("a directory");
        let recovery_directory = Some(recovery.path().to_owned());
        let call_timeout = 60 * SECOND;
        let mount =
            mount_as(cluster, MountSettings { flush_interval, recovery_directory, call_timeout, ..impatient(true) })
                .await;
        let file = memory_file();
        mount.filesystem.keep_journal(&journal(&file), &SnapshotTree::default());
        Self { cluster: cluster.clone(), mount, journal: file, recovery }
    }

    pub(super) fn core(&self) -> Arc<Filesystem> {
        self.mount.filesystem.clone()
    }

    /// Stops the client. After a crash, the successor gets a copy of the journal, because the client's tasks still run.
    pub(super) async fn leave(&mut self, absence: Absence) {
        if absence == Absence::Crash {
            self.mount.kill();
            self.journal = sparse_copy(&self.journal);
        } else {
            self.cluster.cut_off(self.mount.session, true);
        }
        sleep(if absence == Absence::Expiry { SESSION_TIMEOUT + 10 * SECOND } else { 12 * SECOND }).await;
    }

    /// Lets the client or its successor continue, as `Connector` does.
    pub(super) async fn come_back(&mut self, absence: Absence) {
        if absence == Absence::Crash {
            return self.recover().await;
        }
        self.cluster.cut_off(self.mount.session, false);
        sleep(8 * SECOND).await;
        assert!(absence == Absence::Pause || self.core().has_lost_its_session());
        if self.core().has_lost_its_session() {
            let successor = self.mount.reconnect(&self.core().remains()).await;
            let leftovers = successor.filesystem.inherit(&self.core()).await.expect("a session");
            successor.filesystem.drop_leftovers(leftovers).await;
            self.mount = successor;
        }
    }

    pub(super) async fn recover(&mut self) {
        let remains = journal(&self.journal).remains().expect("a readable journal");
        self.mount = self.mount.reconnect(&remains).await;
        let leftovers = self.core().recover(&remains, &SnapshotTree::default()).await.expect("a session");
        self.core().drop_leftovers(leftovers).await;
    }

    /// Returns whether a file in the recovery directory contains these bytes.
    pub(super) fn has_recovered(&self, bytes: &[u8]) -> bool {
        fn search(path: &Path, bytes: &[u8]) -> bool {
            match std::fs::read_dir(path) {
                Ok(mut entries) => entries.any(|entry| search(&entry.expect("an entry").path(), bytes)),
                Err(_) => std::fs::read(path).expect("a file").windows(bytes.len()).any(|part| part == bytes),
            }
        }
        search(self.recovery.path(), bytes)
    }
}

/// A client that has a delegation on a directory and stored files there, and a second client.
pub(super) struct Scene {
    pub(super) client: Client,
    pub(super) other: Arc<Filesystem>,
    pub(super) directory: InodeId,
}

impl Scene {
    pub(super) async fn start(flush_interval: Duration) -> Self {
        let cluster = MemoryCluster::with_session_timeout(SESSION_TIMEOUT).await;
        let client = Client::start(&cluster, flush_interval).await;
        let other = Client::start(&cluster, SECOND).await.core();
        let core = client.core();
        let made = core.names.make_node(caller(), InodeId::ROOT, name("job"), NewNode::Directory, 0o755).await;
        until("the client has inode numbers", || core.delegations.performs_mutations_locally()).await;
        Self { client, other, directory: made.expect("mkdir").inode }
    }

    pub(super) async fn lazy() -> Self {
        Self::start(3600 * SECOND).await
    }

    /// Creates a file or opens it, and writes to its start.
    pub(super) async fn put(&self, core: &Arc<Filesystem>, text: &str, data: &[u8]) -> (InodeId, u64) {
        let (made, handle) =
            core.handles.create(caller(), self.directory, name(text), 0o644, read_write()).await.expect("create");
        write(core, handle, 0, data).await;
        (made.inode, handle)
    }

    pub(super) async fn rename(&self, from: &str, to: &str) -> Result<(), ClientError> {
        let [from, to] = [from, to].map(|text| (self.directory, name(text)));
        self.client.core().names.rename(caller(), from, to, RenameMode::Replace).await
    }

    /// Returns the files of the directory as the second client sees them.
    pub(super) async fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let (other, mut files) = (&self.other, BTreeMap::new());
        let listing = other.directories.open_directory(self.directory);
        for text in list(other, listing, &mut 0, usize::MAX).await.into_iter().filter(|text| !text.starts_with('.')) {
            let handle =
                open(other, other.lookups.lookup(caller(), self.directory, name(&text)).await.expect("lookup").inode)
                    .await;
            files.insert(text, read_whole(other, handle).await);
            other.handles.release(handle);
        }
        other.directories.release_directory(listing);
        files
    }
}

pub(super) fn files<const N: usize>(files: [(&str, &[u8]); N]) -> BTreeMap<String, Vec<u8>> {
    files.into_iter().map(|(text, bytes)| (text.to_owned(), bytes.to_vec())).collect()
}
