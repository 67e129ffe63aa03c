//! Derives the room for new data from the last reports of the disks.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::protocol::account::Room;

use super::layout::{DiskRoom, Layout};
use crate::leader::replication::chunk_server_registry::Server;

/// A disk that works or may return. Its sizes exclude the write reserve.
struct Disk {
    server: String,
    capacity: u64,
    /// This is `None` if the disk has not reported to this leader.
    free: Option<u64>,
    file_system: u64,
    is_silent: bool,
}

/// The disks that have neither failed nor been given up.
pub(super) struct Disks(BTreeMap<DiskId, Disk>);

impl Disks {
    /// A server is silent after `timeout`, and lost after `lost`.
    pub(super) fn of(servers: &[Server], timeout: Duration, lost: Duration, now: Duration) -> Self {
        let mut disks = BTreeMap::new();
        for server in servers.iter().filter(|server| server.wait_left(lost, now).is_some()) {
            for (disk, recorded_capacity) in server.working() {
                let last = server.last_space.get(&disk);
                // A disk that hangs or is being opened is missing from its server's reports.
                let is_omitted = server.seen.is_some() && server.reports.iter().all(|report| report.disk != disk);
                let capacity = last.map(|last| last.capacity_bytes.saturating_sub(last.reserve_bytes));
                let found = Disk {
                    server: server.record.name.clone(),
                    capacity: capacity.unwrap_or(recorded_capacity),
                    free: last.map(|last| last.free_bytes),
                    file_system: last.map_or(0, |last| last.file_system),
                    is_silent: is_omitted || server.silence(now) > timeout,
                };
                disks.insert(disk, found);
            }
        }
        Self(disks)
    }

    /// Returns the free bytes of a disk. An unknown disk counts as being as full as the others, which have this share
    /// free. While its first report is due, it counts as empty, so that no `fallocate` fails because a full disk has
    /// reported first.
    fn free(disk: &Disk, usual_share: f64) -> u64 {
        let assumed = if disk.is_silent { (disk.capacity as f64 * usual_share) as u64 } else { disk.capacity };
        disk.free.unwrap_or(assumed).min(disk.capacity)
    }

    /// Returns the room for blocks that go to the first of the pools that accepts them. `freed` is what the expiry of
    /// the trash frees on each disk of the layout.
    pub(super) fn room(&self, layout: &Layout, pools: &[PoolId], freed: &[u64]) -> Room {
        let owners = Vec::from_iter(layout.disks.iter().map(|disk| self.0.get(disk)));
        let count = |is_counted: fn(&Disk) -> bool| owners.iter().flatten().filter(|disk| is_counted(disk)).count();
        let reported = owners.iter().flatten().filter_map(|disk| Some((disk.free? as f64, disk.capacity as f64)));
        let (free, capacity) = reported.fold((0.0, 0.0), |sum, disk| (sum.0 + disk.0, sum.1 + disk.1));
        let usual_share = if capacity > 0.0 { free / capacity } else { 1.0 };
        let fit = |with_silent: bool, space: &dyn Fn(&Disk, u64) -> (u64, u64)| {
            let rooms = owners.iter().zip(freed).map(|(disk, freed)| {
                let disk = disk.filter(|disk| with_silent || !disk.is_silent)?;
                let (free, returning) = space(disk, *freed);
                Some(DiskRoom { free, returning, file_system: disk.file_system })
            });
            layout.fit(pools, &Vec::from_iter(rooms))
        };
        let (empty, silent_disks) = (|disk: &Disk, _: u64| (disk.capacity, 0_u64), count(|disk| disk.is_silent) as u32);
        let capacity_bytes = fit(true, &empty).bytes;
        // A write that lacks only silent disks does not fail, but waits for them.
        let writes_wait = silent_disks > 0 && capacity_bytes > 0 && fit(false, &empty).bytes == 0;
        let found = fit(writes_wait, &|disk, freed| {
            let free = Self::free(disk, usual_share);
            (free, freed.min(disk.capacity - free))
        });
        let available_bytes = found.bytes.min(capacity_bytes);
        let without_trash = match freed.iter().any(|bytes| *bytes > 0) {
            true => fit(writes_wait, &|disk, _| (Self::free(disk, usual_share), 0)).bytes,
            false => available_bytes,
        };
        let named = |disk: DiskId| Some((disk, self.0.get(&disk)?.server.clone()));
        Room {
            capacity_bytes,
            available_bytes,
            from_trash_bytes: available_bytes.saturating_sub(without_trash),
            until_full_disk_bytes: found.until_full_disk_bytes.min(available_bytes),
            limiting_disks: found.full.into_iter().filter_map(named).collect(),
            silent_disks,
            writes_wait,
            unreported_disks: count(|disk| disk.free.is_none()) as u32,
            is_moving: layout.is_moving,
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{ChunkNodeId, DiskUuid, Incarnation};
    use cairn_proto::protocol::chunk_control::DiskReport;

    use super::*;
    use crate::leader::replication::chunk_server_registry::ChunkServerRegistry;
    use crate::namespace::cluster::ChunkServerRecord;
    use crate::tests::{row, table_of};

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns four servers with one disk of 1,000 bytes each. The last one owns no partitions.
    fn registry() -> ChunkServerRegistry {
        let record = |node: u32| ChunkServerRecord {
            node: ChunkNodeId(node),
            incarnation: Incarnation(node.into()),
            name: node.to_string(),
            address: ([127, 0, 0, 1], 7000).into(),
            failure_domain: node.to_string(),
            disks: vec![(DiskId(node), DiskUuid(1), 1000)],
            weights: BTreeMap::new(),
            labels: BTreeMap::new(),
        };
        let registry = ChunkServerRegistry::default();
        registry.update((0..4).map(record).collect(), Duration::ZERO);
        registry
    }

    fn report(disk: u32, free_bytes: u64) -> DiskReport {
        let (capacity_bytes, reserve_bytes, room_bytes, disk) = (1000, 100, free_bytes + 100, DiskId(disk));
        let (file_system, blocks, damaged_blocks, failure) = Default::default();
        DiskReport {
            disk,
            capacity_bytes,
            free_bytes,
            reserve_bytes,
            room_bytes,
            file_system,
            blocks,
            damaged_blocks,
            failure,
        }
    }

    fn send(registry: &ChunkServerRegistry, node: u32, reports: Vec<DiskReport>, second: u32) {
        assert!(registry.report(ChunkNodeId(node), Incarnation(node.into()), reports, SECOND * second));
    }

    /// The servers report that they have 100, 500, 800 and 900 bytes free.
    fn hear(registry: &ChunkServerRegistry, nodes: &[u32], second: u32) {
        for node in nodes {
            send(registry, *node, vec![report(*node, [100, 500, 800, 900][*node as usize])], second);
        }
    }

    /// A server is silent after 3 s, and lost after 60 s.
    fn room(registry: &ChunkServerRegistry, freed: u64, second: u32) -> Room {
        let layout = Layout::of(&table_of(3, vec![row(&[0, 1, 2], &[])]));
        let disks = Disks::of(&registry.servers(), SECOND * 3, SECOND * 60, SECOND * second);
        disks.room(&layout, &[PoolId::DEFAULT], &[freed; 3])
    }

    fn figures(registry: &ChunkServerRegistry, second: u32) -> (u64, u64, bool) {
        let room = room(registry, 0, second);
        (room.capacity_bytes, room.available_bytes, room.writes_wait)
    }

    #[test]
    fn the_trash_adds_to_the_room_up_to_the_capacity() {
        let registry = registry();
        hear(&registry, &[0, 1, 2, 3], 0);
        let sizes = |freed| room(&registry, freed, 0);
        let sizes = [0, 50, 5000].map(sizes).map(|room| (room.available_bytes, room.from_trash_bytes));
        assert_eq!(sizes, [(500, 0), (550, 50), (900, 400)]);
        assert_eq!(room(&registry, 0, 0).limiting_disks, [(DiskId(0), "0".into()), (DiskId(1), "1".into())]);
    }

    #[test]
    fn a_silent_disk_takes_nothing_unless_writes_wait_for_it() {
        let registry = registry();
        hear(&registry, &[0, 1, 2], 0);
        hear(&registry, &[0, 1], 3);
        assert_eq!(
            [3, 4, 7].map(|at| figures(&registry, at)),
            [(900, 500, false), (900, 100, false), (900, 500, true)]
        );
        hear(&registry, &[0], 63);
        assert_eq!([63, 64].map(|at| figures(&registry, at)), [(900, 100, true), (0, 0, false)], "two are lost");
    }

    #[test]
    fn a_disk_keeps_its_space_while_it_hangs_or_is_opened_again_but_not_when_it_fails() {
        let registry = registry();
        hear(&registry, &[0, 1, 2], 0);
        registry.registered(ChunkNodeId(1), SECOND);
        assert_eq!(figures(&registry, 1), (900, 500, false));
        [1, 2].into_iter().for_each(|node| send(&registry, node, Vec::new(), 1));
        assert_eq!(figures(&registry, 1), (900, 500, true));
        for node in [1, 2] {
            send(&registry, node, vec![DiskReport { failure: Some("EIO".into()), ..report(node, 0) }], 1);
        }
        assert_eq!(figures(&registry, 1), (0, 0, false));
    }

    #[test]
    fn a_new_leader_takes_an_unavailable_disk_to_be_as_full_as_the_others() {
        let registry = registry();
        assert_eq!([3, 4].map(|at| figures(&registry, at)), [(1000, 1000, false), (1000, 1000, true)]);
        send(&registry, 0, vec![report(0, 450)], 3);
        assert_eq!([3, 4].map(|at| figures(&registry, at)), [(1000, 1000, false), (1000, 500, true)]);
        assert_eq!(room(&registry, 0, 4).unreported_disks, 2);
    }
}
