//! Finds the directory that fills the trash, by a sample. A counter would cost every removal a key for each ancestor.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::protocol::trash_risk::TrashSource;

use super::{index, queues};
use crate::ancestry::{self, Step};
use crate::block_holders::{self, Holder};
use crate::storage::{ReadView, StorageError};
use crate::{block_sample, cluster};

/// The number of entries, or of blocks in each pool, that are examined.
const SAMPLE_SIZE: usize = 1024;
/// The number of removed ancestors, and of existing ones, through which an entry is traced.
const DEPTH_MAX: usize = 64;

/// Returns where most of the blocks come from that only the trash keeps.
pub fn of_blocks(view: &dyn ReadView) -> Result<Option<TrashSource>, StorageError> {
    let mut samples = Vec::new();
    for pool in [PoolId::DEFAULT].into_iter().chain(cluster::pools(view)?) {
        samples.push(block_sample::take(view, pool, SAMPLE_SIZE)?);
    }
    // The same share of every pool counts.
    let thinnest = samples.iter().filter_map(|(_, scale)| *scale).fold(1.0, f64::max);
    let mut parents = Vec::new();
    for (blocks, scale) in samples {
        for block in blocks.iter().take((blocks.len() as f64 * (scale.unwrap_or(1.0) / thinnest)).ceil() as usize) {
            if block_holders::holder(view, block)? == Some(Holder::Trash)
                && let Some(file) = block_holders::first_file(view, block)?
            {
                parents.extend(index::trashed(view, file)?.map(|trashed| trashed.last_parent));
            }
        }
    }
    largest(view, &parents)
}

/// Returns where most of the latest removals took place.
pub fn of_entries(view: &dyn ReadView) -> Result<Option<TrashSource>, StorageError> {
    largest(view, &Vec::from_iter(queues::latest(view, SAMPLE_SIZE)?.into_iter().map(|key| key.parent)))
}

/// Returns the deepest existing directory that contains more than half of the sample, or else the child of the root
/// that contains the most. The root counts only with its own names.
fn largest(view: &dyn ReadView, parents: &[InodeId]) -> Result<Option<TrashSource>, StorageError> {
    let (mut by_parent, mut by_path) = (BTreeMap::<InodeId, u32>::new(), BTreeMap::<Vec<u8>, u32>::new());
    for parent in parents {
        *by_parent.entry(*parent).or_default() += 1;
    }
    for (parent, count) in by_parent {
        let existing = ancestry::walk(parent, DEPTH_MAX, |at| {
            let removed = index::trashed(view, at)?.and_then(|trashed| trashed.saved);
            Ok(removed.map_or(Step::Found(at), |inode| Step::Up(inode.parent)))
        })?;
        let Some(directory) = existing.found() else { continue };
        let (top, path) = ancestry::path(directory, DEPTH_MAX, |at| ancestry::indexed_entry(view, at))?;
        if top != InodeId::ROOT {
            continue;
        }
        let path = if path.is_empty() { b"/".to_vec() } else { path };
        for end in (1..=path.len()).filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/')) {
            *by_path.entry(path[..end].to_vec()).or_default() += count;
        }
    }
    let sampled = parents.len() as u32;
    let best = by_path.into_iter().max_by_key(|(path, count)| {
        let majority_length = (2 * count > sampled).then_some(path.len());
        (majority_length, *count, std::cmp::Reverse(path.len()))
    });
    Ok(best.map(|(path, count)| TrashSource { path, count, sampled }))
}
