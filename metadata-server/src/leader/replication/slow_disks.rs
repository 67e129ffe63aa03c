//! Finds disks that are much slower than the others. Such a disk reports no error, but delays every write that involves
//! the disk.

use std::time::Duration;

use cairn_proto::ids::DiskId;
use cairn_proto::protocol::slow_disks::SlowDisk;

/// The minimum number of disks that is needed to identify a slow one.
const MIN_DISKS: usize = 3;
/// A disk is slow only if its sync latency is at least this multiple of the median.
const MEDIAN_FACTOR: u32 = 5;
/// A disk is slow only if its sync latency is also at least this long.
const MIN_LATENCY: Duration = Duration::from_millis(20);

/// Returns the slow disks, slowest first. Each input item contains a server name, a disk and its sync latency.
pub(crate) fn find(disks: impl IntoIterator<Item = (String, DiskId, Duration)>) -> Vec<SlowDisk> {
    let mut disks: Vec<_> = disks.into_iter().collect();
    disks.sort_by_key(|(_, disk, took)| (*took, *disk));
    let Some(usual) = disks.get(disks.len().saturating_sub(1) / 2).map(|(_, _, took)| *took) else { return Vec::new() };
    if disks.len() < MIN_DISKS {
        return Vec::new();
    }
    let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
    let slow = disks.into_iter().rev().take_while(|(_, _, took)| *took >= MIN_LATENCY.max(usual * MEDIAN_FACTOR));
    let slow = slow.map(|(server, disk, took)| SlowDisk {
        server,
        disk,
        sync_micros: micros(took),
        usual_micros: micros(usual),
    });
    slow.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slow(millis: &[u64]) -> Vec<(u32, u32)> {
        let disks = (1..).zip(millis);
        let disks = disks.map(|(disk, took)| (format!("chunk{disk}"), DiskId(disk), Duration::from_millis(*took)));
        find(disks).into_iter().map(|slow| (slow.disk.0, slow.sync_micros / 1000)).collect()
    }

    #[test]
    fn a_disk_is_slow_beside_others() {
        assert_eq!(slow(&[5, 60, 7]), [(2, 60)]);
        assert_eq!(slow(&[5, 60, 90, 7, 6]), [(3, 90), (2, 60)]);
        assert_eq!(slow(&[50, 60, 70]), [], "they are all alike");
        assert_eq!(slow(&[1, 9, 1]), [], "fast enough");
        assert_eq!(slow(&[5, 900]), [], "nobody can say");
        assert_eq!(slow(&[]), []);
    }
}
