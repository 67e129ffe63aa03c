//! Reads the expiry queues as an index by time and by number. Both rise together, unless a clock has stepped back.

use std::ops::ControlFlow;

use cairn_proto::protocol::trash::TrashKey;
use cairn_proto::tunables::tunables;

use super::index;
use crate::keys::{self, KeyFields};
use crate::read::{self, Direction};
use crate::records::{self, Opaque};
use crate::storage::{ReadView, StorageError};

/// The second and the number of a removal. An entry keeps them when it moves to the other queue.
pub(super) type Position = (u64, u64);

/// Some entries in the order of their removal, and the position from which further ones must be sought.
pub(super) type Batch = (Vec<(Position, TrashKey)>, Option<Position>);

const QUEUES: [bool; 2] = [false, true];

/// Returns up to `limit` entries of one queue, from a position until just before the second `end_s`.
pub(super) fn read_queue(
    view: &dyn ReadView,
    queue: bool,
    (from, end_s): (Position, u64),
    direction: Direction,
    limit: usize,
) -> Result<Vec<(Position, TrashKey)>, StorageError> {
    let mut found = Vec::new();
    if from.0 >= end_s {
        return Ok(found);
    }
    let range = (keys::trash_order(queue, from.0, from.1), keys::trash_order(queue, end_s, 0));
    read::scan(view, range, direction, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        fields.u8()?;
        let Opaque(entry) = records::decode(value)?;
        found.push(((fields.u64()?, fields.u64()?), KeyFields::of(&entry).trash_entry()?));
        Ok(if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}

pub(super) fn merged(view: &dyn ReadView, range: (Position, u64), limit: usize) -> Result<Batch, StorageError> {
    let mut found = Vec::new();
    for queue in QUEUES {
        found.extend(read_queue(view, queue, range, Direction::Forward, limit + 1)?);
    }
    found.sort_unstable();
    let next = found.get(limit).map(|(position, _)| *position);
    found.truncate(limit);
    Ok((found, next))
}

/// Returns up to `limit` of the latest entries.
pub(super) fn latest(view: &dyn ReadView, limit: usize) -> Result<Vec<TrashKey>, StorageError> {
    let mut found = Vec::new();
    for queue in QUEUES {
        found.extend(read_queue(view, queue, ((0, 0), u64::MAX), Direction::Reverse, limit)?);
    }
    found.sort_unstable();
    Ok(Vec::from_iter(found.into_iter().rev().take(limit).map(|(_, key)| key)))
}

/// Returns a page of the entries from a position until just before the second `end_s`.
pub(super) fn in_order(view: &dyn ReadView, from: Position, end_s: u64) -> Result<Batch, StorageError> {
    merged(view, (from, end_s), tunables().server_page_entries as usize)
}

/// Seeks the entry with a number. If bisection misses it, a clock may have stepped back, so every second in which
/// something was removed is tried, one page of seconds at a time.
pub(super) fn with_id(view: &dyn ReadView, id: u64, position: Option<Position>) -> Result<Batch, StorageError> {
    if id > index::totals(view)?.last_id {
        return Ok((Vec::new(), None));
    }
    if position.is_none()
        && let Some(found) = bisect(view, id)?
    {
        return Ok((vec![found], None));
    }
    let mut second = position.map_or(0, |(second, _)| second);
    for _ in 0..tunables().server_page_entries {
        match merged(view, ((second, id), u64::MAX), 1)?.0.pop() {
            Some((position, key)) if key.id != id => second = position.0.max(second + 1),
            found => return Ok((Vec::from_iter(found), None)),
        }
    }
    Ok((Vec::new(), Some((second, id))))
}

/// Finds the entry with a number in few steps, but can miss it if a clock has stepped back.
pub(super) fn bisect(view: &dyn ReadView, id: u64) -> Result<Option<(Position, TrashKey)>, StorageError> {
    for queue in QUEUES {
        let last = read_queue(view, queue, ((0, 0), u64::MAX), Direction::Reverse, 1)?.pop();
        let (mut low, mut end_s) = (0, last.map_or(0, |((second, _), _)| second + 1));
        while low < end_s {
            let middle = low.midpoint(end_s);
            match read_queue(view, queue, ((middle, id), end_s), Direction::Forward, 1)?.pop() {
                Some((position, key)) if key.id == id => return Ok(Some((position, key))),
                Some(((second, other), _)) if other < id => low = second,
                _ => end_s = middle,
            }
        }
    }
    Ok(None)
}
