//! Computes the changes between the two snapshots of a position.

use std::collections::HashMap;

use cairn_client::api::Client;
use cairn_proto::ids::SnapshotUuid;
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;

use super::exclusion::Exclusion;
use super::hidden;
use super::position::{Point, Position};
use crate::diff::{Difference, diff_since, path};
use crate::error::Result;
use crate::tree::Tree;

const UP: &str = "../";

/// The net changes between two states of a directory. Old paths refer to the old state, and new paths to the new one.
#[derive(Debug, PartialEq, Eq)]
pub struct Batch {
    /// Identifies the two states. A batch that is delivered again has the same ID.
    pub id: String,
    /// The path of the new state on a mount, relative to the watched directory.
    pub snapshot: Vec<u8>,
    /// The changes, ordered by path.
    pub differences: Vec<Difference>,
}

impl Batch {
    pub(super) async fn up_to(
        client: &Client,
        position: &Position,
        end: &Point,
        excluded: &[Exclusion],
    ) -> Result<Self> {
        let old = position.done.as_ref().map(|done| Tree::new(client, done.id, position.top)).transpose()?;
        let new = Tree::new(client, end.id, position.top)?;
        let mut differences = diff_since(old.as_ref(), &new).await?;
        hidden::omit(&mut differences, excluded, old.as_ref().unwrap_or(&new), &new).await?;
        let id = format!("{}-{}", old.map_or(0, |old| old.snapshot.0), end.uuid);
        Ok(Self { id, snapshot: snapshot_path(client, position, end).await?, differences })
    }

    /// Returns a batch that stays at `end`, and reports only the watched directory itself as modified.
    pub(super) async fn of_top(client: &Client, position: &Position, end: &Point) -> Result<Self> {
        let top = Tree::new(client, end.id, position.top)?.attributes(position.top).await?;
        let (new, kind, inode, links) = (Some(b".".to_vec()), top.kind, top.inode, Some(top.links));
        Ok(Self {
            id: format!("{}-{}", end.id.0, SnapshotUuid::random()),
            snapshot: snapshot_path(client, position, end).await?,
            differences: vec![Difference { old: None, new, kind, is_modified: true, inode, links }],
        })
    }

    /// Adapts the path of the snapshot to a directory that now lies `depth` levels below the snapshot's directory.
    pub(super) fn set_depth(&mut self, depth: usize) {
        let former = self.snapshot.chunks(UP.len()).take_while(|step| *step == UP.as_bytes()).count();
        self.snapshot = [UP.repeat(depth).as_bytes(), &self.snapshot[former * UP.len()..]].concat();
    }
}

async fn snapshot_path(client: &Client, position: &Position, end: &Point) -> Result<Vec<u8>> {
    let mut places = HashMap::new();
    Tree::new(client, end.id, position.owner)?.find_ancestors([position.top].into(), &mut places).await?;
    let mut snapshot = format!("{}{SNAPSHOTS_DIRECTORY}/{}", UP.repeat(places.len()), end.name).into_bytes();
    if let Some(place) = places.get(&position.top) {
        snapshot.push(b'/');
        snapshot.extend(path(place, &places));
    }
    Ok(snapshot)
}
