//! Keeps snapshots from being deleted while they are being read, or while a later transfer needs them as its base.

use std::collections::BTreeSet;

use cairn_client::api::Client;
use cairn_proto::block::BlockHash;
use cairn_proto::ids::{InodeId, SnapshotId, SnapshotUuid};
use cairn_proto::protocol::holds::{HoldError, HoldId, HoldMode, HoldRequest, MAX_HOLD_TEXT, NewHolds, check_tag};
use cairn_proto::typed;

use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::tree::Tree;

/// The number of bytes of a hash that distinguish shortened tags.
const TAG_HASH_BYTES: usize = 8;

impl Directory {
    /// Makes `snapshots` the only lasting holds that the client's certificate has under a tag, in one step. The tag may
    /// be any text. Returns the reason if a limit is reached; nothing has changed then.
    pub async fn hold_exactly(
        &self,
        tag: &str,
        description: &str,
        snapshots: &[SnapshotId],
    ) -> Result<Option<HoldError>> {
        let (snapshots, description) = (snapshots.to_vec(), shortened(description, MAX_HOLD_TEXT));
        let new = NewHolds { snapshots, tag: valid_tag(tag), description, mode: HoldMode::Replace };
        place(&self.client, self.inode, new).await
    }

    /// Returns the tags of the lasting holds that the client's certificate has on the snapshots of this directory.
    pub async fn hold_tags(&self) -> Result<Vec<String>> {
        Ok(Vec::from_iter(BTreeSet::from_iter(self.lasting_holds().await?.into_iter().map(|hold| hold.tag))))
    }

    pub(crate) async fn lasting_holds(&self) -> Result<Vec<HoldId>> {
        let (mut holds, mut after) = (Vec::new(), None);
        loop {
            let request = typed!(HoldRequest::List { directory: Some(self.inode), after });
            let page = self.client.snapshot_holds("list holds", request).await?;
            let Some(last) = page.last() else { return Ok(holds) };
            after = Some(last.id.clone());
            holds.extend(page.into_iter().map(|hold| hold.id).filter(|hold| hold.session.is_none()));
        }
    }
}

/// Holds that last until they are released or dropped, and at most until the client's session ends.
pub struct SessionHold {
    /// The client and the request that releases the holds, for as long as they may exist.
    release: Option<(Client, NewHolds)>,
    refusal: Option<HoldError>,
}

impl SessionHold {
    /// Holds the snapshots of trees that belong to one client and have the same top.
    pub async fn take(trees: &[&Tree], description: &str) -> Result<Self> {
        let Some(first) = trees.first() else { return Ok(Self { release: None, refusal: None }) };
        let none = NewHolds {
            snapshots: Vec::new(),
            tag: SnapshotUuid::random().to_string(),
            description: shortened(description, MAX_HOLD_TEXT),
            mode: HoldMode::ReplaceInSession,
        };
        let new = NewHolds { snapshots: trees.iter().map(|tree| tree.snapshot).collect(), ..none.clone() };
        // A request that fails or is canceled may still have been applied, so the drop releases the holds.
        let mut hold = Self { release: Some((first.client.clone(), none)), refusal: None };
        hold.refusal = place(&first.client, first.top, new).await?;
        if hold.refusal.is_some() {
            hold.release = None;
        }
        Ok(hold)
    }

    /// Returns the reason why the snapshots are not held, if a limit is reached.
    pub fn refusal(&self) -> Option<HoldError> {
        self.refusal
    }

    /// Releases the holds. If that fails, they end with the session.
    pub async fn release(mut self) {
        if let Some((client, none)) = self.release.take() {
            let _ = place(&client, InodeId::ROOT, none).await;
        }
    }
}

impl Drop for SessionHold {
    fn drop(&mut self) {
        if let (Some((client, none)), Ok(runtime)) = (self.release.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { drop(place(&client, InodeId::ROOT, none).await) });
        }
    }
}

pub(crate) async fn place(client: &Client, within: InodeId, new: NewHolds) -> Result<Option<HoldError>> {
    match client.snapshot_holds("hold snapshots", typed!(HoldRequest::Place { new, within })).await? {
        Err(HoldError::NoSnapshot(_)) => Err(Error::SnapshotGone),
        placed => Ok(placed.err()),
    }
}

/// Returns a tag that the cluster accepts. Different texts give different tags.
pub(crate) fn valid_tag(text: &str) -> String {
    if check_tag(text).is_ok() {
        return text.to_owned();
    }
    let hash = BlockHash::of(text.as_bytes());
    let digits = String::from_iter(hash.0[..TAG_HASH_BYTES].iter().map(|byte| format!("{byte:02x}")));
    format!("{} {digits}", shortened(&text.replace(char::is_control, "?"), MAX_HOLD_TEXT - digits.len() - 1))
}

pub(crate) fn shortened(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].to_owned()
}
