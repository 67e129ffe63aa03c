//! Scans whose cost does not depend on how many keys were deleted. A deleted key remains as a tombstone, and an
//! ordinary iterator steps over each tombstone. RocksDB keeps tombstones until compaction, and a transaction keeps them
//! until it ends. The scans in this module stop stepping after a few consecutive tombstones, and find the next key by
//! jumping over ranges that are known to be empty. Each scan records the empty range that it has crossed, for use by
//! later scans.

use std::ops::ControlFlow;

use cairn_proto::tunables::tunables;

use super::empty_ranges::Split;
use super::scan_range::ScanRange;
use super::{StorageError, Visit};

/// How a pass over a range ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// The range is exhausted, or the visitor has stopped the scan.
    Finished,
    /// There were too many tombstones in a row.
    SkipLimitReached,
}

/// Ordered keys with tombstones between them.
pub trait Tombstoned {
    /// Visits the keys of a non-empty range. If `max_skipped` is set, the pass may stop after that many consecutive
    /// tombstones.
    fn pass(&self, range: &ScanRange, max_skipped: Option<usize>, visit: Visit<'_>) -> Result<Pass, StorageError>;

    /// Splits a range at the first part of it that is known to be empty.
    fn split(&self, range: &ScanRange) -> Option<Split>;

    /// Records that a range has no keys.
    fn found_empty(&self, range: ScanRange);
}

/// Visits the keys of a range until the visitor breaks.
pub fn scan(source: &impl Tombstoned, mut range: ScanRange, visit: Visit<'_>) -> Result<(), StorageError> {
    while !range.is_empty() {
        if let Some(Split { far, .. }) = source.split(&range).filter(|split| split.near.is_empty()) {
            range = far;
            continue;
        }
        let mut last: Option<Vec<u8>> = None;
        let pass = source.pass(&range, Some(tunables().skipped_tombstones), &mut |key, value| {
            key.clone_into(last.get_or_insert_default());
            visit(key, value)
        })?;
        if pass == Pass::Finished {
            break;
        }
        if let Some(last) = last {
            range = range.after_key(&last);
        }
        let Some((key, flow)) = visit_first(source, range.clone(), visit)? else {
            source.found_empty(range);
            break;
        };
        source.found_empty(range.before_key(&key));
        if flow.is_break() {
            break;
        }
        range = range.after_key(&key);
    }
    Ok(())
}

/// A visited key, and whether the visitor wants the scan to continue.
type Visited = (Vec<u8>, ControlFlow<()>);

/// Visits the first key of a range, however many tombstones precede it.
fn visit_first(
    source: &impl Tombstoned,
    mut range: ScanRange,
    visit: Visit<'_>,
) -> Result<Option<Visited>, StorageError> {
    let mut first = None;
    while first.is_none() && !range.is_empty() {
        let split = source.split(&range);
        let unknown = split.as_ref().map_or(&range, |split| &split.near);
        if !unknown.is_empty() {
            source.pass(unknown, None, &mut |key, value| {
                first = Some((key.to_vec(), visit(key, value)));
                ControlFlow::Break(())
            })?;
        }
        let Some(Split { far, .. }) = split else { break };
        range = far;
    }
    Ok(first)
}
