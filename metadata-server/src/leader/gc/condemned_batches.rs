//! Tracks the condemned blocks (blocks marked for deletion) whose deletion records still exist. Each command that
//! condemns blocks creates one batch. The module decides which replicas to delete now on which disks, and which batches
//! can be closed. Closing a batch removes its deletion records. The block lists are in the replicated state, and only
//! the lists of a few batches are in memory at a time, apart from the blocks of unresponsive disks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation};
use cairn_proto::protocol::block_gc::{DeleteReplicas, MAX_DELETES};

use crate::leader::replication::pace::Pace;

/// The maximum number of batches whose blocks are deleted concurrently, for each batch that is marked at once.
const MAX_CONCURRENT_BATCHES: usize = 8;
/// The delay between marking a block for deletion and deleting its replicas. During the delay, reads of the block can
/// finish, and an in-flight commit can still reference the block.
const DELETE_DELAY: Duration = Duration::from_secs(1);
/// The time after which an unconfirmed delete is sent again.
const RESEND_DELAY: Duration = Duration::from_secs(1);
/// The time for which a batch stays open, which means that its deletion records are kept. After a batch is closed, a
/// client can no longer commit a block that it uploaded before the batch was created. Closing a batch early would
/// therefore force clients to repeat in-flight uploads.
const RETENTION_TIME: Duration = Duration::from_secs(120);
/// The maximum number of batches that stay open only because of `RETENTION_TIME`.
const MAX_RETAINED_BATCHES: usize = 512;
/// The maximum number of open batches. At this limit, no more blocks are marked for deletion, and the oldest batch is
/// closed even if some disks have not confirmed the deletion.
pub(crate) const OPEN_MAX: usize = 1024;

/// Identifies one run of a chunk server process. A server's confirmations are valid only until it restarts.
pub(crate) type Run = u64;

/// Whether a disk currently takes part in garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The disk's server responds. The value is the ID of the server's current run.
    Responds(Run),
    /// The disk's server is unresponsive or does not delete blocks, so the leader does not wait for it.
    Skipped,
}

/// All open batches, oldest first.
#[derive(Default)]
pub(crate) struct CondemnedBatches {
    open: BTreeMap<Generation, Batch>,
    /// For each batch, the blocks that are also stored on disks other than their owners.
    strays: BTreeMap<Generation, BTreeMap<DiskId, Vec<BlockId>>>,
}

#[derive(Default)]
struct Batch {
    /// The time at which this leader first saw the batch.
    seen: Duration,
    /// The blocks to delete from each disk, while the deletion is in progress.
    targets: Option<BTreeMap<DiskId, Vec<BlockId>>>,
    /// The time at which the deletes were last sent to each disk.
    sent: BTreeMap<DiskId, Duration>,
    /// The disks that have confirmed the deletion. For each disk, the entry includes the run ID of the disk's server at
    /// the time of the confirmation.
    confirmed: BTreeMap<DiskId, Run>,
    /// The disks that the leader did not wait for, with the blocks that each of them must delete.
    skipped: BTreeMap<DiskId, Vec<BlockId>>,
    /// All disks that were not skipped have confirmed the deletion.
    is_done: bool,
}

impl CondemnedBatches {
    /// Returns the newest known batch. The caller needs to read only newer batches from the state.
    pub(crate) fn newest(&self) -> Option<Generation> {
        self.open.last_key_value().map(|(generation, _)| *generation)
    }

    /// Returns the batches whose deletion at least one disk has not confirmed yet.
    pub(crate) fn deleting(&self) -> BTreeSet<Generation> {
        self.open.iter().filter(|(_, batch)| !batch.is_done).map(|(generation, _)| *generation).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Adds a batch that is open in the replicated state.
    pub(crate) fn add(&mut self, generation: Generation, now: Duration) {
        self.open.entry(generation).or_insert(Batch { seen: now, ..Batch::default() });
    }

    /// Records that some blocks of a batch are also stored on disks other than their owners.
    pub(crate) fn add_strays(&mut self, generation: Generation, strays: BTreeMap<DiskId, Vec<BlockId>>) {
        self.strays.insert(generation, strays);
    }

    /// Returns the batches whose blocks must be read from the state so that their deletion can start. The result
    /// alternates between the newest and the oldest batches.
    ///
    /// After a leader change or a chunk server restart, all open batches are processed again, although the blocks of
    /// most batches are already deleted. The newest batches must not wait behind this repeated work, because their
    /// blocks still use space. The oldest batches must not wait either, because batches are closed in order, oldest
    /// first.
    pub(crate) fn to_load(&self, pace: Pace, now: Duration) -> Vec<Generation> {
        let busy = self.open.values().filter(|batch| batch.targets.is_some()).count();
        let is_due = |batch: &Batch| batch.targets.is_none() && !batch.is_done && now >= batch.seen + DELETE_DELAY;
        let mut due = self.open.iter().filter(|(_, batch)| is_due(batch)).map(|(generation, _)| *generation);
        (0..(MAX_CONCURRENT_BATCHES * pace.batches() as usize).saturating_sub(busy))
            .map_while(|turn| if turn % 2 == 0 { due.next_back() } else { due.next() })
            .collect()
    }

    /// Sets the blocks of a batch, each with its owners.
    pub(crate) fn load(&mut self, generation: Generation, blocks: impl IntoIterator<Item = (BlockId, Vec<DiskId>)>) {
        let Some(batch) = self.open.get_mut(&generation) else { return };
        let mut targets: BTreeMap<DiskId, BTreeSet<BlockId>> = BTreeMap::new();
        for (block, owners) in blocks {
            for disk in owners {
                targets.entry(disk).or_default().insert(block);
            }
        }
        // A disk that the leader did not wait for earlier may still have its blocks, even if they are assigned to other
        // disks by now.
        for (disk, blocks) in self.strays.get(&generation).into_iter().flatten().chain(&batch.skipped) {
            targets.entry(*disk).or_default().extend(blocks);
        }
        batch.targets = Some(targets.into_iter().map(|(disk, blocks)| (disk, blocks.into_iter().collect())).collect());
    }

    /// Returns the deletes to send now for a server's disks, oldest batch first.
    pub(crate) fn take_deletes(&mut self, disks: &BTreeSet<DiskId>, run: Run, now: Duration) -> Vec<DeleteReplicas> {
        let mut deletes = Vec::new();
        for (generation, batch) in &mut self.open {
            let Some(targets) = &batch.targets else { continue };
            for (disk, blocks) in disks.iter().filter_map(|disk| targets.get_key_value(disk)) {
                let is_waiting = batch.sent.get(disk).is_some_and(|sent| now < *sent + RESEND_DELAY);
                if is_waiting || batch.confirmed.get(disk) == Some(&run) {
                    continue;
                }
                batch.sent.insert(*disk, now);
                let parts = blocks.chunks(MAX_DELETES).map(|blocks| DeleteReplicas {
                    disk: *disk,
                    condemned: *generation,
                    blocks: blocks.to_vec(),
                });
                deletes.extend(parts);
            }
        }
        deletes
    }

    /// Records a server's response. For each delete, `done` says whether the replicas were removed.
    pub(crate) fn record_response(&mut self, deletes: &[DeleteReplicas], done: &[bool], run: Run) {
        let mut all: BTreeMap<(Generation, DiskId), bool> = BTreeMap::new();
        for (number, delete) in deletes.iter().enumerate() {
            let is_done = done.get(number).copied().unwrap_or(false);
            *all.entry((delete.condemned, delete.disk)).or_insert(true) &= is_done;
        }
        for ((generation, disk), _) in all.into_iter().filter(|(_, is_done)| *is_done) {
            if let Some(batch) = self.open.get_mut(&generation) {
                batch.confirmed.insert(disk, run);
            }
        }
    }

    /// Marks each batch as done once its disks have confirmed the deletion. If a disk that was skipped as unresponsive
    /// responds again, the batch is no longer done.
    pub(crate) fn settle(&mut self, reach: impl Fn(DiskId) -> Reach) {
        for batch in self.open.values_mut() {
            let Some(targets) = &batch.targets else {
                batch.is_done &= batch.skipped.keys().all(|disk| reach(*disk) == Reach::Skipped);
                continue;
            };
            let is_settled = |disk: &DiskId| match reach(*disk) {
                Reach::Responds(run) => batch.confirmed.get(disk) == Some(&run),
                Reach::Skipped => true,
            };
            if targets.keys().all(is_settled) {
                (batch.is_done, batch.skipped) = (true, batch.targets.take().unwrap_or_default());
                batch.skipped.retain(|disk, _| reach(*disk) == Reach::Skipped);
            }
        }
    }

    /// Discards the confirmations of these disks, because their server has restarted.
    pub(crate) fn restarted(&mut self, disks: &BTreeSet<DiskId>) {
        for batch in self.open.values_mut() {
            for disk in disks {
                batch.is_done &= batch.confirmed.remove(disk).is_none();
            }
        }
    }

    /// Returns the oldest batch if it can be closed.
    pub(crate) fn to_close(&self, now: Duration) -> Option<Generation> {
        let (generation, batch) = self.open.first_key_value()?;
        let is_over = batch.is_done && (now >= batch.seen + RETENTION_TIME || self.open.len() > MAX_RETAINED_BATCHES);
        (is_over || self.open.len() >= OPEN_MAX).then_some(*generation)
    }

    /// Removes a batch that was closed in the replicated state.
    pub(crate) fn closed(&mut self, generation: Generation) {
        self.open.remove(&generation);
        self.strays.retain(|kept, _| *kept > generation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::block;

    const SECOND: Duration = Duration::from_secs(1);

    fn disks(ids: &[u32]) -> BTreeSet<DiskId> {
        ids.iter().map(|id| DiskId(*id)).collect()
    }

    /// Creates batch 2 with one block on disks 1 and 2, loaded at second 1.
    fn one() -> CondemnedBatches {
        let mut batches = CondemnedBatches::default();
        batches.add(Generation(2), Duration::ZERO);
        assert!(batches.to_load(Pace::default(), Duration::ZERO).is_empty(), "reads are under way");
        assert_eq!(batches.to_load(Pace::default(), SECOND), [Generation(2)]);
        batches.load(Generation(2), [(block(1), vec![DiskId(1), DiskId(2)])]);
        assert!(batches.to_load(Pace::default(), SECOND).is_empty());
        batches
    }

    /// Sends the deletes for one disk and confirms them. Returns their number.
    fn delete(batches: &mut CondemnedBatches, disk: u32, run: Run, second: u32) -> usize {
        let deletes = batches.take_deletes(&disks(&[disk]), run, SECOND * second);
        batches.record_response(&deletes, &vec![true; deletes.len()], run);
        deletes.len()
    }

    #[test]
    fn a_batch_ends_when_every_disk_that_answers_has_confirmed_and_some_time_has_passed() {
        let mut batches = one();
        let reach = |disk: DiskId| if disk == DiskId(2) { Reach::Skipped } else { Reach::Responds(7) };
        let deletes = batches.take_deletes(&disks(&[1]), 7, SECOND);
        assert_eq!(deletes, [DeleteReplicas { disk: DiskId(1), condemned: Generation(2), blocks: vec![block(1)] }]);
        assert!(batches.take_deletes(&disks(&[1]), 7, SECOND).is_empty(), "the answer may come yet");
        batches.record_response(&deletes, &[false], 7);
        batches.settle(reach);
        assert_eq!(batches.to_close(SECOND * 200), None);
        assert_eq!(delete(&mut batches, 1, 7, 2), 1, "again");
        batches.settle(reach);
        assert_eq!(batches.to_close(SECOND * 119), None, "uploads may be under way");
        assert_eq!(batches.to_close(SECOND * 120), Some(Generation(2)));
        batches.closed(Generation(2));
        assert_eq!((batches.len(), batches.to_close(SECOND * 200)), (0, None));
    }

    #[test]
    fn what_a_server_confirmed_before_it_started_again_does_not_count() {
        let mut batches = one();
        assert_eq!((delete(&mut batches, 1, 7, 1), delete(&mut batches, 2, 5, 1)), (1, 1));
        batches.settle(|disk| Reach::Responds(if disk == DiskId(1) { 7 } else { 5 }));
        assert_eq!(batches.to_close(SECOND * 120), Some(Generation(2)));
        batches.restarted(&disks(&[1]));
        assert_eq!(batches.to_close(SECOND * 120), None);
        assert_eq!(batches.to_load(Pace::default(), SECOND * 120), [Generation(2)]);
        batches.load(Generation(2), [(block(1), vec![DiskId(1), DiskId(2)])]);
        assert_eq!((delete(&mut batches, 1, 8, 120), delete(&mut batches, 2, 5, 120)), (1, 0));
        batches.settle(|disk| Reach::Responds(if disk == DiskId(1) { 8 } else { 5 }));
        assert_eq!(batches.to_close(SECOND * 120), Some(Generation(2)));
    }

    #[test]
    fn a_disk_that_comes_back_deletes_what_it_has_missed() {
        let mut batches = one();
        assert_eq!(delete(&mut batches, 1, 7, 1), 1);
        let silent = |disk: DiskId| if disk == DiskId(2) { Reach::Skipped } else { Reach::Responds(7) };
        batches.settle(silent);
        batches.settle(silent);
        assert!(batches.to_load(Pace::default(), SECOND * 9).is_empty());
        batches.settle(|_| Reach::Responds(7));
        assert_eq!(batches.to_load(Pace::default(), SECOND * 9), [Generation(2)]);
        batches.load(Generation(2), [(block(1), vec![DiskId(1), DiskId(2)])]);
        assert_eq!((delete(&mut batches, 1, 7, 9), delete(&mut batches, 2, 7, 9)), (0, 1));
    }

    /// After a failover or an outage, thousands of disks return at once.
    #[test]
    fn a_disk_that_comes_back_gets_only_its_own_blocks_even_if_they_have_moved() {
        let mut batches = CondemnedBatches::default();
        batches.add(Generation(2), Duration::ZERO);
        batches.load(Generation(2), (1..=9).map(|number| (block(number), vec![DiskId(number.into())])));
        batches.settle(|_| Reach::Skipped);
        batches.settle(|_| Reach::Responds(7));
        batches.load(Generation(2), (1..=9).map(|number| (block(number), vec![DiskId(10)])));
        let expected = DeleteReplicas { disk: DiskId(4), condemned: Generation(2), blocks: vec![block(4)] };
        assert_eq!(batches.take_deletes(&disks(&[4]), 7, SECOND), [expected]);
    }

    #[test]
    fn a_disk_that_does_not_own_a_block_deletes_it_too() {
        let mut batches = CondemnedBatches::default();
        batches.add(Generation(2), Duration::ZERO);
        batches.add_strays(Generation(2), BTreeMap::from([(DiskId(9), vec![block(1)])]));
        batches.load(Generation(2), [(block(1), vec![DiskId(1)])]);
        assert_eq!(batches.take_deletes(&disks(&[9]), 1, SECOND).len(), 1);
    }

    #[test]
    fn leaders_that_change_all_the_time_delete_new_batches_and_close_old_ones() {
        let (mut open, mut deleted) = (BTreeSet::new(), BTreeSet::new());
        for term in 0..300 {
            open.extend((3 * term..3 * term + 3).map(Generation));
            let mut batches = CondemnedBatches::default();
            open.iter().for_each(|generation| batches.add(*generation, Duration::ZERO));
            // Each leader has time for only one round.
            for generation in batches.to_load(Pace::default(), SECOND) {
                batches.load(generation, []);
                deleted.insert(generation);
            }
            batches.settle(|_| Reach::Responds(7));
            while let Some(generation) = batches.to_close(SECOND) {
                batches.closed(generation);
                open.remove(&generation);
            }
            assert!(
                open.is_subset(&deleted) && open.len() <= MAX_RETAINED_BATCHES,
                "term {term}: {} are open",
                open.len()
            );
        }
    }

    #[test]
    fn few_batches_are_in_memory_and_their_number_is_bounded() {
        let mut batches = CondemnedBatches::default();
        (2..2 + OPEN_MAX as u64).for_each(|generation| batches.add(Generation(generation), Duration::ZERO));
        assert_eq!((batches.len(), batches.newest()), (OPEN_MAX, Some(Generation(1 + OPEN_MAX as u64))));
        assert_eq!(batches.to_load(Pace::default(), SECOND).len(), MAX_CONCURRENT_BATCHES);
        assert_eq!(batches.to_close(SECOND), Some(Generation(2)), "although nobody has confirmed");
        batches.closed(Generation(2));
        assert_eq!(batches.to_close(SECOND), None);
        batches.load(Generation(3), []);
        batches.settle(|_| Reach::Skipped);
        assert_eq!(batches.to_close(SECOND), Some(Generation(3)), "too many are kept for uploads");
    }
}
