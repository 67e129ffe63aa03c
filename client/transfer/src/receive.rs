//! Turns changes into a snapshot of the destination that is equal to the source's snapshot.
//!
//! The directory is first returned to the base. The changes are then applied, and a temporary snapshot of the result is
//! verified. That snapshot gets its real name and UUID last, so an unverified snapshot never has them.

use std::fs::File;
use std::io::{BufReader, BufWriter, Seek};

use async_trait::async_trait;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::snapshots::VisibleSnapshot;

use crate::applier::Applier;
use crate::change::{Action, Change, Content, Sink};
use crate::checker::{Checker, require_unchanged};
use crate::directory::{Directory, TEMPORARY, name_of};
use crate::error::{Error, Result};
use crate::producer::{Data, produce};
use crate::progress::{Amount, Progress, Stage};
use crate::send_file::{Header, Reader, Writer};
use crate::snapshot_admin::SnapshotAdmin;
use crate::tree::Tree;

/// The snapshot of the empty directory before its first transfer. It stays until a transfer has succeeded.
const EMPTY: &str = "receiving-empty";
/// The names of the snapshots that preserve what a transfer has rolled back begin with this.
const PRESERVED: &str = "before-receive-";
const RECORDING: &str = "write a temporary file (set TMPDIR to a directory with free space)";

/// The outcome of a transfer.
#[derive(Clone, Debug)]
pub struct Received {
    /// The snapshot at the destination.
    pub snapshot: SnapshotId,
    /// The name of the snapshot.
    pub name: String,
    /// The name of the snapshot on which the transfer was based.
    pub base: Option<String>,
    /// Whether the destination already had the snapshot.
    pub was_present: bool,
    /// If the destination had changed since the base, the name of the snapshot that preserves those changes.
    pub preserved: Option<String>,
    /// What was transferred.
    pub amount: Amount,
}

/// The origin of the changes.
#[async_trait]
pub(crate) trait Feed: Send {
    /// Pushes all changes. `attempts` are the states that earlier transfers from `base` may have left.
    async fn feed(&mut self, base: &Tree, attempts: &[Tree], sink: &mut dyn Sink) -> Result<()>;
}

/// The destination of a transfer.
pub(crate) struct Receiver<'a> {
    directory: &'a Directory,
    admin: &'a dyn SnapshotAdmin,
    progress: &'a Progress,
    /// The snapshots that the directory had before this transfer.
    pub(crate) snapshots: Vec<VisibleSnapshot>,
}

impl<'a> Receiver<'a> {
    /// Removes the leftovers of an interrupted transfer.
    pub(crate) async fn new(
        directory: &'a Directory,
        admin: &'a dyn SnapshotAdmin,
        progress: &'a Progress,
    ) -> Result<Self> {
        let mut receiver = Self { directory, admin, progress, snapshots: Vec::new() };
        receiver.clean_up().await?;
        receiver.snapshots = directory.own_snapshots().await?;
        Ok(receiver)
    }

    pub(crate) async fn receive(&self, header: &Header, feed: &mut dyn Feed) -> Result<Received> {
        let received = self.receive_if_absent(header, feed).await?;
        for empty in self.directory.own_snapshots().await?.iter().filter(|one| name_of(one) == EMPTY) {
            self.admin.delete(empty.id).await?;
        }
        Ok(received)
    }

    async fn receive_if_absent(&self, header: &Header, feed: &mut dyn Feed) -> Result<Received> {
        if let Some(present) = self.snapshots.iter().find(|one| one.uuid == header.uuid) {
            let (snapshot, name, amount) = (present.id, name_of(present), Amount::default());
            return Ok(Received { snapshot, name, base: None, was_present: true, preserved: None, amount });
        }
        if self.snapshots.iter().any(|one| name_of(one) == header.name) {
            return Err(Error::NameTaken { name: header.name.clone() });
        }
        let base = self.base(header).await?;
        let outcome = self.transfer(header, &base, feed).await;
        let cleaned = self.clean_up().await;
        outcome.and_then(|received| cleaned.map(|()| received))
    }

    /// Returns the tree to which the changes apply.
    async fn base(&self, header: &Header) -> Result<Tree> {
        if let Some(base) = &header.base {
            let found = self.snapshots.iter().find(|one| one.uuid == base.uuid).map(|one| self.directory.at(one.id));
            return match found {
                Some(tree) if tree.metadata_of(tree.top).await? == base.top => Ok(tree),
                _ => Err(Error::WrongBase { name: base.name.clone() }),
            };
        }
        let empty = match self.snapshots.iter().find(|one| name_of(one) == EMPTY) {
            Some(earlier) => self.directory.at(earlier.id),
            None if self.directory.attributes().await?.size == 0 => self.take(EMPTY).await?,
            None => return Err(Error::NoCommonSnapshot),
        };
        if empty.attributes(empty.top).await?.size > 0 {
            self.admin.delete(empty.snapshot).await?;
            return Err(Error::NoCommonSnapshot);
        }
        Ok(empty)
    }

    async fn transfer(&self, header: &Header, base: &Tree, feed: &mut dyn Feed) -> Result<Received> {
        let attempts =
            self.snapshots.iter().filter(|one| one.id > base.snapshot && name_of(one).starts_with(PRESERVED));
        let mut attempts = Vec::from_iter(attempts.map(|one| self.directory.at(one.id)));
        let (mut start, mut preserved) = (self.take(&format!("{TEMPORARY}start")).await?, None);
        match require_unchanged(base, &start).await {
            Err(Error::Differs { .. }) => {
                let name = self.directory.unused_name(PRESERVED).await?;
                let present = self.take(&name).await?;
                self.progress.begin(Stage::RollingBack, None);
                let mut recorder = Recorder::new(self.directory, base.top, &present)?;
                let pushed =
                    produce(Some(&present), base, Data::Shared, &mut self.progress.counting(&mut recorder)).await;
                start = self.verified(recorder, pushed, &format!("{TEMPORARY}base")).await?;
                attempts.push(present);
                preserved = Some(name);
            }
            outcome => outcome?,
        }
        let mut recorder = Recorder::new(self.directory, header.top, &start)?;
        let pushed = feed.feed(base, &attempts, &mut self.progress.counting(&mut recorder)).await;
        let amount = self.progress.status().done;
        let snapshot = self.verified(recorder, pushed, &format!("{TEMPORARY}result")).await?.snapshot;
        self.admin.rename(snapshot, &header.name, header.uuid).await?;
        let (name, base) = (header.name.clone(), header.base.as_ref().map(|base| base.name.clone()));
        Ok(Received { snapshot, name, base, was_present: false, preserved, amount })
    }

    async fn take(&self, name: &str) -> Result<Tree> {
        Ok(self.directory.at(self.admin.create(self.directory.inode, name, SnapshotUuid::random()).await?))
    }

    /// Completes the changes, takes a snapshot of the result, and verifies that snapshot.
    async fn verified(&self, recorder: Recorder, pushed: Result<()>, name: &str) -> Result<Tree> {
        let Recorder { applier, record, start, top } = recorder;
        applier.finish(pushed).await?;
        let mut file = record.finish()?.into_inner().map_err(|error| recording_failed(error.into_error()))?;
        file.rewind().map_err(recording_failed)?;
        let (mut reader, result) = (Reader::new(BufReader::new(file))?, self.take(name).await?);
        self.progress.begin(Stage::Verifying, Some(self.progress.status().done));
        let mut checker = Checker::new(Some(start), result.clone(), top);
        let pushed = replay(&mut reader, &mut self.progress.counting(&mut checker)).await;
        checker.finish(pushed).await.map(|()| result)
    }

    /// Deletes the temporary snapshots.
    async fn clean_up(&self) -> Result<()> {
        for snapshot in self.directory.own_snapshots().await? {
            let name = name_of(&snapshot);
            if name.starts_with(TEMPORARY) && name != EMPTY {
                self.admin.delete(snapshot.id).await?;
            }
        }
        Ok(())
    }
}

async fn replay(reader: &mut Reader<BufReader<File>>, sink: &mut dyn Sink) -> Result<()> {
    while let Some(change) = reader.value()? {
        sink.push(change).await?;
    }
    Ok(())
}

/// A sink that applies changes, and records them in a temporary file with hashes in place of their data.
struct Recorder {
    applier: Applier,
    record: Writer<BufWriter<File>>,
    start: Tree,
    top: InodeId,
}

impl Recorder {
    fn new(directory: &Directory, top: InodeId, start: &Tree) -> Result<Self> {
        let record = Writer::new(BufWriter::new(tempfile::tempfile().map_err(recording_failed)?), RECORDING)?;
        Ok(Self { applier: Applier::new(directory, top, Some(start.clone())), record, start: start.clone(), top })
    }
}

#[async_trait]
impl Sink for Recorder {
    async fn push(&mut self, change: Change) -> Result<()> {
        if let Action::Write { offset, length, content: Content::Bytes(ref bytes) } = change.action {
            let action = Action::Write { offset, length, content: Content::Hashed(BlockHash::of(bytes)) };
            self.record.add(&Change { inode: change.inode, action })?;
        } else {
            self.record.add(&change)?;
        }
        self.applier.push(change).await
    }
}

fn recording_failed(source: std::io::Error) -> Error {
    Error::Io { doing: RECORDING, source }
}
