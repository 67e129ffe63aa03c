//! The chunk servers as the leader knows them: their records from the state, and their last heartbeats. A server that registers under the name of another has taken its place (it was wiped, or
//! started with another data folder): the other one is retired and its disks are gone, until it registers
//! again. `service/admission.rs` sees to it that only one of them lives.
//!
//! Nobody but the partition table remembers across leaders who was lost: a server that has no partition is
//! given none before this leader has heard it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use cairn_common::ids::{ChunkNodeId, DiskId, Incarnation};
use cairn_common::partition_table::DiskLocation;
use cairn_common::protocol::chunk_control::DiskReport;
use cairn_common::protocol::slow_disks::SlowDisk;
use parking_lot::Mutex;

use crate::leader::slow_disks;
use crate::namespace::cluster::ChunkServerRecord;
use crate::placement::PlacementDisk;
use crate::write_reserve::DiskReserve;

/// All chunk servers but the retired ones.
#[derive(Default)]
pub(crate) struct ChunkServerRegistry {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    servers: BTreeMap<ChunkNodeId, Server>,
    /// Those whose place another incarnation of the same name has taken, or the same one at another address takes.
    retired: BTreeSet<ChunkNodeId>,
    /// When the newest was taken in.
    changed: Duration,
}

/// A chunk server.
#[derive(Clone)]
pub(crate) struct Server {
    /// As it registered.
    pub(crate) record: ChunkServerRecord,
    /// When it last reported to this leader.
    pub(crate) seen: Option<Duration>,
    /// When it last registered with this leader.
    registered: Option<Duration>,
    /// When this leader took it in; counts for a server that it never heard.
    pub(crate) since: Duration,
    /// An administrator has ended the wait for its return. Its next message clears this.
    is_given_up: bool,
    /// Its disks as last reported.
    pub(crate) reports: Vec<DiskReport>,
    /// How long syncs of its disks take, in microseconds.
    sync_micros: Vec<(DiskId, u32)>,
}

impl Server {
    /// Its last message to this leader.
    fn heard(&self) -> Option<Duration> {
        self.seen.max(self.registered)
    }

    /// How long it has been silent.
    pub(crate) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.heard().unwrap_or(self.since))
    }

    /// Returns how much longer it keeps its partitions if it stays silent, or None if the wait is over.
    pub(crate) fn wait_left(&self, lost: Duration, now: Duration) -> Option<Duration> {
        lost.checked_sub(self.silence(now)).filter(|_| !self.is_given_up)
    }

    /// Whether it has reported lately that the disk works.
    fn vouches_for(&self, disk: DiskId, timeout: Duration, now: Duration) -> bool {
        let works = |report: &DiskReport| report.disk == disk && report.failure.is_none();
        self.seen.is_some() && self.silence(now) <= timeout && self.reports.iter().any(works)
    }

    /// Its disks that it did not report as failed, each with its capacity.
    pub(crate) fn working(&self) -> impl Iterator<Item = (DiskId, u64)> {
        let failed = |disk: DiskId| self.reports.iter().any(|report| report.disk == disk && report.failure.is_some());
        self.record
            .disks
            .iter()
            .filter(move |(disk, _, _)| !failed(*disk))
            .map(|(disk, _, capacity)| (*disk, *capacity))
    }
}

impl State {
    /// The server lives: all others of its name are retired.
    fn retire_others(&mut self, node: ChunkNodeId) {
        let Some(name) = self.servers.get(&node).map(|server| server.record.name.clone()) else { return };
        let others = self.servers.extract_if(.., |other, server| *other != node && server.record.name == name);
        self.retired.extend(others.map(|(other, _)| other));
    }

    /// One server for each name: the one that was heard last, or else the newest.
    fn present(&self) -> impl Iterator<Item = &Server> {
        let mut newest: BTreeMap<&str, &Server> = BTreeMap::new();
        for server in self.servers.values() {
            let known = newest.entry(&server.record.name).or_insert(server);
            if known.heard() <= server.heard() {
                *known = server;
            }
        }
        let nodes: BTreeMap<ChunkNodeId, &Server> =
            newest.into_values().map(|server| (server.record.node, server)).collect();
        nodes.into_values()
    }
}

impl ChunkServerRegistry {
    /// Takes in the records of the state. Returns whether disks came, went or changed.
    pub(crate) fn update(&self, mut records: Vec<ChunkServerRecord>, now: Duration) -> bool {
        let mut state = self.state.lock();
        records.retain(|record| !state.retired.contains(&record.node));
        let mut servers = BTreeMap::new();
        let mut changed = false;
        for record in records {
            let known = state.servers.remove(&record.node);
            changed |= known.as_ref().is_none_or(|known| {
                let (old, new) = (&known.record, &record);
                (&old.disks, &old.failure_domain, &old.weights) != (&new.disks, &new.failure_domain, &new.weights)
            });
            let server = match known {
                Some(known) => Server { record, ..known },
                None => Server {
                    record,
                    seen: None,
                    registered: None,
                    since: now,
                    is_given_up: false,
                    reports: Vec::new(),
                    sync_micros: Vec::new(),
                },
            };
            servers.insert(server.record.node, server);
        }
        changed |= !state.servers.is_empty();
        state.servers = servers;
        if changed {
            state.changed = now;
        }
        changed
    }

    /// The server is given up: its disks are gone until it registers again.
    pub(crate) fn retire(&self, node: ChunkNodeId) {
        let mut state = self.state.lock();
        state.servers.remove(&node);
        state.retired.insert(node);
    }

    /// Ends the wait for a server that has been silent for longer than `timeout`: placement treats it as lost until it
    /// reports again. Returns false if the server is unknown or not silent.
    pub(crate) fn give_up(&self, node: ChunkNodeId, timeout: Duration, now: Duration) -> bool {
        let mut state = self.state.lock();
        let Some(server) = state.servers.get_mut(&node).filter(|server| server.silence(now) > timeout) else {
            return false;
        };
        server.is_given_up = true;
        true
    }

    /// A server registers: it is taken in with the next update, retired or not.
    pub(crate) fn readmit(&self, node: ChunkNodeId) {
        self.state.lock().retired.remove(&node);
    }

    /// A server has registered: it lives, and may have other disks than before it started.
    pub(crate) fn registered(&self, node: ChunkNodeId, now: Duration) {
        let mut state = self.state.lock();
        if let Some(server) = state.servers.get_mut(&node) {
            server.registered = Some(now);
            server.seen = None;
            server.is_given_up = false;
            server.reports.clear();
        }
        state.retire_others(node);
    }

    /// Takes in a report. False: no such server, or it lives on under another incarnation.
    pub(crate) fn report(
        &self,
        node: ChunkNodeId,
        incarnation: Incarnation,
        reports: Vec<DiskReport>,
        now: Duration,
    ) -> bool {
        let mut state = self.state.lock();
        let Some(server) = state.servers.get_mut(&node).filter(|server| server.record.incarnation == incarnation)
        else {
            return false;
        };
        let is_first = server.seen.replace(now).is_none();
        server.is_given_up = false;
        server.reports = reports;
        server.reports.retain(|report| server.record.disks.iter().any(|(disk, _, _)| *disk == report.disk));
        if is_first {
            state.retire_others(node);
        }
        true
    }

    /// A server has said how long syncs of its disks take.
    pub(crate) fn synced_in(&self, node: ChunkNodeId, sync_micros: Vec<(DiskId, u32)>) {
        if let Some(server) = self.state.lock().servers.get_mut(&node) {
            server.sync_micros = sync_micros;
            server.sync_micros.retain(|(disk, _)| server.record.disks.iter().any(|(own, _, _)| own == disk));
        }
    }

    /// Disks that are much slower than the others, of servers that reported within `timeout`.
    pub(crate) fn slow_disks(&self, timeout: Duration, now: Duration) -> Vec<SlowDisk> {
        let state = self.state.lock();
        let heard = state.present().filter(|server| server.seen.is_some() && server.silence(now) <= timeout);
        slow_disks::find(heard.flat_map(|server| {
            let named = |(disk, micros): &(DiskId, u32)| {
                (server.record.name.clone(), *disk, Duration::from_micros(u64::from(*micros)))
            };
            server.sync_micros.iter().map(named).collect::<Vec<_>>()
        }))
    }

    /// Whether the server is known, and has the name.
    pub(crate) fn is_named(&self, node: ChunkNodeId, name: &str) -> bool {
        self.state.lock().servers.get(&node).is_some_and(|server| server.record.name == name)
    }

    /// Whether the server has registered from another address.
    pub(crate) fn is_elsewhere(&self, node: ChunkNodeId, address: SocketAddr) -> bool {
        self.state.lock().servers.get(&node).is_some_and(|server| server.record.address != address)
    }

    /// Disks of a server; none if it is unknown.
    pub(crate) fn disks_of(&self, node: ChunkNodeId) -> BTreeSet<DiskId> {
        let state = self.state.lock();
        state.servers.get(&node).map(|s| s.record.disks.iter().map(|(disk, _, _)| *disk).collect()).unwrap_or_default()
    }

    /// Disks that their server reported within `timeout`, and not as failed.
    pub(crate) fn live_disks(&self, timeout: Duration, now: Duration) -> BTreeSet<DiskId> {
        let state = self.state.lock();
        let live = |server: &Server| {
            let disks = server.reports.iter().map(|report| report.disk);
            disks.filter(|disk| server.vouches_for(*disk, timeout, now)).collect::<Vec<_>>()
        };
        state.servers.values().flat_map(live).collect()
    }

    /// Disks that may have what they had, whether their server is silent or not: all but the failed ones and
    /// those that no server has any more.
    pub(crate) fn working_disks(&self) -> BTreeSet<DiskId> {
        self.state.lock().servers.values().flat_map(|server| server.working().map(|(disk, _)| disk)).collect()
    }

    /// Disks whose data is to move to others.
    pub(crate) fn drained_disks(&self) -> BTreeSet<DiskId> {
        let state = self.state.lock();
        let weights = state.servers.values().flat_map(|server| &server.record.weights);
        weights.filter(|(_, percent)| **percent == 0).map(|(disk, _)| *disk).collect()
    }

    /// Whether servers with partitions may still tell this leader for the first time that they live, or that
    /// a disk failed.
    pub(crate) fn is_learning(&self, timeout: Duration, is_named: impl Fn(DiskId) -> bool, now: Duration) -> bool {
        let has_rows = |server: &Server| server.record.disks.iter().any(|(disk, _, _)| is_named(*disk));
        let state = self.state.lock();
        state.servers.values().any(|server| server.seen.is_none() && server.silence(now) <= timeout && has_rows(server))
    }

    /// Where all disks are that servers list.
    pub(crate) fn locations(&self) -> BTreeMap<DiskId, DiskLocation> {
        let state = self.state.lock();
        let of = |server: &Server| {
            let ChunkServerRecord { node, name, address, disks, .. } = &server.record;
            let at = DiskLocation { node: *node, name: name.clone(), address: *address };
            disks.iter().map(move |(disk, _, _)| (*disk, at.clone())).collect::<Vec<_>>()
        };
        state.servers.values().flat_map(of).collect()
    }

    /// All servers, one for each name.
    pub(crate) fn servers(&self) -> Vec<Server> {
        self.state.lock().present().cloned().collect()
    }

    /// Capacity and free bytes of all disks that work and are not drained; a disk that did not report yet counts as free.
    pub(crate) fn space(&self) -> (u64, u64) {
        let state = self.state.lock();
        let mut space = (0u64, 0u64);
        for server in state.present() {
            for (disk, capacity) in server.working().filter(|(disk, _)| server.record.weight(*disk, 1) > 0) {
                let report = server.reports.iter().find(|report| report.disk == disk);
                let (total, free) = report.map_or((capacity, capacity), |r| (r.capacity_bytes, r.free_bytes));
                space.0 = space.0.saturating_add(total);
                space.1 = space.1.saturating_add(free);
            }
        }
        space
    }

    /// Reserves of the disks whose server reported within `timeout` and which have not failed. None while a
    /// server with partitions that may live has not reported to this leader yet.
    pub(crate) fn reserves(
        &self,
        timeout: Duration,
        is_named: impl Fn(DiskId) -> bool,
        now: Duration,
    ) -> Option<BTreeMap<DiskId, DiskReserve>> {
        if self.is_learning(timeout, &is_named, now) {
            return None;
        }
        let state = self.state.lock();
        let mut live = BTreeMap::new();
        for server in state.servers.values() {
            for report in server.reports.iter().filter(|report| server.vouches_for(report.disk, timeout, now)) {
                let (reserve, room, file_system) = (report.reserve_bytes, report.room_bytes, report.file_system);
                live.insert(report.disk, DiskReserve { reserve, room, file_system });
            }
        }
        Some(live)
    }

    /// Whether all servers with partitions have reported since then, but for those that are taken for down.
    pub(crate) fn have_reported(
        &self,
        since: Duration,
        timeout: Duration,
        is_named: impl Fn(DiskId) -> bool,
        now: Duration,
    ) -> bool {
        let has_rows = |server: &Server| server.record.disks.iter().any(|(disk, _, _)| is_named(*disk));
        let has_reported =
            |server: &Server| server.seen.is_some_and(|seen| seen >= since) || server.silence(now) > timeout;
        self.state.lock().servers.values().all(|server| has_reported(server) || !has_rows(server))
    }

    /// Disks that partitions may be on; `is_named`: the table names the disk. Failed ones are left out, and
    /// servers that were given up or silent for longer than `lost`, as long as `replicas` other nodes remain. A disk
    /// that nobody vouched for within `timeout` keeps what the table gives it and gains nothing.
    pub(crate) fn placement_disks(
        &self,
        replicas: u8,
        timeout: Duration,
        lost: Duration,
        is_named: impl Fn(DiskId) -> bool,
        now: Duration,
    ) -> Vec<PlacementDisk> {
        let state = self.state.lock();
        let (is_named, mut candidates) = (&is_named, Vec::new());
        for server in state.servers.values() {
            let disks = server.working().map(|(disk, capacity)| PlacementDisk {
                disk,
                node: server.record.node,
                failure_domain: server.record.failure_domain.clone(),
                weight: server.record.weight(disk, capacity),
                gains: server.vouches_for(disk, timeout, now),
            });
            let disks: Vec<_> = disks.filter(|disk| disk.gains || is_named(disk.disk)).collect();
            if !disks.is_empty() {
                candidates.push((server.wait_left(lost, now).is_none(), disks));
            }
        }
        let drop_lost = candidates.iter().filter(|(is_lost, _)| !is_lost).count() >= usize::from(replicas);
        candidates.into_iter().filter(|(is_lost, _)| !(*is_lost && drop_lost)).flat_map(|(_, disks)| disks).collect()
    }

    /// How long no server has been taken in.
    pub(crate) fn settled_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.state.lock().changed)
    }

    /// This server did not run for `gap`: all deadlines move.
    pub(crate) fn extend_deadlines(&self, gap: Duration) {
        for server in self.state.lock().servers.values_mut() {
            server.since += gap;
            server.seen = server.seen.map(|seen| seen + gap);
            server.registered = server.registered.map(|registered| registered + gap);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_common::ids::DiskUuid;

    const SECOND: Duration = Duration::from_secs(1);

    fn record(node: u32, name: &str) -> ChunkServerRecord {
        ChunkServerRecord {
            node: ChunkNodeId(node),
            incarnation: Incarnation(u128::from(node)),
            name: name.into(),
            address: ([127, 0, 0, 1], 7000).into(),
            failure_domain: name.into(),
            disks: vec![(DiskId(node * 10), DiskUuid(1), 1000)],
            weights: BTreeMap::new(),
        }
    }

    /// Disks that partitions may be on, with whether they may gain; the table names these disks.
    fn placed(registry: &ChunkServerRegistry, replicas: u8, named: &[u32], second: u32) -> Vec<(u32, bool)> {
        let is_named = |disk: DiskId| named.contains(&disk.0);
        let disks = registry.placement_disks(replicas, SECOND * 3, SECOND * 60, is_named, SECOND * second);
        disks.into_iter().map(|disk| (disk.disk.0, disk.gains)).collect()
    }

    fn report(disk: u32, failure: Option<&str>) -> DiskReport {
        DiskReport {
            disk: DiskId(disk),
            capacity_bytes: 1000,
            free_bytes: 500,
            reserve_bytes: 10,
            room_bytes: 510,
            file_system: 0,
            blocks: 0,
            damaged_blocks: 0,
            failure: failure.map(str::to_owned),
        }
    }

    fn hear(registry: &ChunkServerRegistry, node: u32, second: u32) -> bool {
        let reports = vec![report(node * 10, None)];
        registry.report(ChunkNodeId(node), Incarnation(u128::from(node)), reports, SECOND * second)
    }

    #[test]
    fn a_server_that_comes_back_wiped_retires_its_former_self() {
        let registry = ChunkServerRegistry::default();
        assert!(registry.update(vec![record(1, "a"), record(2, "b")], SECOND));
        assert!(!registry.update(vec![record(1, "a"), record(2, "b")], SECOND * 2), "nothing new");
        assert!(hear(&registry, 1, 2));
        let all = || vec![record(1, "a"), record(2, "b"), record(3, "a")];
        let register = |node: u32, second: u32| {
            registry.readmit(ChunkNodeId(node));
            assert!(registry.update(all(), SECOND * second));
            registry.registered(ChunkNodeId(node), SECOND * second);
        };
        register(3, 3);
        assert!(!hear(&registry, 1, 4), "the former self must register");
        assert_eq!(registry.working_disks(), BTreeSet::from([DiskId(20), DiskId(30)]));
        // The data folder was not mounted, and is now: what it has counts again.
        register(1, 5);
        assert!(hear(&registry, 1, 6) && !hear(&registry, 3, 6));
        assert_eq!(registry.working_disks(), BTreeSet::from([DiskId(10), DiskId(20)]));
    }

    #[test]
    fn a_lost_server_is_left_out_only_while_enough_others_remain() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a"), record(2, "b"), record(3, "c")], SECOND);
        for (node, at) in [(1, 1), (2, 99), (3, 99)] {
            assert!(hear(&registry, node, at));
        }
        let named = [10, 20, 30];
        assert_eq!(placed(&registry, 2, &named, 100), [(20, true), (30, true)]);
        assert_eq!(placed(&registry, 3, &named, 100), [(10, false), (20, true), (30, true)]);
        assert_eq!(registry.live_disks(SECOND * 15, SECOND * 100), BTreeSet::from([DiskId(20), DiskId(30)]));
        registry.extend_deadlines(SECOND * 60);
        assert_eq!(placed(&registry, 2, &named, 110).len(), 3, "the leader was away");
    }

    #[test]
    fn a_server_is_given_up_only_while_it_is_silent() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a"), record(2, "b")], SECOND);
        assert!(hear(&registry, 1, 1) && hear(&registry, 2, 4));
        let give_up = |second: u32| registry.give_up(ChunkNodeId(1), SECOND * 3, SECOND * second);
        assert!(!give_up(4) && give_up(5));
        assert_eq!(placed(&registry, 1, &[10, 20], 5), [(20, true)]);
        assert_eq!(placed(&registry, 2, &[10, 20], 5), [(10, false), (20, true)], "too few would remain");
        assert!(hear(&registry, 1, 6) && hear(&registry, 2, 20));
        assert_eq!(placed(&registry, 1, &[10, 20], 20), [(10, false), (20, true)], "its next absence is waited for");
    }

    #[test]
    fn another_leader_does_not_bring_back_who_was_lost() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a"), record(2, "b"), record(3, "c"), record(4, "d")], SECOND);
        let named = [20, 30, 40];
        assert!(registry.is_learning(SECOND * 3, |disk| named.contains(&disk.0), SECOND * 2));
        (2..=4).for_each(|node| assert!(hear(&registry, node, 2)));
        assert!(!registry.is_learning(SECOND * 3, |disk| named.contains(&disk.0), SECOND * 2), "1 is not waited for");
        assert_eq!(placed(&registry, 3, &named, 2), [(20, true), (30, true), (40, true)]);
        // Another one goes. The first does not come back for that.
        (3..=4).for_each(|node| assert!(hear(&registry, node, 200)));
        assert_eq!(placed(&registry, 3, &named, 200), [(20, false), (30, true), (40, true)]);
        assert!(hear(&registry, 1, 200));
        assert_eq!(placed(&registry, 3, &named, 200), [(10, true), (30, true), (40, true)], "it reports again");
    }

    #[test]
    fn a_weight_that_changes_changes_the_placement() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a")], SECOND);
        assert!(hear(&registry, 1, 1));
        let weight = |registry: &ChunkServerRegistry| {
            registry.placement_disks(1, SECOND, SECOND, |_| true, SECOND).first().map(|disk| disk.weight)
        };
        assert_eq!((weight(&registry), registry.space()), (Some(1000), (1000, 500)));
        let weighed =
            |percent| ChunkServerRecord { weights: BTreeMap::from([(DiskId(10), percent)]), ..record(1, "a") };
        assert!(registry.update(vec![weighed(30)], SECOND));
        assert_eq!((weight(&registry), registry.space()), (Some(300), (1000, 500)));
        assert!(registry.update(vec![weighed(0)], SECOND));
        assert_eq!((weight(&registry), registry.space()), (Some(0), (0, 0)), "nothing can be written there");
        assert!(!registry.update(vec![weighed(0)], SECOND));
    }

    #[test]
    fn a_failed_disk_leaves_at_once() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a"), record(2, "b")], SECOND);
        assert!(hear(&registry, 2, 1));
        assert!(registry.report(ChunkNodeId(1), Incarnation(1), vec![report(10, Some("broken"))], SECOND));
        assert_eq!(placed(&registry, 3, &[10, 20], 1), [(20, true)]);
        assert_eq!(registry.working_disks(), BTreeSet::from([DiskId(20)]));
        assert_eq!(registry.live_disks(SECOND, SECOND), BTreeSet::from([DiskId(20)]));
        assert_eq!(registry.space(), (1000, 500));
        let reserves = registry.reserves(SECOND, |_| true, SECOND).unwrap();
        assert_eq!(reserves.into_keys().collect::<Vec<_>>(), [DiskId(20)], "its reserve does not count");
    }
}
