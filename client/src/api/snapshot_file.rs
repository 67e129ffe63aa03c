//! Reads the files of snapshots.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, SnapshotId};

use super::{Call, Client};
use crate::snapshots::SnapshotFile;

/// An open file in a snapshot. It caches its extents and reads ahead, as it would on a mount.
pub struct OpenSnapshotFile {
    client: Client,
    file: Arc<SnapshotFile>,
}

impl OpenSnapshotFile {
    /// Opens a regular file. This and all reads fail with `Stale` once the snapshot has been deleted.
    pub fn open(client: &Client, snapshot: SnapshotId, inode: InodeId) -> Call<Self> {
        let owner = client.clone();
        client.run("open", move |core, caller| async move {
            let file = SnapshotFile::open(core.snapshots(), caller.request, snapshot, inode).await?;
            Ok(Self { client: owner, file: Arc::new(file) })
        })
    }

    /// Returns the snapshot and the inode of the file.
    pub fn origin(&self) -> (SnapshotId, InodeId) {
        self.file.origin()
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    pub fn read(&self, offset: u64, length: u32) -> Call<Vec<u8>> {
        let (file, measured) = (self.file.clone(), self.client.measure(None));
        self.client.run_unmeasured("read", move |core, caller| async move {
            let read = file.read(core.snapshots(), caller.request, offset, length).await;
            read.inspect(|data| measured.transferred(data.len(), 0))
        })
    }
}
