//! Transfers a snapshot to another directory, directly or through a file. Local files are read and written on the
//! calling thread.

use std::io::{BufReader, BufWriter, Read, Seek, Write};

use async_trait::async_trait;
use cairn_proto::protocol::snapshots::VisibleSnapshot;

use crate::change::{Action, Change, Each, Sink};
use crate::checker::Checker;
use crate::directory::{Directory, name_of};
use crate::error::{Error, Result};
use crate::loader::{Arrived, Skip, add_arrived, produce_loaded};
use crate::producer::{Data, produce};
use crate::progress::{Amount, Progress, Stage};
use crate::receive::{Feed, Received, Receiver};
use crate::send_file::{Base, Header, Reader, Writer};
use crate::snapshot_admin::SnapshotAdmin;
use crate::tree::Tree;

/// Transfers a snapshot to a directory of any cluster. The base is the newest earlier snapshot that both directories
/// have, or else the oldest later one. `admin` belongs to the destination.
pub async fn send(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    destination: &Directory,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<Received> {
    let receiver = Receiver::new(destination, admin, progress).await?;
    let mut common = source.snapshots().await?;
    common.retain(|one| receiver.snapshots.iter().any(|there| there.uuid == one.uuid));
    let base = common.iter().rfind(|one| one.id < snapshot.id).or(common.first());
    let mut sender = Sender { old: base.map(|base| source.at(base.id)), new: source.at(snapshot.id), progress };
    receiver.receive(&header(source, snapshot, base).await?, &mut sender).await
}

/// Writes a snapshot to a send file. With a base, the file contains only the changes since that snapshot.
pub async fn send_to_file(
    source: &Directory,
    snapshot: &VisibleSnapshot,
    base: Option<&VisibleSnapshot>,
    output: impl Write + Send,
    progress: &Progress,
) -> Result<Amount> {
    let mut writer = Writer::new(BufWriter::new(output), "write the send file")?;
    writer.add(&header(source, snapshot, base).await?)?;
    let sender = Sender { old: base.map(|base| source.at(base.id)), new: source.at(snapshot.id), progress };
    sender.push_all(Arrived::new(), &mut progress.counting(&mut Each(|change: Change| writer.add(&change)))).await?;
    writer.finish().map(|_| progress.status().done)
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

/// Receives the snapshot in a send file. `amount` is the result of [`check_file`], which refuses a damaged file before
/// anything has been changed. Damage that only this function finds leaves the directory as an interruption does.
pub async fn receive_file(
    mut input: impl Read + Seek + Send,
    amount: Amount,
    destination: &Directory,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<Received> {
    input.rewind().map_err(|source| Error::Io { doing: "read the send file twice (it must not be a pipe)", source })?;
    let mut reader = Reader::new(BufReader::new(input))?;
    let header = reader.header()?;
    let receiver = Receiver::new(destination, admin, progress).await?;
    receiver.receive(&header, &mut FileFeed { reader, amount, progress }).await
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
struct Sender<'a> {
    old: Option<Tree>,
    new: Tree,
    progress: &'a Progress,
}

impl Sender<'_> {
    async fn push_all(&self, arrived: Arrived, sink: &mut dyn Sink) -> Result<()> {
        let (old, mut total) = (self.old.as_ref(), Amount::default());
        self.progress.begin(Stage::Preparing, None);
        let count = |change: Change| {
            total.add(&change);
            Ok(())
        };
        produce(old, &self.new, Data::Estimated, &mut Each(count)).await?;
        self.progress.begin(Stage::Copying, Some(total));
        produce_loaded(old, &self.new, Skip::Arrived(arrived), sink).await
    }
}

#[async_trait]
impl Feed for Sender<'_> {
    async fn feed(&mut self, base: &Tree, attempts: &[Tree], sink: &mut dyn Sink) -> Result<()> {
        let mut arrived = Arrived::new();
        for attempt in attempts {
            add_arrived(base, attempt, &mut arrived).await?;
        }
        self.push_all(arrived, sink).await
    }
}

/// The changes in a send file.
struct FileFeed<'a, R> {
    reader: Reader<R>,
    amount: Amount,
    progress: &'a Progress,
}

#[async_trait]
impl<R: Read + Send> Feed for FileFeed<'_, R> {
    async fn feed(&mut self, _: &Tree, _: &[Tree], sink: &mut dyn Sink) -> Result<()> {
        self.progress.begin(Stage::Copying, Some(self.amount));
        while let Some(change) = self.reader.change()? {
            sink.push(change).await?;
        }
        Ok(())
    }
}
