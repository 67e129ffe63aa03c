//! The disk caches of the clients, and their faults. A machine's disk outlasts its client. All choices come from a
//! generator of their own, so that they do not shift the other random choices of a run.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::disk_cache::{DiskCache, DiskState, MemoryDisk};
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::checker::Life;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::workload::Workload;

/// Gives one client in three a small disk cache, and starts the task that damages it. Such a client has little memory,
/// so that its reads reach the disk.
pub(crate) fn with_cache(settings: MountSettings, life: Life, workload: &Arc<Workload>, seed: u64) -> MountSettings {
    let mut dice = StdRng::seed_from_u64(seed ^ 0xd15c);
    if !dice.random_ratio(1, 3) {
        return settings;
    }
    let disk = workload.cache_disks.lock().entry(life.client).or_default().clone();
    let cache = disk.cache(1 << dice.random_range(15..22), 10);
    let read_memory_bytes = [0, 64 << 10][dice.random_range(0..2)];
    cairn_runtime::task::spawn(damage(disk, cache.clone(), workload.clone(), dice));
    MountSettings { disk_cache: Some(cache), read_memory_bytes, ..settings }
}

async fn damage(disk: Arc<MemoryDisk>, cache: DiskCache, workload: Arc<Workload>, mut dice: StdRng) {
    let mut before = cache.status();
    loop {
        tokio::time::sleep(Duration::from_millis(dice.random_range(50..1000))).await;
        disk.set_state(DiskState::Working);
        disk.set_capacity(1 << 30, 1 << 20);
        match dice.random_range(0..12) {
            0 => disk.set_state(DiskState::Failing),
            1 => disk.set_state(DiskState::Hanging),
            2 => disk.set_state(DiskState::Full),
            3 => disk.set_capacity(disk.used_bytes() / 2, 1 << 20),
            4 => disk.remove_files(|| dice.random()),
            5 => disk.damage_ledger(|ledger| damage_file(ledger, &mut dice)),
            6 | 7 => disk.damage(|files| files.iter_mut().for_each(|file| damage_file(file, &mut dice))),
            8 => disk.damage(|files| {
                files.as_chunks_mut().0.iter_mut().for_each(|[one, other]| std::mem::swap(*one, *other));
            }),
            9 => disk.age(Duration::from_secs(dice.random_range(0..12 * 3600))),
            _ => {}
        }
        let now = cache.status();
        for (path, is_reached) in [
            ("hit in a disk cache", now.hits > before.hits),
            ("corrupt cache file", now.corrupt_files > before.corrupt_files),
            ("dropped cache write", now.dropped_writes > before.dropped_writes),
            ("suspended disk cache", now.is_suspended),
        ] {
            if is_reached {
                workload.reached(path);
            }
        }
        before = now;
    }
}

/// Flips a bit of a file, or truncates the file.
fn damage_file(file: &mut Vec<u8>, dice: &mut StdRng) {
    let at = dice.random_range(0..=file.len());
    match file.get_mut(at) {
        Some(byte) if dice.random_ratio(3, 4) => *byte ^= 1,
        _ => file.truncate(at),
    }
}
