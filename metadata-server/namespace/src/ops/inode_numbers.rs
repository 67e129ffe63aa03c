//! Allocates inode numbers. A client that creates files locally first reserves a range of numbers. A number is never
//! used twice, regardless of what the client sends.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::MutationResult;
use cairn_proto::tunables::tunables;

use crate::fault::Fault;
use crate::keys::{self, Counter, INODE_STRIDE};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::ReservedInodes;
use crate::state::State;

/// The largest inode number. Clients use bits 48 to 63 of an inode number for snapshot tags.
const LAST_INODE: u64 = (1 << 48) - 1;
/// The maximum number of ranges per session. Each create that waits in a client's operation log may need one.
const RANGES_MAX: usize = 10_000;
/// That maximum before [`Rule::SkippedNumbers`].
const ASCENDING_RANGES_MAX: usize = 4;

/// Allocates the next number for a new inode.
pub(super) fn next(state: &mut State<'_, '_>) -> Result<InodeId, Fault> {
    let id = InodeId(state.next(Counter::LastInode, InodeId::ROOT.0)?);
    if id.0 > LAST_INODE {
        return Err(FsError::NoSpace.into());
    }
    publish_bound(state, id.0 - 1, id.0)?;
    record_created(state, id)
}

/// Gives the access list a new version if the numbers have entered another stride. Every server keeps a copy of that
/// list, so it tells a restore how many numbers the lost metadata servers have allocated at most.
fn publish_bound(state: &mut State<'_, '_>, last: u64, new_last: u64) -> Result<(), Fault> {
    if last / INODE_STRIDE != new_last / INODE_STRIDE && state.follows(Rule::BoundedInodeNumbers)? {
        state.next(Counter::Revocations, 0)?;
    }
    Ok(())
}

/// Uses one of the session's reserved numbers for a new inode. Skipped numbers stay reserved, because the creates of one
/// user can overtake those of another.
pub(super) fn take(state: &mut State<'_, '_>, session: SessionId, id: InodeId) -> Result<InodeId, Fault> {
    let key = keys::reserved_inodes(session);
    let mut reserved = read::plain::<ReservedInodes>(state.view(), &key)?.unwrap_or_default();
    let Some(range) = reserved.0.iter().position(|(next, end)| (*next..*end).contains(&id.0)) else {
        return Err(FsError::Invalid.into());
    };
    if state.follows(Rule::SkippedNumbers)? {
        split(&mut reserved.0, range, id.0);
    } else {
        reserved.0.drain(..range);
        reserved.0[0].0 = id.0 + 1;
    }
    state.put(key, &reserved);
    record_created(state, id)
}

/// Removes a number from the range with this index.
fn split(ranges: &mut Vec<(u64, u64)>, index: usize, number: u64) {
    let (next, end) = ranges[index];
    ranges.splice(index..=index, [(next, number), (number + 1, end)].into_iter().filter(|(next, end)| next < end));
    drop_oldest(ranges, RANGES_MAX);
}

fn drop_oldest(ranges: &mut Vec<(u64, u64)>, kept: usize) {
    ranges.drain(..ranges.len().saturating_sub(kept));
}

fn record_created(state: &mut State<'_, '_>, id: InodeId) -> Result<InodeId, Fault> {
    state.next(Counter::Inodes, 0)?;
    state.affected.created.insert(id);
    Ok(id)
}

/// Reserves a range of numbers for a session. If the session then has too many ranges, the oldest range is dropped.
pub(super) fn reserve(state: &mut State<'_, '_>, session: SessionId, count: u32) -> Result<MutationResult, Fault> {
    if !(1..=tunables().inodes_reserved).contains(&count) {
        return Err(FsError::Invalid.into());
    }
    let last = read::counter(state.view(), Counter::LastInode, InodeId::ROOT.0)?;
    let new_last = last.checked_add(count.into()).filter(|new| *new <= LAST_INODE).ok_or(FsError::NoSpace)?;
    state.set_counter(Counter::LastInode, new_last);
    publish_bound(state, last, new_last)?;
    let key = keys::reserved_inodes(session);
    let mut reserved = read::plain::<ReservedInodes>(state.view(), &key)?.unwrap_or_default();
    reserved.0.retain(|(next, end)| next < end);
    reserved.0.push((last + 1, new_last + 1));
    let kept = if state.follows(Rule::SkippedNumbers)? { RANGES_MAX } else { ASCENDING_RANGES_MAX };
    drop_oldest(&mut reserved.0, kept);
    state.put(key, &reserved);
    Ok(MutationResult::InodeNumbers { first: InodeId(last + 1), count })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_create_of_a_full_log_keeps_its_number_and_only_further_gaps_are_dropped() {
        assert!(tunables().log_operations + ASCENDING_RANGES_MAX <= RANGES_MAX);
        let mut ranges = vec![(0, u64::MAX)];
        for gap in 0..RANGES_MAX as u64 {
            assert_eq!(ranges[0].0, 0);
            let last = ranges.len() - 1;
            split(&mut ranges, last, 2 * gap + 1);
        }
        assert_eq!((ranges.len(), ranges[0]), (RANGES_MAX, (2, 3)));
    }
}
