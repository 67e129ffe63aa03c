//! Reports the total and free space, for STATFS. The result depends on the inode, because a quota may apply to it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_client::filesystem::usage;
use cairn_client::snapshots::is_tagged;
use cairn_proto::ids::InodeId;
use fuser::ReplyStatfs;
use parking_lot::Mutex;

/// The time for which the total and free space are cached. Caching is acceptable because disks report their free space
/// only periodically. Caching is useful because an application that walks a directory tree starts with a STATFS.
const LIFETIME: Duration = Duration::from_millis(500);
/// The maximum number of inodes for which a result is cached.
const MAX_INODES: usize = 256;
const SMALLEST_BLOCK_BYTES: u64 = 4096;
const LARGEST_BLOCK_BYTES: u64 = 1 << 30;

/// The most recent results from the cluster.
#[derive(Debug, Default)]
pub(crate) struct Space {
    newest: Mutex<BTreeMap<InodeId, (Instant, usage::Space)>>,
}

impl Space {
    /// Returns the cached result for an inode, unless it has expired.
    pub(crate) fn fresh(&self, inode: InodeId, now: Instant) -> Option<usage::Space> {
        let (since, space) = *self.newest.lock().get(&inode)?;
        (now.saturating_duration_since(since) < LIFETIME).then_some(space)
    }

    /// Caches the result of a query that was sent at `sent`.
    pub(crate) fn answered(&self, inode: InodeId, sent: Instant, space: usage::Space) {
        let mut newest = self.newest.lock();
        if newest.get(&inode).is_none_or(|(newest, _)| *newest < sent) {
            if newest.len() == MAX_INODES {
                newest.clear();
            }
            newest.insert(inode, (sent, space));
        }
    }
}

/// Returns the inode whose space is reported. Snapshots count toward no quota, so they show the space of the root.
pub(crate) fn reported_inode(inode: InodeId) -> InodeId {
    if is_tagged(inode) { InodeId::ROOT } else { inode }
}

/// Returns the smallest size of blocks in which a 32-bit program can count a capacity.
fn block_bytes(total_bytes: u64) -> u32 {
    ((total_bytes >> u32::BITS) + 1).next_power_of_two().clamp(SMALLEST_BLOCK_BYTES, LARGEST_BLOCK_BYTES) as u32
}

/// Replies to a STATFS request.
pub(crate) fn reply_space(reply: ReplyStatfs, space: usage::Space) {
    let block = block_bytes(space.total_bytes);
    let [total, free, available] =
        [space.total_bytes, space.free_bytes, space.available_bytes].map(|bytes| bytes / u64::from(block));
    reply.statfs(total, free, available, space.total_inodes, space.free_inodes, block, 255, block);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: InodeId = InodeId::ROOT;

    fn answer(free_inodes: u64) -> usage::Space {
        usage::Space { free_inodes, ..usage::Space::default() }
    }

    #[test]
    fn blocks_grow_only_when_their_count_would_exceed_32_bits() {
        let totals = [0, (16 << 40) - 1, 16 << 40, (32 << 40) - 1, 32 << 40, 1 << 50, u64::MAX];
        assert_eq!(totals.map(block_bytes), [4096, 4096, 8192, 8192, 16_384, 512 << 10, 1 << 30]);
    }

    #[test]
    fn an_answer_is_used_for_a_while_and_never_an_older_one() {
        let (space, begun) = (Space::default(), Instant::now());
        assert_eq!(space.fresh(ROOT, begun), None);
        space.answered(ROOT, begun, answer(1));
        assert_eq!(space.fresh(ROOT, begun + LIFETIME / 2), Some(answer(1)));
        assert_eq!(space.fresh(ROOT, begun + LIFETIME), None);
        space.answered(ROOT, begun + LIFETIME, answer(2));
        space.answered(ROOT, begun + LIFETIME / 2, answer(3));
        assert_eq!(space.fresh(ROOT, begun + LIFETIME), Some(answer(2)), "sent later");
    }

    #[test]
    fn each_inode_has_its_own_answer_and_the_cache_is_bounded() {
        let (space, now) = (Space::default(), Instant::now());
        for number in 0..3 * MAX_INODES as u64 {
            assert_eq!(space.fresh(InodeId(number), now), None);
            space.answered(InodeId(number), now, answer(number));
            assert_eq!(space.fresh(InodeId(number), now), Some(answer(number)));
            assert!(space.newest.lock().len() <= MAX_INODES);
        }
    }
}
