//! The steps that a transfer and a rollback have in common. Both change a live directory between snapshots, and prove
//! with these snapshots that nothing else has changed it.

use std::fs::File;
use std::io::{BufReader, BufWriter, Seek};

use async_trait::async_trait;
use cairn_proto::block::BlockHash;
use cairn_proto::clock::{Clock, SystemClock};
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::snapshots::{VisibleSnapshot, name_for_time};
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;

use crate::applier::Applier;
use crate::change::{Action, Change, Content, Sink};
use crate::checker::{Checker, require_unchanged};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::marks::{EMPTY, END, Mark, is_empty_base, is_marker, marker_name};
use crate::producer::{Data, produce};
use crate::progress::{Amount, Progress, Stage};
use crate::replaced::Replaced;
use crate::returning::Returning;
use crate::rights::require_writable;
use crate::send_file::{Reader, Writer};
use crate::snapshot_admin::SnapshotAdmin;
use crate::tree::Tree;

const RECORDING: &str = "write a temporary file (set TMPDIR to a directory with free space)";

/// A directory that an operation changes, and the snapshots that the operation has taken of it. [`Self::finish`] must
/// be called even after an error.
pub(crate) struct Workspace<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) admin: &'a dyn SnapshotAdmin,
    pub(crate) progress: &'a Progress,
    /// The snapshots that the directory had before this operation.
    pub(crate) snapshots: Vec<VisibleSnapshot>,
    /// The snapshots that are deleted at the end.
    temporary: Vec<SnapshotId>,
    /// The snapshots that are deleted if the operation is refused.
    tentative: Vec<SnapshotId>,
    /// The name of the snapshot that preserves the former state.
    pub(crate) preserved: Option<String>,
    has_begun: bool,
}

impl<'a> Workspace<'a> {
    /// Removes the temporary snapshots of an interrupted operation. If that operation is still running, it will fail.
    pub(crate) async fn open(
        directory: &'a Directory,
        admin: &'a dyn SnapshotAdmin,
        progress: &'a Progress,
    ) -> Result<Self> {
        require_writable(directory)?;
        let is_leftover = |one: &VisibleSnapshot| Mark::Temporary.is_on(one) && !is_empty_base(one) && !is_marker(one);
        let (leftovers, snapshots): (Vec<_>, _) = directory.own_snapshots().await?.into_iter().partition(is_leftover);
        let (temporary, tentative) = (Vec::new(), Vec::new());
        let this =
            Self { directory, admin, progress, snapshots, temporary, tentative, preserved: None, has_begun: false };
        for leftover in leftovers {
            this.delete(leftover.id).await;
        }
        Ok(this)
    }

    /// Deletes a snapshot that is no longer needed. Any reader can prevent that with a hold, so it is not required.
    pub(crate) async fn delete(&self, snapshot: SnapshotId) {
        if let Err(error) = self.admin.delete(snapshot).await {
            self.progress.warn(format!("the temporary snapshot with the ID {snapshot} remains: {error}"));
        }
    }

    /// Fails unless the directory can get this many further snapshots.
    pub(crate) async fn require_slots(&self, count: u64) -> Result<()> {
        let (used, limit) = (self.directory.own_snapshots().await?.len() as u64, tunables().snapshots_per_directory);
        if used + count > limit { Err(Error::TooManySnapshots { limit, excess: used + count - limit }) } else { Ok(()) }
    }

    async fn create(&self, name: &str, mark: Mark) -> Result<(String, Tree)> {
        let name = self.directory.unused_name(name).await?;
        let uuid = mark.uuid();
        let error = match self.admin.create(self.directory.inode, &name, uuid).await {
            Ok(id) => return Ok((name, self.directory.at(id))),
            Err(error) => error,
        };
        // Another operation may just have chosen the same name.
        let existing = self.directory.own_snapshots().await.unwrap_or_default();
        let is_taken = existing.iter().any(|one| one.name.as_bytes() == name.as_bytes() && one.uuid != uuid);
        Err(if is_taken { Error::Superseded } else { error })
    }

    /// Takes a temporary snapshot.
    pub(crate) async fn take(&mut self, name: &str) -> Result<Tree> {
        let (_, tree) = self.create(name, Mark::Temporary).await?;
        self.temporary.push(tree.snapshot);
        Ok(tree)
    }

    /// Deletes a temporary snapshot early.
    pub(crate) async fn discard(&mut self, tree: &Tree) {
        self.temporary.retain(|id| *id != tree.snapshot);
        self.delete(tree.snapshot).await;
    }

    /// Takes the snapshot that lets an interrupted first transfer be resumed.
    pub(crate) async fn take_empty(&mut self) -> Result<Tree> {
        let (_, tree) = self.create(EMPTY, Mark::Temporary).await?;
        self.tentative.push(tree.snapshot);
        Ok(tree)
    }

    /// Takes the snapshot that lets the next transfer recognize the changes of this one, in place of earlier ones.
    pub(crate) async fn take_marker(&self, sent: SnapshotUuid) -> Result<()> {
        self.create(&marker_name(sent), Mark::Temporary).await?;
        for earlier in self.snapshots.iter().filter(|one| is_marker(one)) {
            self.delete(earlier.id).await;
        }
        Ok(())
    }

    /// Preserves the present state in a snapshot whose name consists of a prefix and the time.
    pub(crate) async fn preserve(&mut self, prefix: &str) -> Result<Tree> {
        let name = format!("{prefix}{}", name_for_time(SystemClock.wall()));
        let (name, tree) = self.create(&name, Mark::Preserved).await?;
        self.tentative.push(tree.snapshot);
        self.preserved = Some(name);
        Ok(tree)
    }

    /// Returns a sink that changes the directory, whose present state is `start`. `top` is the number that the
    /// directory has in the changes. From now on, a failure is not a refusal.
    pub(crate) fn begin(&mut self, top: InodeId, start: &Tree) -> Result<Recorder> {
        let record = Writer::new(BufWriter::new(tempfile::tempfile().map_err(recording_failed)?), RECORDING)?;
        let applier = Applier::new(self.directory, top, Some(start.clone()));
        self.tentative.clear();
        self.has_begun = true;
        Ok(Recorder { applier, record, start: start.clone(), top })
    }

    /// Returns the directory from `present` to `wanted`. Returns a verified temporary snapshot of the result.
    #[boxed]
    pub(crate) async fn roll_back(&mut self, present: &Tree, wanted: &Tree, name: &str) -> Result<(Tree, Amount)> {
        let (progress, mut returning, mut replaced) = (self.progress, Returning::default(), Replaced::default());
        let mut recorder = self.begin(wanted.top, present)?;
        progress.begin(Stage::RollingBack, None);
        let pushed = produce(
            Some(present),
            wanted,
            Data::Shared,
            &mut replaced.watching(&mut returning.watching(&mut progress.counting(&mut recorder))),
        )
        .await;
        let record = recorder.finish(pushed).await?;
        replaced.carry_over(present, wanted.top).await?.into_iter().for_each(|warning| progress.warn(warning));
        returning.restore(self.directory, wanted).await?.into_iter().for_each(|warning| progress.warn(warning));
        self.verify(record, name).await
    }

    /// Takes a temporary snapshot, and verifies that it has exactly the recorded changes. Also returns their amount.
    #[boxed]
    pub(crate) async fn verify(&mut self, record: Record, name: &str) -> Result<(Tree, Amount)> {
        let Record { mut reader, start, top } = record;
        let (result, amount) = (self.take(name).await?, self.progress.status().done);
        self.progress.begin(Stage::Verifying, Some(amount));
        let mut checker = Checker::new(Some(start), result.clone(), top);
        let pushed = replay(&mut reader, &mut self.progress.counting(&mut checker)).await;
        checker.finish(pushed).await.map(|()| (result, amount))
    }

    /// Fails if the live directory has changed since a snapshot. A verification can take long, so this step follows it.
    pub(crate) async fn require_still(&mut self, result: &Tree) -> Result<()> {
        let end = self.take(END).await?;
        require_unchanged(result, &end).await
    }

    /// Deletes the snapshots that are no longer needed, and returns the outcome of the operation.
    pub(crate) async fn finish<T>(self, outcome: Result<T>) -> Result<T> {
        if let Some(name) = self.preserved.as_ref().filter(|_| self.has_begun && outcome.is_err()) {
            self.progress.warn(format!("the previous state of the directory is in snapshot {name}"));
        }
        let existing = match self.directory.own_snapshots().await {
            Ok(existing) => existing,
            Err(error) => return outcome.and(Err(error)),
        };
        let is_superseded = self.temporary.iter().any(|id| existing.iter().all(|one| one.id != *id));
        let outcome = outcome.map_err(|error| if is_superseded { Error::Superseded } else { error });
        // After another program has written, the changes are not only those of a transfer.
        let ends_markers = matches!(outcome, Ok(_) | Err(Error::Differs { .. }));
        for one in existing {
            // The result of a transfer has lost its mark.
            let is_temporary = self.temporary.contains(&one.id) && Mark::Temporary.is_on(&one);
            if is_temporary || self.tentative.contains(&one.id) || (ends_markers && is_marker(&one)) {
                self.delete(one.id).await;
            }
        }
        outcome
    }
}

async fn replay(reader: &mut Reader<BufReader<File>>, sink: &mut dyn Sink) -> Result<()> {
    while let Some(change) = reader.value()? {
        sink.push(change).await?;
    }
    Ok(())
}

/// A sink that applies changes, and records them in a temporary file with hashes in place of their data.
pub(crate) struct Recorder {
    applier: Applier,
    record: Writer<BufWriter<File>>,
    start: Tree,
    top: InodeId,
}

/// The changes that have been applied.
pub(crate) struct Record {
    reader: Reader<BufReader<File>>,
    start: Tree,
    top: InodeId,
}

impl Recorder {
    /// Completes the changes. `pushed` tells whether all changes were pushed.
    pub(crate) async fn finish(self, pushed: Result<()>) -> Result<Record> {
        let Self { applier, record, start, top } = self;
        applier.finish(pushed).await?;
        let mut file = record.finish()?.into_inner().map_err(|error| recording_failed(error.into_error()))?;
        file.rewind().map_err(recording_failed)?;
        Ok(Record { reader: Reader::new(BufReader::new(file))?, start, top })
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
