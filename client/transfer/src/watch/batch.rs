//! Computes the changes between the two snapshots of a position.

use std::collections::HashMap;

use cairn_client::api::Client;
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::publication::UPLOADS_DIRECTORY;
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;

use super::position::{Point, Position};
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
        let mut differences = diff_since(old.as_ref(), &Tree::new(client, end.id, position.top)?).await?;
        differences.retain_mut(remains_without_uploads);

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

/// Removes the paths of unfinished S3 uploads from a difference, and returns whether it still has a path.
fn remains_without_uploads(difference: &mut Difference) -> bool {
    let is_hidden = |path: &Vec<u8>| path.split(|byte| *byte == b'/').any(|name| name == UPLOADS_DIRECTORY.as_bytes());
    // A renamed directory stands for its entries, and a modified file for its other names, so these stay as they are.
    if difference.kind != NodeKind::Directory {
        if difference.links > Some(1) {
            return true;
        }
        difference.old.take_if(|path| is_hidden(path));
        difference.new.take_if(|path| is_hidden(path));
    }
    !difference.old.iter().chain(&difference.new).all(is_hidden)
}
