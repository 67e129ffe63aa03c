//! Computes the changes between the two snapshots of a position.

use std::collections::HashMap;

use cairn_client::api::Client;
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;

use super::position::{Point, Position};
use super::unfinished;
use crate::diff::{Difference, diff_since, path};
use crate::error::Result;
use crate::tree::Tree;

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
    pub(super) async fn up_to(client: &Client, position: &Position, end: &Point) -> Result<Self> {
        let old = position.done.as_ref().map(|done| Tree::new(client, done.id, position.top)).transpose()?;
        let new = Tree::new(client, end.id, position.top)?;
        let mut differences = diff_since(old.as_ref(), &new).await?;
        unfinished::omit(&mut differences, old.as_ref().unwrap_or(&new), &new).await?;

        let mut places = HashMap::new();
        Tree::new(client, end.id, position.owner)?.find_ancestors([position.top].into(), &mut places).await?;
        let mut snapshot = format!("{}{SNAPSHOTS_DIRECTORY}/{}", "../".repeat(places.len()), end.name).into_bytes();
        if let Some(place) = places.get(&position.top) {
            snapshot.push(b'/');
            snapshot.extend(path(place, &places));
        }
        let id = format!("{}-{}", old.map_or(0, |old| old.snapshot.0), end.uuid);
        Ok(Self { id, snapshot, differences })
    }
}
