//! Damaged files yield no wrong byte, and a failing or hanging disk fails no read.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::block_tree::group_count;
use futures::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::super::cache::{
    HEDGE_DELAY, HEDGE_DELAY_MAX, JOB_BYTES_MIN, JOB_TIMEOUT, READ_QUEUE_BYTES, WARM_QUEUE_BYTES, WRITE_QUEUE_BYTES,
};
use super::super::health::FAILURES_MAX;
use super::super::{CacheError, DiskState, Origin};
use super::{Block, GROUP, UNLIMITED, cache_of, count_hits, maintain};

#[tokio::test(start_paused = true)]
async fn a_range_hits_exactly_if_all_its_groups_were_read_before() {
    for seed in 0..100 {
        let (mut dice, (disk, cache)) = (StdRng::seed_from_u64(seed), cache_of(UNLIMITED));
        let length = dice.random_range(1..=12) * GROUP - [0, 1, GROUP - 1][seed as usize % 3];
        let (block, mut stored) = (Block::new(seed, length), BTreeSet::new());
        for _ in 0..12 {
            let first = dice.random_range(0..group_count(length));
            let groups = first..dice.random_range(first + 1..=group_count(length).min(first + 4));
            let is_stored = groups.clone().all(|group| stored.contains(&group));
            assert_eq!(block.hits_groups(&cache, groups.clone()).await, is_stored, "seed {seed}");
            stored.extend(groups);
        }
        assert_eq!(cache.status().corrupt_files, 0, "seed {seed}");
        assert!(cache.status().used_bytes >= disk.used_bytes(), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_damage_to_the_files_yields_a_wrong_byte() {
    let (mut hits, mut corrupt_files) = (0, 0);
    for seed in 0..150 {
        let (mut dice, (disk, cache)) = (StdRng::seed_from_u64(seed), cache_of(UNLIMITED));
        let length = dice.random_range(1..6 * GROUP);
        let blocks = [Block::new(1, length), Block::new(2, length), Block::new(3, dice.random_range(1..6 * GROUP))];
        for _ in 0..30 {
            let block = &blocks[dice.random_range(0..3)];
            let groups = group_count(block.bytes.len() as u32);
            let first = dice.random_range(0..groups);
            block.hits_groups(&cache, first..dice.random_range(first + 1..=groups)).await;
            disk.damage(|files| {
                let (one, other) = (dice.random_range(0..files.len()), dice.random_range(0..files.len()));
                let length = files[one].len();
                // Half of the damage is in the trailer.
                let at = length.saturating_sub(dice.random_range(1..=[400, length + 1][seed as usize % 2]));
                match dice.random_range(0..12) {
                    0 if at < length => files[one][at] ^= 1 << dice.random_range(0..8),
                    1 => files[one].truncate(at),
                    2 => files[one][at..].fill(1),
                    3 => files[one].resize(length + at, 1),
                    4 => *files[one] = files[other].clone(),
                    _ => {}
                }
            });
        }
        (hits, corrupt_files) = (hits + cache.status().hits, corrupt_files + cache.status().corrupt_files);
        assert!(!cache.status().is_suspended, "damaged files are no failure of the disk");
    }
    assert!(hits > 1000 && corrupt_files > 100, "{hits} hits, {corrupt_files} corrupt files");
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_file_is_replaced_by_a_read_or_by_warming() {
    let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 3 * GROUP));
    assert_eq!(block.warm(&cache).await.unwrap(), Origin::Network);
    disk.damage(|files| files[0][7] ^= 1);
    assert!(block.hits_groups(&cache, 1..2).await, "only the groups of a read are verified");
    assert_eq!([block.hits(&cache).await, block.hits(&cache).await], [false, true]);
    disk.damage(|files| files[0][7] ^= 1);
    assert_eq!([block.warm(&cache).await.unwrap(), block.warm(&cache).await.unwrap()], [Origin::Network, Origin::Disk]);
    assert_eq!(cache.status().corrupt_files, 2);
}

#[tokio::test(start_paused = true)]
async fn consecutive_errors_suspend_the_cache_until_a_probe_succeeds() {
    let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 100));
    let fail = async |count| {
        disk.set_state(DiskState::Failing);
        for _ in 0..count {
            assert!(matches!(block.warm(&cache).await, Err(CacheError::DiskFailing { .. })));
        }
        disk.set_state(DiskState::Working);
    };
    block.warm(&cache).await.unwrap();
    for _ in 0..2 {
        fail(FAILURES_MAX - 1).await;
        assert!(block.hits(&cache).await);
    }
    fail(FAILURES_MAX).await;
    assert!(!block.hits(&cache).await);
    disk.set_state(DiskState::Failing);
    maintain(&cache).await;
    let status = cache.status();
    assert!(status.is_suspended && status.last_error.unwrap().contains("os error 5"));
    disk.set_state(DiskState::Working);
    maintain(&cache).await;
    assert!(block.hits(&cache).await && !cache.status().is_suspended);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_drops_writes_and_still_serves_hits() {
    let ((disk, cache), blocks) = (cache_of(UNLIMITED), Block::pages(0..10));
    count_hits(&cache, &blocks[..2]).await;
    disk.set_state(DiskState::Full);
    assert_eq!(count_hits(&cache, blocks.iter().rev()).await, 2);
    assert_eq!((cache.status().dropped_writes, cache.status().is_suspended), (8, false));
    assert!(matches!(blocks[9].warm(&cache).await, Err(CacheError::DoesNotFit)));
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_a_slow_disk_for_a_time_that_grows_with_the_data() {
    let millis = Duration::from_millis;
    for (length, delay, hits) in [
        (100, HEDGE_DELAY - millis(5), true),
        (100, HEDGE_DELAY + millis(5), false),
        (1 << 20, HEDGE_DELAY + millis(15), true),
        (1 << 20, HEDGE_DELAY + millis(25), false),
    ] {
        let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, length));
        block.warm(&cache).await.unwrap();
        disk.set_state(DiskState::Hanging);
        let recovery = async { (sleep(delay).await, disk.set_state(DiskState::Working)) };
        assert_eq!(tokio::join!(block.hits(&cache), recovery).0, hits, "{length} bytes after {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_is_late_in_every_round_is_suspended_only_if_it_completes_nothing() {
    for completes in [true, false] {
        let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 100));
        for _ in 0..FAILURES_MAX {
            assert!(!cache.status().is_suspended);
            disk.set_state(DiskState::Hanging);
            assert!(!block.hits(&cache).await);
            if completes {
                disk.set_state(DiskState::Working);
                assert!(block.hits(&cache).await);
            }
            maintain(&cache).await;
        }
        assert_eq!(cache.status().is_suspended, !completes);
        let waiting = disk.waiting_jobs();
        let begun = Instant::now();
        assert_eq!(block.hits(&cache).await, completes);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        maintain(&cache).await;
        assert_eq!(disk.waiting_jobs(), waiting, "no further job waits for a suspended disk");
        disk.set_state(DiskState::Working);
        assert!(block.hits(&cache).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_jobs_that_wait_for_a_hanging_disk_are_limited() {
    let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 100));
    disk.set_state(DiskState::Hanging);
    let (reads, writes) = (READ_QUEUE_BYTES / JOB_BYTES_MIN, WRITE_QUEUE_BYTES / JOB_BYTES_MIN);
    let mut delays = Vec::new();
    for _ in 0..reads + 10 {
        let begun = Instant::now();
        assert!(!block.hits(&cache).await);
        delays.push(begun.elapsed());
    }
    let longest = *delays.iter().max().unwrap();
    assert!(
        delays[0] < 2 * HEDGE_DELAY && longest.abs_diff(HEDGE_DELAY_MAX) <= Duration::from_millis(1),
        "{longest:?}"
    );
    assert_eq!(disk.waiting_jobs(), reads + writes);
    assert_eq!(cache.status().dropped_writes as usize, reads + 10 - writes);
    disk.set_state(DiskState::Working);
    assert!(block.hits(&cache).await);
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_a_limited_time_for_room_in_the_queue() {
    let ((disk, cache), (block, data)) = (cache_of(UNLIMITED), Block::new(0, 1 << 20).part(0..u32::MAX));
    for (delay, dropped) in [(HEDGE_DELAY / 2, 0), (HEDGE_DELAY * 2, 1)] {
        disk.set_state(DiskState::Hanging);
        for _ in 0..WRITE_QUEUE_BYTES >> 20 {
            cache.offer(&block, &data, Duration::ZERO).await;
        }
        tokio::join!(cache.offer(&block, &data, HEDGE_DELAY), async {
            sleep(delay).await;
            disk.set_state(DiskState::Working);
        });
        assert_eq!(cache.status().dropped_writes, dropped);
    }
}

#[tokio::test(start_paused = true)]
async fn warming_waits_for_a_slow_disk_but_not_for_a_hanging_one() {
    for (delay, succeeds) in [(JOB_TIMEOUT / 10 * 9, true), (JOB_TIMEOUT / 10 * 11, false)] {
        let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 100));
        disk.set_state(DiskState::Hanging);
        let recovery = async { (sleep(delay).await, disk.set_state(DiskState::Working)) };
        let result = tokio::join!(block.warm(&cache), recovery).0;
        assert_eq!(matches!(result, Err(CacheError::DiskFailing { .. })), !succeeds);
        assert_eq!(disk.files(), usize::from(succeeds));
    }
}

#[tokio::test(start_paused = true)]
async fn warming_beyond_its_queue_waits_for_room() {
    let (block, room) = (Block::new(0, 1 << 20), WARM_QUEUE_BYTES >> 20);
    for calls in [room, room + 1] {
        let (disk, cache) = cache_of(UNLIMITED);
        disk.set_state(DiskState::Hanging);
        let (origins, ()) = tokio::join!(try_join_all((0..calls).map(|_| block.warm(&cache))), async {
            sleep(JOB_TIMEOUT / 2).await;
            assert_eq!(disk.waiting_jobs(), room);
            disk.set_state(DiskState::Working);
        });
        assert_eq!(origins.unwrap().len(), calls);
    }
}
