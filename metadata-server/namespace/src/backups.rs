//! Read-only queries about metadata backups and the blocks that are retained for them.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{BackupId, CommitSequence};
use cairn_proto::protocol::backups::BackupStatus;

use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Backup, KeptBlock};
use crate::storage::{ReadView, StorageError};

/// A key and its value.
type Record = (Bytes, Bytes);

/// The placeholder for the last commit of a backup that is still being taken.
pub(super) const INCOMPLETE: CommitSequence = CommitSequence(u64::MAX);

impl Backup {
    /// Returns whether the backup may reference a block, given the range of commits during which files referenced the
    /// block.
    fn needs(&self, kept: &KeptBlock) -> bool {
        kept.from <= self.last && kept.to >= self.first
    }
}

/// Returns the backups for which blocks are retained, oldest first.
pub(super) fn records(view: &dyn ReadView) -> Result<Vec<(BackupId, Backup)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Backup, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        all.push((BackupId(KeyFields::of(key).u64()?), records::decode(value)?));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns the status of each backup, for display.
pub fn all(view: &dyn ReadView) -> Result<Vec<BackupStatus>, StorageError> {
    let status = |(backup, Backup { made, until, last, .. })| BackupStatus {
        backup,
        made,
        until,
        is_complete: last != INCOMPLETE,
    };
    Ok(records(view)?.into_iter().map(status).collect())
}

/// Returns the number of blocks that are retained for backups. Files may reference these blocks too.
pub fn kept_blocks(view: &dyn ReadView) -> Result<u64, StorageError> {
    read::counter(view, Counter::KeptBlocks, 0)
}

/// Returns whether any of the backups needs a block.
pub(super) fn is_needed(backups: &[(BackupId, Backup)], kept: &KeptBlock) -> bool {
    backups.iter().any(|(_, backup)| backup.needs(kept))
}

/// Examines the next `limit` retained blocks and returns those that no backup needs any more. Also returns the last
/// block examined, or `None` if no retained blocks remain to be examined.
pub fn released(
    view: &dyn ReadView,
    after: Option<BlockId>,
    limit: usize,
) -> Result<(Vec<BlockId>, Option<BlockId>), StorageError> {
    let backups = records(view)?;
    let (mut from, to) = keys::table_range(Table::KeptBlock, CLUSTER_WIDE);
    if let Some(block) = after {
        from = keys::end_of(&keys::kept_block(&block));
    }
    let (mut blocks, mut last, mut seen) = (Vec::new(), None, 0);
    read::scan(view, (from, to), Direction::Forward, &mut |key, value| {
        let block = KeyFields::of(key).block()?;
        if !is_needed(&backups, &records::decode(value)?) {
            blocks.push(block);
        }
        (last, seen) = (Some(block), seen + 1);
        Ok(if seen < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok((blocks, last.filter(|_| seen == limit)))
}

/// Returns one page of the state's records, starting at the key `from`. The page ends once its size exceeds about
/// `bytes` bytes. Also returns the next key, or `None` after the last page.
pub fn page(view: &dyn ReadView, from: &[u8], bytes: usize) -> Result<(Vec<Record>, Option<Vec<u8>>), StorageError> {
    // Keys below the first table belong to the storage engine, and are skipped.
    let from = from.max(&[Table::Cluster as u8]).to_vec();
    let (mut page, mut taken, mut next) = (Vec::new(), 0, None);
    read::scan(view, (from, vec![u8::MAX]), Direction::Forward, &mut |key, value| {
        if taken >= bytes {
            next = Some(key.to_vec());
            return Ok(ControlFlow::Break(()));
        }
        taken += key.len() + value.len();
        page.push((key.to_vec().into(), value.to_vec().into()));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((page, next))
}
