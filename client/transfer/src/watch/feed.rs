//! Advances a position from one snapshot to the next. A snapshot is held before the stored position names it, and is
//! released only after that position has stopped naming it, so a crash at any point leaves no gap.

use std::path::Path;

use cairn_client::api::{Client, Resolved, View};
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::holds::HoldMode;
use cairn_proto::protocol::snapshots::is_for_watch;

use super::batch::Batch;
use super::error::{Result, WatchError};
use super::exclusion::Exclusion;
use super::position::{Point, Position, Store};
use super::source::{self, TemporarySnapshots};
use crate::error::Error;
use crate::tree::{no_directory, pinned_root};

/// The settings of a feed.
#[derive(Clone, Copy, Default)]
pub struct Options<'a> {
    /// Without an administrator, the feed follows the snapshots that others create.
    pub administrator: Option<&'a dyn TemporarySnapshots>,
    /// Without a store, the holds end with the session.
    pub store: Option<&'a dyn Store>,
    /// Whether a new feed begins with a batch that adds the whole tree.
    pub initial: bool,
    /// The description of the holds.
    pub description: &'a str,
    /// The paths that are left out.
    pub excluded: &'a [Exclusion],
}

/// The batches of one directory, in one session.
pub struct Feed<'a> {
    client: Client,
    options: Options<'a>,
    position: Position,
    /// Whether the holds are known to be exactly those of the position.
    is_reconciled: bool,
}

impl<'a> Feed<'a> {
    /// Finds a directory by its path from the client's root. A new feed begins at its first [`Self::poll`].
    pub async fn open(client: &Client, path: &Path, saved: Option<Position>, options: Options<'a>) -> Result<Self> {
        let client = pinned_root(client)?;
        let position = match (client.resolve(View::Uncached, InodeId::ROOT, path).await?, saved) {
            (found, Some(saved)) if saved.newest().is_some() => match found {
                Resolved::Directory(top) if top == saved.top => saved,
                Resolved::Directory(_) => return Err(WatchError::OtherDirectory),
                _ => return source::check(&client, &saved).await.and(Err(no_directory(path).into())),
            },
            (Resolved::Directory(top), saved) => {
                let tag = saved.map_or_else(|| format!("watch-{}", SnapshotUuid::random()), |saved| saved.tag);
                Position { tag, top, owner: top, done: None, pending: None }
            }
            _ => return Err(no_directory(path).into()),
        };
        let mut feed = Self { client, options, position: position.clone(), is_reconciled: false };
        // The tag must be stored before the first hold, or a crash would leak that hold.
        feed.save(position)?;
        Ok(feed)
    }

    /// Continues in a new session, even if the directory has been renamed.
    pub fn resume(self, client: &Client) -> Result<Self> {
        Ok(Self { client: pinned_root(client)?, is_reconciled: false, ..self })
    }

    /// Returns the position.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the next batch if something has changed. It returns the same batch until that is acknowledged.
    pub async fn poll(&mut self) -> Result<Option<Batch>> {
        source::check(&self.client, &self.position).await?;
        self.reconcile().await?;
        if self.position.pending.is_none()
            && let Err(error) = self.advance().await
        {
            // The directory may have been removed since the check.
            return source::check(&self.client, &self.position).await.and(Err(error));
        }
        let Some(end) = &self.position.pending else { return Ok(None) };
        let batch = Batch::up_to(&self.client, &self.position, end, self.options.excluded).await?;
        if batch.differences.is_empty() {
            return self.acknowledge().await.map(|()| None);
        }
        Ok(Some(batch))
    }

    /// Adapts the result of [`Self::poll`] to a move of the directory. If there is no batch, this makes one, so that
    /// the consumer learns of the move.
    pub async fn after_move(&self, polled: Option<Batch>) -> Result<Option<Batch>> {
        let mut batch = match (polled, self.position.newest()) {
            (Some(batch), _) => batch,
            (None, Some(end)) => Batch::of_top(&self.client, &self.position, end).await?,
            (None, None) => return Ok(None),
        };
        batch.set_depth(source::depth(&self.client, &self.position).await?);
        Ok(Some(batch))
    }

    /// Records that the consumer has processed the last batch.
    pub async fn acknowledge(&mut self) -> Result<()> {
        self.is_reconciled = false;
        self.save(Position { done: self.position.newest().cloned(), pending: None, ..self.position.clone() })?;
        self.reconcile().await
    }

    /// Adds the newest snapshot to the position.
    async fn advance(&mut self) -> Result<()> {
        let Some((owner, point)) = self.find_next().await? else { return Ok(()) };
        let mut next = Position { owner, ..self.position.clone() };
        match next.done.is_some() || self.options.initial {
            true => next.pending = Some(point),
            false => next.done = Some(point),
        }
        self.is_reconciled = false;
        match self.hold(&next).await {
            // The new snapshot has expired. If the old one is missing instead, the next poll reports that.
            Err(WatchError::Gap) => return Ok(()),
            held => held?,
        }
        self.save(next)?;
        self.is_reconciled = true;
        Ok(())
    }

    /// Returns the newest snapshot with its directory, unless the feed has already reached it.
    async fn find_next(&self) -> Result<Option<(InodeId, Point)>> {
        let (Position { top, owner, .. }, done) = (&self.position, self.position.done.as_ref());
        // A feed that has begun to follow a schedule stays with it, since that may belong to another directory.
        if let Some(administrator) = self.options.administrator
            && done.is_none_or(|done| is_for_watch(done.uuid))
        {
            let new = administrator.current(*top).await?;
            let point = Point { id: new.id, uuid: new.uuid, name: new.name, created: new.created };
            return Ok(done.is_none_or(|done| point.id > done.id).then_some((*top, point)));
        }
        match done {
            Some(done) if is_for_watch(done.uuid) => Err(WatchError::NoAdministrator),
            Some(done) => Ok(source::successor(&self.client, &self.position, done).await?.map(|next| (*owner, next))),
            None => source::nearest(&self.client, *top).await.map(Some),
        }
    }

    async fn reconcile(&mut self) -> Result<()> {
        if !self.is_reconciled {
            self.hold(&self.position).await?;
            self.is_reconciled = true;
        }
        Ok(())
    }

    async fn hold(&self, position: &Position) -> Result<()> {
        let mode = if self.options.store.is_some() { HoldMode::Replace } else { HoldMode::ReplaceInSession };
        position.hold(&self.client, mode, self.options.description).await
    }

    fn save(&mut self, position: Position) -> Result<()> {
        if let Some(store) = self.options.store {
            store.save(&position).map_err(|source| Error::Io { doing: "save the cursor", source })?;
        }
        self.position = position;
        Ok(())
    }
}
