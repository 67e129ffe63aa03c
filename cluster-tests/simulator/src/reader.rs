//! A program that keeps files open for reading while other programs remove and replace them. An open file must stay
//! readable unless its session expires. The history cannot show this: the workers close a file after each read, and the
//! checker accepts that an open by inode number is refused.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::open_files::OpenOptions;
use cairn_cluster_tests::checker::Life;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::programs::Mount;
use crate::worker::FILE_NAMES;
use crate::workload::{Activity, CALL_TIMEOUT, Phase, Workload};

/// The most files that it keeps open: more than fit into one small message about leases.
const MAX_OPEN: usize = 14;

/// The reader of one client.
pub(crate) struct Reader {
    mount: Mount,
    life: Life,
    workload: Arc<Workload>,
    dice: StdRng,
    open: Vec<(InodeId, u64)>,
}

impl Reader {
    pub(crate) fn new(mount: Mount, life: Life, workload: Arc<Workload>, seed: u64) -> Self {
        Self { mount, life, workload, dice: StdRng::seed_from_u64(seed), open: Vec::new() }
    }

    /// Opens and closes files until the workers begin their inspection.
    pub(crate) async fn run(mut self) {
        while self.workload.phase() == Phase::Work {
            let pause = Duration::from_millis(self.dice.random_range(10..200)) * self.workload.leisure();
            tokio::time::sleep(pause).await;
            // Those stories depend on no query reaching the leader between their steps.
            if matches!(
                self.workload.activity(),
                Activity::WatchNames | Activity::WatchDirectories | Activity::SwapFiles | Activity::ShareContent
            ) {
                continue;
            }
            if let Ok(Some(opened)) = tokio::time::timeout(CALL_TIMEOUT, self.open_any()).await {
                self.open.push(opened);
            }
            if self.open.len() > MAX_OPEN {
                let (inode, handle) = self.open.swap_remove(self.dice.random_range(0..self.open.len()));
                self.read_and_close(inode, handle).await;
            }
        }
        for (inode, handle) in std::mem::take(&mut self.open) {
            self.read_and_close(inode, handle).await;
        }
    }

    async fn open_any(&mut self) -> Option<(InodeId, u64)> {
        let directory = InodeId(self.workload.directory(&mut self.dice));
        let name = Name::new(format!("f{}", self.dice.random_range(0..FILE_NAMES)).into_bytes()).ok()?;
        let mounted = self.mount.enter().await;
        let inode = mounted.lookup(RequestId::random(), directory, name).await.ok()?;
        let handle = mounted.open(RequestId::random(), inode, OpenOptions::default()).await.ok()?;
        tracing::debug!(%inode, "the reader has opened a file");
        Some((inode, handle))
    }

    /// Reads and closes a file. A file system error is a violation, but a timeout or the end of the session is not.
    async fn read_and_close(&self, inode: InodeId, handle: u64) {
        let mounted = self.mount.enter().await;
        let filesystem = &mounted.filesystem;
        let read =
            async { filesystem.reader.read(RequestId::random(), &*filesystem.handles.handle(handle)?, 0, 1).await };
        if let Ok(Err(ClientError::Fs(error))) = tokio::time::timeout(CALL_TIMEOUT, read).await
            && !self.workload.revocations.may_have_lost_open_files(self.life)
        {
            self.workload.history.broken(format!("open files: inode {inode} is open and cannot be read: {error}"));
        }
        tracing::debug!(%inode, "the reader closes a file");
        mounted.release(handle);
    }
}
