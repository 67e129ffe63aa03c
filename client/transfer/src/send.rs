//! Transfers a snapshot to another directory, directly or through a file. Local files are read and written on the
//! calling thread.

use std::collections::BTreeSet;
use std::io::{BufReader, BufWriter, Read, Seek, Write};

use async_trait::async_trait;
use cairn_proto::ids::{InodeId, SnapshotId};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_runtime::boxed;

use crate::change::{Action, Change, Each, Sink};
use crate::checker::Checker;
use crate::directory::{Directory, name_of};
use crate::error::{Error, Result};
use crate::holds::SessionHold;
use crate::loader::{Arrived, Skip, add_arrived, produce_loaded};
use crate::marks::{Mark, marker_name, may_be_old_leftover};
use crate::metadata::Metadata;
use crate::progress::{Amount, Progress, Stage};
use crate::receive::{Feed, Received, estimate, receive};
use crate::room::{Incoming, Listing};
use crate::route::Options;
use crate::send_file::{Base, Header, Reader, Writer};
use crate::snapshot_admin::SnapshotAdmin;
use crate::tree::Tree;
use crate::workspace::Workspace;

const RUNNING: &str = "source of a running transfer";

/// Returns and holds the snapshot with a name, or else the newest one. The states that a rollback or a transfer has
/// replaced do not count as the newest.
pub async fn choose(source: &Directory, name: Option<&str>) -> Result<(VisibleSnapshot, SessionHold)> {
    let mut expired = Vec::new();
    loop {
        let mut all = source.snapshots().await?;
        all.retain(|one| !expired.contains(&one.id));
        let snapshot = match name {
            Some(name) => {
                all.into_iter().find(|one| name_of(one) == name).ok_or(Error::NoSnapshot { name: name.to_owned() })?
            }
            None => {
                all.retain(|one| !Mark::Preserved.is_on(one) && !may_be_old_leftover(one));
                all.pop().ok_or(Error::NoSnapshots)?
            }
        };
        match SessionHold::take(&[&source.at(snapshot.id)], RUNNING).await {
            Err(Error::SnapshotGone) => expired.push(snapshot.id),
            hold => return Ok((snapshot, hold?)),
        }
    }
}

/// Works like [`send_with`] with [`Options::overwrites`] as the only option.
pub async fn send(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    destination: &Directory,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<Received> {
    send_with(source, snapshot, destination, admin, &Options { overwrites: true, ..Options::default() }, progress).await
}

/// Transfers a snapshot to a directory of any cluster. The base is the newest earlier snapshot that both directories
/// have, or else the oldest later one. `admin` belongs to the destination.
#[boxed]
pub async fn send_with(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    destination: &Directory,
    admin: &dyn SnapshotAdmin,
    options: &Options,
    progress: &Progress,
) -> Result<Received> {
    if options.is_same_cluster && overlap(source, snapshot.id, destination).await? {
        return Err(Error::Overlap);
    }
    let mut workspace = Workspace::open(destination, admin, progress).await?;
    let mut common = source.snapshots().await?;
    common.retain(|one| workspace.snapshots.iter().any(|there| there.uuid == one.uuid));
    let (base, hold) = hold_with_base(source, snapshot.id, &mut common).await?;
    let mut held = Vec::from_iter(base.iter().chain(common.last()).chain([snapshot]).map(|one| one.id));
    held.sort();
    held.dedup();
    let changes = Changes::new(source, snapshot, base.as_ref(), progress);
    let mut sender = Sender { changes, source, held, options };
    let outcome = match header(source, snapshot, base.as_ref()).await {
        Ok(header) => receive(&mut workspace, &header, &mut sender, options).await,
        Err(error) => Err(error),
    };
    let outcome = match (workspace.finish(outcome).await, &options.holds) {
        (Ok(received), Some(route)) => route.settle_source(source, snapshot.id, progress).await.map(|()| received),
        (outcome, _) => outcome,
    };
    hold.release().await;
    outcome
}

/// Returns whether one of two directories of a cluster contains the other.
async fn overlap(source: &Directory, snapshot: SnapshotId, destination: &Directory) -> Result<bool> {
    // A client does not know the inode number of its granted directory, but it sees the same snapshots there.
    let has_snapshot = destination.own_snapshots().await?.iter().any(|one| one.id == snapshot);
    Ok(has_snapshot || source.contains(destination).await? || destination.contains(source).await?)
}

/// Chooses the base among the common snapshots, and holds it together with the transferred snapshot. Removes from
/// `common` a base that has expired in the meantime.
async fn hold_with_base(
    source: &Directory,
    snapshot: SnapshotId,
    common: &mut Vec<VisibleSnapshot>,
) -> Result<(Option<VisibleSnapshot>, SessionHold)> {
    loop {
        let base = common.iter().rfind(|one| one.id <= snapshot).or(common.first()).cloned();
        let ids = BTreeSet::from_iter(base.iter().chain(common.last()).map(|one| one.id).chain([snapshot]));
        let trees = Vec::from_iter(ids.into_iter().map(|id| source.at(id)));
        match SessionHold::take(&Vec::from_iter(&trees), RUNNING).await {
            Err(Error::SnapshotGone) => {
                let (existing, before) = (source.snapshots().await?, common.len());
                common.retain(|one| existing.iter().any(|left| left.id == one.id));
                if common.len() == before {
                    return Err(Error::SnapshotGone);
                }
            }
            hold => return Ok((base, hold?)),
        }
    }
}

/// Writes a snapshot to a send file. With a base, the file contains only the changes since that snapshot.
pub async fn send_to_file(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    base: Option<&VisibleSnapshot>,
    output: impl Write + Send,
    progress: &Progress,
) -> Result<Amount> {
    let mut changes = Changes::new(source, snapshot, base, progress);
    let hold = SessionHold::take(&Vec::from_iter(changes.old.iter().chain([&changes.new])), RUNNING).await?;
    let write = async {
        let mut writer = Writer::new(BufWriter::new(output), "write the send file")?;
        writer.add(&header(source, snapshot, base).await?)?;
        changes
            .push_all(Arrived::new(), &mut progress.counting(&mut Each(|change: Change| writer.add(&change))))
            .await?;
        writer.finish().map(|_| progress.status().done)
    };
    let outcome = write.await;
    hold.release().await;
    outcome
}

/// Reads a whole send file, and fails unless it is intact. Returns the amount of its changes.
pub fn check_file(input: impl Read) -> Result<Amount> {
    let mut reader = Reader::new(BufReader::new(input))?;
    let (header, mut amount, mut is_complete) = (reader.header()?, Amount::default(), false);
    while let Some(change) = reader.change()? {
        amount.add(&change);
        is_complete = change.inode == header.top && matches!(change.action, Action::Finish(_));
    }
    if is_complete { Ok(amount) } else { Err(Error::INCONSISTENT) }
}

/// Works like [`receive_file_with`] with [`Options::overwrites`] as the only option.
pub async fn receive_file(
    input: impl Read + Seek + Send,
    amount: Amount,
    destination: &Directory,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<Received> {
    receive_file_with(input, amount, destination, admin, &Options { overwrites: true, ..Options::default() }, progress)
        .await
}

/// Receives the snapshot in a send file. `amount` is the result of [`check_file`], which refuses a damaged file before
/// anything has been changed. Damage that only this function finds leaves the directory as an interruption does.
pub async fn receive_file_with(
    mut input: impl Read + Seek + Send,
    amount: Amount,
    destination: &Directory,
    admin: &dyn SnapshotAdmin,
    options: &Options,
    progress: &Progress,
) -> Result<Received> {
    let (header, _) = read_from_start(&mut input)?;
    let mut feed = FileFeed { input, top: header.top, amount, progress };
    let mut workspace = Workspace::open(destination, admin, progress).await?;
    let outcome = receive(&mut workspace, &header, &mut feed, options).await;
    workspace.finish(outcome).await
}

fn read_from_start<R: Read + Seek>(input: &mut R) -> Result<(Header, Reader<BufReader<&mut R>>)> {
    input.rewind().map_err(|source| Error::Io { doing: "read the send file again", source })?;
    let mut reader = Reader::new(BufReader::new(input))?;
    Ok((reader.header()?, reader))
}

/// Compares all names, attributes and file contents of two trees, which may belong to different clusters. Data is read
/// unless it is stored as one whole block, whose hash is known.
pub async fn verify(source: &Tree, copy: &Tree, progress: &Progress) -> Result<()> {
    progress.begin(Stage::Verifying, None);
    let mut checker = Checker::new(None, copy.clone(), source.top);
    let pushed = produce_loaded(None, source, Skip::All, &mut progress.counting(&mut checker)).await;
    match checker.finish(pushed).await {
        Err(Error::Differs { what }) => Err(Error::BadCopy { what }),
        outcome => outcome,
    }
}

async fn header(source: &Directory, snapshot: &VisibleSnapshot, base: Option<&VisibleSnapshot>) -> Result<Header> {
    let mut header = Header { name: name_of(snapshot), uuid: snapshot.uuid, top: source.inode, base: None };
    if let Some(base) = base {
        let top = source.at(base.id).metadata(&base.root).await?;
        header.base = Some(Base { name: name_of(base), uuid: base.uuid, top });
    }
    Ok(header)
}

/// The changes between two trees of the source.
struct Changes<'a> {
    old: Option<Tree>,
    new: Tree,
    /// The estimate, once it has been made.
    total: Option<Amount>,
    progress: &'a Progress,
}

impl<'a> Changes<'a> {
    fn new(source: &Directory, new: &VisibleSnapshot, old: Option<&VisibleSnapshot>, progress: &'a Progress) -> Self {
        Self { old: old.map(|old| source.at(old.id)), new: source.at(new.id), total: None, progress }
    }

    async fn total(&mut self) -> Result<Amount> {
        if let Some(total) = self.total {
            return Ok(total);
        }
        self.progress.begin(Stage::Preparing, None);
        let total = estimate(self.old.as_ref(), &self.new).await?;
        Ok(*self.total.insert(total))
    }

    async fn push_all(&mut self, arrived: Arrived, sink: &mut dyn Sink) -> Result<()> {
        let total = self.total().await?;
        self.progress.begin(Stage::Copying, Some(total));
        produce_loaded(self.old.as_ref(), &self.new, Skip::Arrived(arrived), sink).await
    }
}

/// The source of a direct transfer.
struct Sender<'a> {
    changes: Changes<'a>,
    source: &'a Directory,
    /// The snapshots that must stay if the transfer is interrupted.
    held: Vec<SnapshotId>,
    options: &'a Options,
}

#[async_trait]
impl Feed for Sender<'_> {
    async fn top(&mut self) -> Result<Metadata> {
        self.changes.new.metadata_of(self.source.inode).await
    }

    async fn amount(&mut self) -> Result<Amount> {
        self.changes.total().await
    }

    fn incoming(&mut self) -> Incoming<'_> {
        Incoming::Trees { old: self.changes.old.as_ref(), new: &self.changes.new }
    }

    async fn interrupted(&mut self, marker: &VisibleSnapshot) -> Result<Option<Tree>> {
        let is_sent = |one: &VisibleSnapshot| name_of(marker).starts_with(&marker_name(one.uuid));
        Ok(self.source.snapshots().await?.into_iter().find(is_sent).map(|one| self.source.at(one.id)))
    }

    async fn accept(&mut self) -> Result<()> {
        let Some(route) = &self.options.holds else { return Ok(()) };
        route.hold_at_source(self.source, &self.held, self.changes.progress).await.map(drop)
    }

    async fn feed(&mut self, base: &Tree, attempts: &[Tree], sink: &mut dyn Sink) -> Result<()> {
        let mut arrived = Arrived::new();
        for attempt in attempts {
            add_arrived(base, attempt, &mut arrived).await?;
        }
        self.changes.push_all(arrived, sink).await
    }

    async fn verify(&mut self, result: &Tree) -> Result<()> {
        if self.options.verifies_all { verify(&self.changes.new, result, self.changes.progress).await } else { Ok(()) }
    }
}

/// The changes in a send file.
struct FileFeed<'a, R> {
    input: R,
    top: InodeId,
    amount: Amount,
    progress: &'a Progress,
}

#[async_trait]
impl<R: Read + Seek + Send> Listing for FileFeed<'_, R> {
    async fn list(&mut self, sink: &mut dyn Sink) -> Result<()> {
        let (_, mut reader) = read_from_start(&mut self.input)?;
        while let Some(change) = reader.change()? {
            sink.push(change).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl<R: Read + Seek + Send> Feed for FileFeed<'_, R> {
    async fn top(&mut self) -> Result<Metadata> {
        let ((_, mut reader), mut last) = (read_from_start(&mut self.input)?, None);
        while let Some(change) = reader.change()? {
            last = Some(change.action);
        }
        if let Some(Action::Finish(metadata)) = last { Ok(metadata) } else { Err(Error::INCONSISTENT) }
    }

    async fn amount(&mut self) -> Result<Amount> {
        Ok(self.amount)
    }

    fn incoming(&mut self) -> Incoming<'_> {
        Incoming::File { top: self.top, changes: self }
    }

    async fn interrupted(&mut self, _: &VisibleSnapshot) -> Result<Option<Tree>> {
        Ok(None)
    }

    async fn accept(&mut self) -> Result<()> {
        Ok(())
    }

    async fn feed(&mut self, _: &Tree, _: &[Tree], sink: &mut dyn Sink) -> Result<()> {
        self.progress.begin(Stage::Copying, Some(self.amount));
        self.list(sink).await
    }

    async fn verify(&mut self, _: &Tree) -> Result<()> {
        Ok(())
    }
}
