//! Makes a directory equal to a snapshot of the source, and gives it that snapshot.
//!
//! The directory is first returned to the base. The changes are then applied, and a temporary snapshot of the result is
//! verified. That snapshot gets its real name and UUID last, so an unverified snapshot never has them. If the directory
//! already has the snapshot, that is the base, and there are no changes.

use async_trait::async_trait;
use cairn_proto::ids::SnapshotId;
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_runtime::boxed;

use crate::change::{Change, Each, Sink};
use crate::directory::name_of;
use crate::equality::are_equal;
use crate::error::{Error, Result};
use crate::holds::SessionHold;
use crate::marks::{BASE, BEFORE_RECEIVE, Mark, RESULT, START, is_empty_base, is_marker, may_be_old_leftover};
use crate::metadata::Metadata;
use crate::producer::{Data, produce};
use crate::progress::Amount;
use crate::protection;
use crate::replaced::Replaced;
use crate::resumption::explains;
use crate::rights::require_owners;
use crate::room::{Incoming, Room};
use crate::route::{Options, last_received};
use crate::send_file::Header;
use crate::tree::Tree;
use crate::workspace::Workspace;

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
    /// What was transferred, or what was rolled back if the destination already had the snapshot.
    pub amount: Amount,
}

/// The origin of the changes.
#[async_trait]
pub(crate) trait Feed: Send {
    /// Returns the metadata of the top directory. It tells apart the subdirectories of a snapshot, which share its UUID.
    async fn top(&mut self) -> Result<Metadata>;
    /// Returns an estimate of the changes.
    async fn amount(&mut self) -> Result<Amount>;
    /// Describes the changes for the checks that precede them.
    fn incoming(&mut self) -> Incoming<'_>;
    /// Returns the source's tree that the transfer with this marker was sending, if it is known and still exists.
    async fn interrupted(&mut self, marker: &VisibleSnapshot) -> Result<Option<Tree>>;
    /// Is called when the transfer has passed these checks.
    async fn accept(&mut self) -> Result<()>;
    /// Pushes all changes. `attempts` are the states that earlier transfers from `base` may have left.
    async fn feed(&mut self, base: &Tree, attempts: &[Tree], sink: &mut dyn Sink) -> Result<()>;
    /// Compares all files of the result with the source, if that was requested.
    async fn verify(&mut self, result: &Tree) -> Result<()>;
}

/// Performs a transfer. The caller must finish the workspace.
pub(crate) async fn receive(
    workspace: &mut Workspace<'_>,
    header: &Header,
    feed: &mut dyn Feed,
    options: &Options,
) -> Result<Received> {
    let present = workspace.snapshots.iter().find(|one| one.uuid == header.uuid).cloned();
    let (directory, is_present) = (workspace.directory, present.is_some());
    let base = match &present {
        Some(present) => {
            let tree = directory.at(present.id);
            if tree.metadata_of(tree.top).await? != feed.top().await? {
                return Err(Error::NameTaken { name: name_of(present) });
            }
            tree
        }
        None => find_base(workspace, header).await?,
    };
    // A later transfer must be able to delete an empty base.
    let held = Vec::from_iter((is_present || header.base.is_some()).then_some(&base));
    let hold = SessionHold::take(&held, "base of a running transfer").await?;
    let outcome = Transfer { workspace: &mut *workspace, header, feed, options, base: &base, is_present }.run().await;
    hold.release().await;
    let (result, amount) = outcome?;
    let (snapshot, name, base_name) = match present {
        Some(present) => {
            // The cluster records a rename as a successful transfer. A manager may rename only its own snapshots.
            let _ = workspace.admin.rename(present.id, &name_of(&present), present.uuid).await;
            (present.id, name_of(&present), None)
        }
        None => {
            workspace.admin.rename(result.snapshot, &header.name, header.uuid).await?;
            (result.snapshot, header.name.clone(), header.base.as_ref().map(|base| base.name.clone()))
        }
    };
    if let Some(route) = &options.holds {
        route.settle_destination(directory, snapshot, workspace.progress).await?;
    }
    remove_leftovers(workspace, [base.snapshot, snapshot]).await?;
    let preserved = workspace.preserved.clone();
    Ok(Received { snapshot, name, base: base_name, was_present: is_present, preserved, amount })
}

/// Returns the tree to which the changes apply.
async fn find_base(workspace: &mut Workspace<'_>, header: &Header) -> Result<Tree> {
    let directory = workspace.directory;
    if workspace.snapshots.iter().any(|one| name_of(one) == header.name) {
        return Err(Error::NameTaken { name: header.name.clone() });
    }
    if let Some(base) = &header.base {
        let found = workspace.snapshots.iter().find(|one| one.uuid == base.uuid).map(|one| directory.at(one.id));
        return match found {
            Some(tree) if tree.metadata_of(tree.top).await? == base.top => Ok(tree),
            _ => Err(Error::WrongBase { name: base.name.clone() }),
        };
    }
    if let Some(earlier) = workspace.snapshots.iter().find(|one| is_empty_base(one)) {
        return Ok(directory.at(earlier.id));
    }
    if directory.attributes().await?.size > 0 {
        return Err(Error::NoCommonSnapshot);
    }
    workspace.require_slots(1 + SLOTS_TO_CHECK + SLOTS_TO_CHANGE).await?;
    let empty = workspace.take_empty().await?;
    if empty.attributes(empty.top).await?.size == 0 { Ok(empty) } else { Err(Error::NoCommonSnapshot) }
}

/// Every transfer has a snapshot of the first state and one of the last.
const SLOTS_TO_CHECK: u64 = 2;
/// A transfer that changes something also has its marker and a snapshot of the result. A second stage adds another one.
const SLOTS_TO_CHANGE: u64 = 2;

/// The steps between finding the base and naming the result.
struct Transfer<'a, 'b> {
    workspace: &'a mut Workspace<'b>,
    header: &'a Header,
    feed: &'a mut dyn Feed,
    options: &'a Options,
    base: &'a Tree,
    /// Whether the base is the transferred snapshot.
    is_present: bool,
}

impl Transfer<'_, '_> {
    /// Returns a verified temporary snapshot that equals the live directory, and the amount of the last stage.
    async fn run(mut self) -> Result<(Tree, Amount)> {
        self.workspace.require_slots(SLOTS_TO_CHECK + if self.is_present { 0 } else { SLOTS_TO_CHANGE }).await?;
        let mut start = self.workspace.take(START).await?;
        let has_changed = !are_equal(self.base, &start).await?;
        if has_changed {
            if !self.options.overwrites && !self.is_left_by_transfer(&start).await? {
                return Err(Error::Changed);
            }
            self.workspace.discard(&start).await;
            self.workspace.require_slots(SLOTS_TO_CHECK + SLOTS_TO_CHANGE + u64::from(!self.is_present)).await?;
            start = self.workspace.preserve(BEFORE_RECEIVE).await?;
        }
        let room = self.check(&start, has_changed).await?;
        let outcome = self.change(start, has_changed).await;
        let released = room.release().await;
        let (result, amount) = outcome.and_then(|done| released.map(|()| done))?;
        self.feed.verify(&result).await?;
        self.workspace.require_still(&result).await?;
        Ok((result, amount))
    }

    /// Returns whether the directory is as the last transfer has left it, whether that succeeded or was interrupted.
    #[boxed]
    async fn is_left_by_transfer(&mut self, start: &Tree) -> Result<bool> {
        let (directory, base) = (self.workspace.directory, self.base);
        if let Some(last) = last_received(directory).await?.filter(|last| *last != base.snapshot)
            && are_equal(&directory.at(last), start).await?
        {
            return Ok(true);
        }
        let marker = self.workspace.snapshots.iter().rfind(|one| is_marker(one) && one.id > base.snapshot);
        let Some(marker) = marker else { return Ok(false) };
        let sent = self.feed.interrupted(marker).await?;
        let incoming = match (self.feed.incoming(), &sent) {
            (Incoming::Trees { old, .. }, Some(new)) => Incoming::Trees { old, new },
            // The changes in the file apply to an older snapshot, so only a rollback can be explained.
            (Incoming::File { .. }, _) if self.is_present => Incoming::Trees { old: Some(base), new: base },
            (incoming, _) => incoming,
        };
        explains(marker, base, start, incoming).await
    }

    /// Refuses a transfer that cannot succeed.
    #[boxed]
    async fn check(&mut self, start: &Tree, has_changed: bool) -> Result<Room> {
        let (directory, base) = (self.workspace.directory, self.base);
        if has_changed {
            require_owners(directory, Incoming::Trees { old: Some(start), new: base }).await?;
            protection::check_rollback(start, base).await?;
        }
        if self.is_present {
            return if has_changed { Room::for_rollback(directory, start, base).await } else { Ok(Room::default()) };
        }
        require_owners(directory, self.feed.incoming()).await?;
        if self.header.base.is_some() {
            // Without a rollback, files that equal those of the base stay, even if they have other inode numbers.
            protection::check_incoming(start, if has_changed { base } else { start }, self.feed.incoming()).await?;
        } else {
            protection::check_top(start).await?;
        }
        let mut bytes = if self.options.is_same_cluster { 0 } else { self.feed.amount().await?.bytes };
        if has_changed && bytes > 0 {
            // An interrupted transfer may have stored this part already.
            bytes = bytes.saturating_sub(estimate(Some(base), start).await?.bytes);
        }
        Room::for_receive(directory, start, base, self.feed.incoming(), bytes).await
    }

    #[boxed]
    async fn change(&mut self, mut start: Tree, has_changed: bool) -> Result<(Tree, Amount)> {
        self.feed.accept().await?;
        if has_changed || !self.is_present {
            self.workspace.take_marker(self.header.uuid).await?;
        }
        let (directory, progress) = (self.workspace.directory, self.workspace.progress);
        let is_attempt = |one: &&VisibleSnapshot| one.id > self.base.snapshot && Mark::Preserved.is_on(one);
        let mut attempts =
            Vec::from_iter(self.workspace.snapshots.iter().filter(is_attempt).map(|one| directory.at(one.id)));
        let mut undone = Amount::default();
        if has_changed {
            attempts.push(start.clone());
            (start, undone) = self.workspace.roll_back(&start, self.base, BASE).await?;
        }
        if self.is_present {
            return Ok((start, undone));
        }
        let mut recorder = self.workspace.begin(self.header.top, &start)?;
        let mut replaced = Replaced::default();
        let pushed =
            self.feed.feed(self.base, &attempts, &mut replaced.watching(&mut progress.counting(&mut recorder))).await;
        let record = recorder.finish(pushed).await?;
        replaced.carry_over(&start, self.header.top).await?.into_iter().for_each(|warning| progress.warn(warning));
        self.workspace.verify(record, RESULT).await
    }
}

/// Estimates the changes between two trees without reading their data.
pub(crate) async fn estimate(old: Option<&Tree>, new: &Tree) -> Result<Amount> {
    let mut total = Amount::default();
    let count = |change: Change| {
        total.add(&change);
        Ok(())
    };
    produce(old, new, Data::Estimated, &mut Each(count)).await?;
    Ok(total)
}

/// Deletes the empty base of a first transfer, and the temporary snapshots of release 0.3.0. Only their names identify
/// the latter, so each is deleted only if it is empty or equal to another snapshot. `used` are the base and the result.
async fn remove_leftovers(workspace: &Workspace<'_>, used: [SnapshotId; 2]) -> Result<()> {
    let (directory, all) = (workspace.directory, workspace.directory.own_snapshots().await?);
    let lasting = all.iter().filter(|one| !Mark::Temporary.is_on(one) && !may_be_old_leftover(one));
    let lasting = Vec::from_iter(lasting.map(|one| one.id));
    for one in all.iter().filter(|one| one.id != used[1]) {
        if Mark::Temporary.is_on(one) && is_empty_base(one) {
            workspace.delete(one.id).await;
        } else if may_be_old_leftover(one) {
            let next = lasting.partition_point(|id| *id < one.id);
            let mut others = Vec::from_iter(lasting.iter().skip(next.saturating_sub(1)).take(2).copied());
            others.extend(lasting.iter().find(|id| **id == used[0]));
            let mut is_redundant = one.root.size == 0;
            for other in others {
                is_redundant =
                    is_redundant || are_equal(&directory.at(other), &directory.at(one.id)).await.unwrap_or(false);
            }
            // The snapshot stays if it is held, or if a manager does not own it.
            if is_redundant
                && workspace.admin.delete(one.id).await.is_ok()
                && directory.own_snapshots().await?.iter().all(|left| left.id != one.id)
            {
                let name = name_of(one);
                workspace.progress.warn(format!(
                    "deleted the snapshot {name}, which had a name that transfers use, and no contents of its own"
                ));
            }
        }
    }
    Ok(())
}
