//! A program that reads snapshots and checks two properties. What a snapshot shows is the same for every client at
//! every time. A file that did not change from before a snapshot was requested until after it was acknowledged has
//! exactly its contents in that snapshot, even if the client had only buffered them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::snapshots::SnapshotFile;
use cairn_cluster_tests::checker::Life;
use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, DirectoryEntry, NodeKind};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::programs::Mount;
use crate::worker::FILE_NAMES;
use crate::workload::{Activity, MAX_CELLS, Phase, Workload};

/// The program of one client.
pub(crate) struct SnapshotProgram {
    mount: Mount,
    life: Life,
    workload: Arc<Workload>,
    dice: StdRng,
}

/// Returns a value that differs after any change to the file.
fn state(file: &Attributes) -> impl PartialEq + use<> {
    (file.inode, file.size, file.mtime, file.ctime)
}

impl SnapshotProgram {
    pub(crate) fn new(mount: Mount, life: Life, workload: Arc<Workload>, seed: u64) -> Self {
        Self { mount, life, workload, dice: StdRng::seed_from_u64(seed ^ 0x5a9) }
    }

    /// Reads snapshots until the workers begin their inspection.
    pub(crate) async fn run(mut self) {
        // For each name, the file's attributes, and the first request for a snapshot since the file has had them.
        let mut watched = BTreeMap::<i32, (Attributes, u64)>::new();
        while self.workload.phase() == Phase::Work {
            // The other activities depend on no query reaching the leader between their steps.
            if self.workload.activity() != Activity::Anything {
                self.pause().await;
                continue;
            }
            // The workers rarely leave a file alone for long, so the program watches all files in short intervals.
            for number in 0..FILE_NAMES {
                let name = Name::new(format!("f{number}").into_bytes()).expect("a name");
                let Some(now) = self.live_attributes(&name).await else { continue };
                let unchanged = watched.remove(&number).filter(|(before, _)| state(before) == state(&now));
                let (before, first) = unchanged.unwrap_or_else(|| (now, self.workload.snapshots.lock().requested));
                let created = self.workload.snapshots.lock().of_root.range(first..).next().map(|(_, id)| *id);
                match created {
                    Some(snapshot) => _ = self.compare_if_unchanged(snapshot, name, before).await,
                    None => _ = watched.insert(number, (before, first)),
                }
            }
            self.pause().await;
            if self.dice.random_bool(0.2) {
                self.browse().await;
            }
        }
    }

    async fn pause(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.dice.random_range(100..400)) * self.workload.leisure()).await;
    }

    /// The workers check the live files, so this program ignores errors in them.
    async fn live_attributes(&self, name: &Name) -> Option<Attributes> {
        let mounted = self.mount.enter().await;
        let inode = mounted.lookup(RequestId::random(), InodeId::ROOT, name.clone()).await.ok()?;
        mounted.filesystem.reader.attributes(RequestId::random(), inode).await.ok()
    }

    async fn compare_if_unchanged(&self, snapshot: SnapshotId, name: Name, before: Attributes) -> Option<()> {
        let length = self.longest_file();
        let live = self.mount.enter().await.read(RequestId::random(), before.inode, 0, length).await.ok()?;
        let after = self.live_attributes(&name).await?;
        // This client may have seen its own changes that a revocation has kept out of the snapshot.
        if state(&before) != state(&after) || self.workload.revocations.was_revoked(self.life) {
            return None;
        }
        let mounted = self.mount.enter().await;
        let found = mounted.filesystem.snapshots().lookup(RequestId::random(), snapshot, InodeId::ROOT, name).await;
        drop(mounted);
        let inode = self.checked(snapshot, found)?.inode;
        if inode != before.inode || self.read(snapshot, inode).await? != live {
            self.workload.history.broken(format!("snapshots: {snapshot} lacks the contents of inode {}", before.inode));
        }
        self.workload.reached("unchanged file in a snapshot");
        Some(())
    }

    /// Follows a random path from the top of a random snapshot down to a file.
    async fn browse(&mut self) -> Option<()> {
        let mut directory = InodeId(self.workload.directory(&mut self.dice));
        let mounted = self.mount.enter().await;
        let listed = mounted.filesystem.snapshots().snapshots(RequestId::random(), directory, None).await.ok()?;
        drop(mounted);
        let snapshot = listed.choose(&mut self.dice)?.id;
        loop {
            let entries = self.list(snapshot, directory).await?;
            let entry = entries.choose(&mut self.dice)?;
            if entry.kind != NodeKind::Directory {
                return self.read(snapshot, entry.inode).await.map(drop);
            }
            directory = entry.inode;
        }
    }

    async fn list(&self, snapshot: SnapshotId, directory: InodeId) -> Option<Vec<DirectoryEntry>> {
        let mounted = self.mount.enter().await;
        let mut entries = Vec::<DirectoryEntry>::new();
        loop {
            let after = entries.last().map_or(0, |entry| entry.cookie);
            let page = mounted.filesystem.snapshots().entries(RequestId::random(), snapshot, directory, after).await;
            let (page, is_last) = self.checked(snapshot, page)?;
            entries.extend(page);
            if is_last {
                self.saw(snapshot, directory, format!("{entries:?}").as_bytes());
                return Some(entries);
            }
        }
    }

    async fn read(&self, snapshot: SnapshotId, inode: InodeId) -> Option<Vec<u8>> {
        let mounted = self.mount.enter().await;
        let (reader, request) = (mounted.filesystem.snapshots(), RequestId::random());
        let file = self.checked(snapshot, SnapshotFile::open(reader, request, snapshot, inode).await)?;
        let bytes = self.checked(snapshot, file.read(reader, request, 0, self.longest_file()).await)?;
        self.saw(snapshot, inode, &bytes);
        Some(bytes)
    }

    fn longest_file(&self) -> u32 {
        2 * MAX_CELLS * self.workload.cell_bytes as u32
    }

    fn saw(&self, snapshot: SnapshotId, inode: InodeId, shown: &[u8]) {
        let hash = blake3::hash(shown);
        let earlier = self.workload.snapshots.lock().last_seen.insert((snapshot, inode), hash);
        match earlier {
            None => {}
            Some(earlier) if earlier == hash => self.workload.reached("repeated read of a snapshot"),
            Some(_) => self.workload.history.broken(format!("snapshots: inode {inode} has changed in {snapshot}")),
        }
    }

    /// A timeout or the end of the session proves nothing. Any other error is wrong, unless the snapshot was deleted.
    fn checked<T>(&self, snapshot: SnapshotId, result: Result<T, ClientError>) -> Option<T> {
        match &result {
            Ok(_) | Err(ClientError::TimedOut { .. } | ClientError::SessionEnded { .. }) => {}
            Err(ClientError::Fs(FsError::Stale)) if self.workload.snapshots.lock().deleted.contains(&snapshot) => {}
            Err(error) => self.workload.history.broken(format!("snapshots: {snapshot} cannot be read: {error}")),
        }
        result.ok()
    }
}
