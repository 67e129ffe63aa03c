//! The size, the floor, the replacement of data, and the cost of a hit.

use std::time::Duration;

use cairn_proto::ids::{ClusterId, InodeId};
use cairn_proto::protocol::access::{Grant, KnownGrant};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::super::disk::PAGE_BYTES;
use super::super::entry::Entry;
use super::super::store::{RECENT_USE, Store, TOUCH_INTERVAL, WRITEBACK_DELAY, WRITTEN_MAX};
use super::super::{CacheError, Scope};
use super::{Block, GROUP, UNLIMITED, cache_of, count_hits, maintain};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn data_of_exactly_the_size_fits_and_more_does_not() {
    let ((disk, cache), blocks) = (cache_of(50), Block::pages(0..51));
    assert_eq!([count_hits(&cache, &blocks[..50]).await, count_hits(&cache, &blocks[..50]).await], [0, 50]);
    blocks[50].warm(&cache).await.unwrap();
    assert_eq!((disk.files(), blocks[0].is_in(&cache).await), (50, false));
    let too_large = Block::new(0, 50 * PAGE_BYTES as u32);
    assert!(matches!(too_large.warm(&cache).await, Err(CacheError::DoesNotFit)));
    assert_eq!(disk.files(), 50, "nothing is evicted in vain");
    Block::new(0, 49 * PAGE_BYTES as u32).warm(&cache).await.unwrap();
    assert_eq!((disk.files(), disk.used_bytes()), (1, 50 * PAGE_BYTES));
}

#[tokio::test(start_paused = true)]
async fn three_quarters_of_the_reads_hit_if_the_data_is_a_fifth_larger_than_the_cache() {
    for is_shuffled in [false, true] {
        let ((disk, cache), mut blocks) = (cache_of(1000), Block::pages(0..1200));
        for epoch in 0..6 {
            let mut hits = 0;
            for block in &blocks {
                disk.age(SECOND);
                hits += u32::from(block.hits(&cache).await);
            }
            assert!(epoch == 0 || hits >= 900, "{hits} hits in epoch {epoch}, shuffled: {is_shuffled}");
            if is_shuffled {
                blocks.shuffle(&mut StdRng::seed_from_u64(epoch));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_data_replaces_old_data_at_once_and_recent_data_slowly() {
    for (age, admitted) in [(RECENT_USE - SECOND, 5..30), (RECENT_USE, 100..101)] {
        let ((disk, cache), new) = (cache_of(400), Block::pages(400..500));
        count_hits(&cache, &Block::pages(0..400)).await;
        disk.age(age);
        count_hits(&cache, &new).await;
        let mut stored = 0;
        for block in &new {
            stored += usize::from(block.is_in(&cache).await);
        }
        assert!(admitted.contains(&stored), "{stored} after {age:?}");
        for block in &new {
            block.warm(&cache).await.unwrap();
        }
        assert_eq!(count_hits(&cache, &new).await, 100, "warming always admits");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_was_emptied_admits_everything_again() {
    let ((disk, cache), blocks) = (cache_of(50), Block::pages(0..60));
    count_hits(&cache, &blocks).await;
    disk.remove_files(|| true);
    disk.damage_ledger(Vec::clear);
    maintain(&cache).await;
    assert_eq!([count_hits(&cache, &blocks[..50]).await, count_hits(&cache, &blocks[..50]).await], [0, 50]);
}

#[tokio::test(start_paused = true)]
async fn a_hit_protects_a_file_that_is_a_minute_old_even_if_it_is_a_candidate_already() {
    for (age, is_protected) in [(TOUCH_INTERVAL - SECOND, false), (TOUCH_INTERVAL, true)] {
        let ((disk, cache), blocks) = (cache_of(32), Block::pages(0..34));
        count_hits(&cache, &blocks[..33]).await;
        disk.age(age);
        assert!(blocks[1].hits(&cache).await);
        blocks[33].warm(&cache).await.unwrap();
        assert_eq!([blocks[1].is_in(&cache).await, blocks[2].is_in(&cache).await], [is_protected, !is_protected]);
    }
}

#[tokio::test(start_paused = true)]
async fn warming_protects_a_cached_file_of_any_age() {
    let (cache, blocks) = (cache_of(8).1, Block::pages(0..9));
    for block in blocks[..8].iter().chain([&blocks[0], &blocks[8]]) {
        block.warm(&cache).await.unwrap();
    }
    assert_eq!([blocks[0].is_in(&cache).await, blocks[1].is_in(&cache).await], [true, false]);
}

#[tokio::test(start_paused = true)]
async fn clients_that_come_and_go_share_one_limit_whatever_happens_to_the_ledger() {
    let (disk, lasting) = cache_of(40);
    for (number, blocks) in Block::pages(0..300).chunks(2).enumerate() {
        // This client ends without any maintenance, as if it were killed.
        blocks[0].warm(&disk.cache(40 * PAGE_BYTES, 0)).await.unwrap();
        blocks[1].warm(&lasting).await.unwrap();
        assert_eq!(disk.files(), 40.min(2 * number + 2));
        disk.damage_ledger(|ledger| match number % 8 {
            0 => ledger.truncate(number * 13),
            1 => ledger.fill(0),
            2 => ledger.fill(0xff),
            3 => ledger.iter_mut().step_by(8).for_each(|byte| *byte ^= 0x10),
            _ => {}
        });
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_were_removed_behind_the_ledger_cause_no_eviction() {
    let ((disk, cache), blocks) = (cache_of(20), Block::pages(0..40));
    count_hits(&cache, &blocks[..20]).await;
    disk.remove_files(|| true);
    assert_eq!([count_hits(&cache, &blocks[20..]).await, count_hits(&cache, &blocks[20..]).await], [0, 20]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_shrinks_the_cache_to_a_smaller_size() {
    let (disk, cache) = cache_of(40);
    count_hits(&cache, &Block::pages(0..40)).await;
    let smaller = disk.cache(10 * PAGE_BYTES, 0);
    maintain(&smaller).await;
    assert_eq!((disk.files(), smaller.status().used_bytes), (10, 10 * PAGE_BYTES));
}

#[tokio::test(start_paused = true)]
async fn the_floor_stays_free_in_bytes_and_in_inodes() {
    for limits_bytes in [true, false] {
        let (disk, blocks) = (cache_of(0).0, Block::pages(0..90));
        let cache = disk.cache(UNLIMITED, 20);
        let resize = |files: u64| match limits_bytes {
            true => disk.set_capacity(files * PAGE_BYTES, UNLIMITED),
            false => disk.set_capacity(UNLIMITED, files),
        };
        resize(100);
        for (number, block) in blocks.iter().enumerate() {
            block.warm(&cache).await.unwrap();
            assert_eq!(disk.files(), 80.min(number + 1));
        }
        resize(90);
        blocks[0].warm(&cache).await.unwrap();
        assert_eq!(disk.files(), 80, "a write frees only what it takes");
        maintain(&cache).await;
        assert_eq!(disk.files(), 72);
        disk.remove_files(|| true);
        resize(0);
        assert!(matches!(blocks[1].warm(&cache).await, Err(CacheError::DoesNotFit)));
        assert!(cache.status().is_disk_full);
        resize(10_000);
        blocks[1].warm(&cache).await.unwrap();
        assert!(!cache.status().is_disk_full);
    }
}

#[tokio::test(start_paused = true)]
async fn scopes_that_differ_in_any_respect_share_no_entry() {
    let (cluster, all, root) = (ClusterId::random(), KnownGrant::ALL, InodeId::ROOT);
    let granted = |grant| Scope::of(cluster, "a", KnownGrant { grant, ..all }, root);
    let scopes = [
        Scope::of(cluster, "a", all, root),
        Scope::of(ClusterId::random(), "a", all, root),
        Scope::of(cluster, "b", all, root),
        Scope::of(cluster, "a", all, InodeId(77)),
        Scope::of(cluster, "a", KnownGrant { is_subdirectory: true, ..all }, root),
        granted(Grant { read_only: true, ..Grant::ALL }),
        granted(Grant { users: (1, u32::MAX), ..Grant::ALL }),
        granted(Grant { users: (0, 9), ..Grant::ALL }),
    ];
    let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 100));
    for scope in scopes {
        assert!(!block.hits(&cache.in_scope(scope)).await);
        assert!(block.hits(&disk.cache(UNLIMITED, 0).in_scope(scope)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_hit_takes_few_reads_and_its_pages_are_dropped_like_those_of_a_write() {
    let ((disk, cache), block) = (cache_of(UNLIMITED), Block::new(0, 7 * GROUP));
    block.warm(&cache).await.unwrap();
    for (age, is_dropped) in [(WRITEBACK_DELAY - SECOND, false), (SECOND, true), (WRITEBACK_DELAY, false)] {
        disk.age(age);
        maintain(&cache).await;
        assert_eq!(disk.take_reads_and_dropped_bytes().1 > u64::from(7 * GROUP), is_dropped);
    }
    assert!(block.hits(&cache).await);
    assert_eq!(disk.take_reads_and_dropped_bytes(), (1, u64::from(7 * GROUP) + PAGE_BYTES));
    assert!(block.hits_groups(&cache, 2..3).await);
    assert_eq!(disk.take_reads_and_dropped_bytes(), (2, GROUP.into()));
}

#[test]
fn the_pages_of_a_write_are_left_to_the_kernel_after_too_many_later_writes() {
    let (block, data) = Block::new(0, GROUP).part(0..1);
    let [first, evicted] = [GROUP, 1].map(|length| Entry::new(&Scope::default(), block.hash, length));
    for (later, is_dropped) in [(WRITTEN_MAX - 1, true), (WRITTEN_MAX, false)] {
        let (disk, cache) = cache_of(UNLIMITED);
        let store = Store::new(cache.settings().clone());
        assert!(store.write(&*disk, &first, &data).unwrap());
        (0..later).for_each(|_| store.note_write(Duration::ZERO, &evicted));
        disk.age(WRITEBACK_DELAY + SECOND);
        store.maintain(&*disk).unwrap();
        assert_eq!(disk.take_reads_and_dropped_bytes().1 > 0, is_dropped);
    }
}
