//! Reports the total and free space, for STATFS.

use std::time::{Duration, Instant};

use cairn_proto::protocol::metadata::Statfs;
use fuser::ReplyStatfs;
use parking_lot::Mutex;

/// The time for which the total and free space are cached. Caching is acceptable because disks report their free space
/// only periodically. Caching is useful because an application that walks a directory tree starts with a STATFS.
const LIFETIME: Duration = Duration::from_millis(500);
const BLOCK_BYTES: u32 = 4096;
/// The number of free inodes to report. The value is arbitrary, because the file system has no fixed limit on inodes.
const FREE_INODES: u64 = 1 << 40;

/// The most recent result from the cluster.
#[derive(Debug, Default)]
pub(super) struct Space {
    newest: Mutex<Option<(Instant, Statfs)>>,
}

impl Space {
    /// Returns the cached result, unless it has expired.
    pub(super) fn fresh(&self, now: Instant) -> Option<Statfs> {
        let (since, space) = (*self.newest.lock())?;
        (now.saturating_duration_since(since) < LIFETIME).then_some(space)
    }

    /// Caches the result of a query that was sent at `sent`.
    pub(super) fn answered(&self, sent: Instant, space: Statfs) {
        let mut newest = self.newest.lock();
        if newest.is_none_or(|(newest, _)| newest < sent) {
            *newest = Some((sent, space));
        }
    }
}

/// Replies to a STATFS request.
pub(super) fn reply_space(reply: ReplyStatfs, space: Statfs) {
    let blocks = |bytes: u64| bytes / u64::from(BLOCK_BYTES);
    let (total, free) = (blocks(space.total_bytes), blocks(space.free_bytes));
    reply.statfs(
        total,
        free,
        free,
        space.inodes.saturating_add(FREE_INODES),
        FREE_INODES,
        BLOCK_BYTES,
        255,
        BLOCK_BYTES,
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_used_for_a_while_and_never_an_older_one() {
        let (space, begun) = (Space::default(), Instant::now());
        let answer = |inodes| Statfs { total_bytes: 2, free_bytes: 1, inodes };
        assert_eq!(space.fresh(begun), None);
        space.answered(begun, answer(1));
        assert_eq!(space.fresh(begun + LIFETIME / 2), Some(answer(1)));
        assert_eq!(space.fresh(begun + LIFETIME), None);
        space.answered(begun + LIFETIME, answer(2));
        space.answered(begun + LIFETIME / 2, answer(3));
        assert_eq!(space.fresh(begun + LIFETIME), Some(answer(2)), "sent later");
    }
}
