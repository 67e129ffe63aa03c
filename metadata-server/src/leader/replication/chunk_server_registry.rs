//! The leader's registry of chunk servers: their records from the replicated state, and their latest heartbeats.
//!
//! A server that registers under the name of another server replaces that server. This happens when a server is wiped
//! or started with another data directory. The replaced server is called retired, and its disks are treated as missing
//! until that server registers again. `service/admission.rs` ensures that two servers with the same name do not run at
//! once.
//!
//! A new leader does not know which servers the previous leader considered lost. Its only evidence is the partition
//! table: a server that owns no partitions may be a lost server. Such a server therefore receives no partitions until
//! it has reported to the current leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ChunkNodeId, DiskId, Incarnation};
use cairn_proto::partition_table::DiskLocation;
use cairn_proto::protocol::chunk_control::DiskReport;
use cairn_proto::protocol::slow_disks::SlowDisk;
use parking_lot::Mutex;

use super::pace::Pace;
use super::slow_disks;
use crate::namespace::cluster::ChunkServerRecord;
use crate::placement::PlacementDisk;
use crate::write_reserve::DiskReserve;

/// A server has had a break if it has not reported for this many heartbeat intervals.
const BREAK_HEARTBEATS: u32 = 4;

/// All chunk servers except the retired ones.
#[derive(Default)]
pub(crate) struct ChunkServerRegistry {
    state: Mutex<State>,
    recent_live_disks: Recent<Arc<BTreeSet<DiskId>>>,
}

/// A summary of all disks, with the time at which it was computed.
#[derive(Default)]
struct Recent<T>(Mutex<Option<(Duration, T)>>);

impl<T: Clone> Recent<T> {
    fn get(&self, pace: Pace, now: Duration, compute: impl FnOnce() -> T) -> T {
        let mut known = self.0.lock();
        known.take_if(|(at, _)| now.saturating_sub(*at) >= pace.summary_age());
        known.get_or_insert_with(|| (now, compute())).1.clone()
    }
}

#[derive(Default)]
struct State {
    servers: BTreeMap<ChunkNodeId, Server>,
    /// The retired servers. A server is retired when it is replaced by a server that has the same name but another data
    /// directory. A server is also retired while its data directory is being registered from another address.
    retired: BTreeSet<ChunkNodeId>,
    /// The time at which the set of servers or their disks last changed.
    changed: Duration,
    /// A number that increases whenever the location of a disk may have changed.
    version: u64,
    /// The time of the last command of the earlier leaders.
    inherited: Timestamp,
}

/// A chunk server.
#[derive(Clone)]
pub(crate) struct Server {
    /// The server's registration.
    pub(crate) record: ChunkServerRecord,
    /// The time of the server's last report to this leader.
    pub(crate) seen: Option<Duration>,
    /// The time of the server's last registration with this leader.
    pub(crate) registered: Option<Duration>,
    /// The time at which this leader added the server. If the server has sent no message yet, this time counts as the
    /// time of its last message.
    pub(crate) since: Duration,
    /// An administrator has told the leader to stop waiting for the server to return. The server's next message clears
    /// this flag.
    is_declared_lost: bool,
    /// The end of the server's maintenance, until which the leader waits for it.
    excused_until: Option<Duration>,
    /// The time since which the server has reported without a break.
    steady_since: Duration,
    /// The latest report for each of the server's disks.
    pub(crate) reports: Vec<DiskReport>,
    /// The last report of each disk in which it worked. This remains while the disk hangs or is being opened.
    pub(crate) last_space: BTreeMap<DiskId, DiskReport>,
    /// The sync latency of each of the server's disks, in microseconds.
    sync_micros: Vec<(DiskId, u32)>,
    /// The time in the newest response that the server is known to have, once it has contacted this leader.
    heard: Option<Timestamp>,
}

impl Server {
    fn new(record: ChunkServerRecord, since: Duration) -> Self {
        let (reports, last_space, sync_micros) = Default::default();
        Self {
            record,
            seen: None,
            registered: None,
            since,
            is_declared_lost: false,
            excused_until: None,
            steady_since: since,
            reports,
            last_space,
            sync_micros,
            heard: None,
        }
    }

    /// Returns the time of the server's last message to this leader.
    fn last_contact(&self) -> Option<Duration> {
        self.seen.max(self.registered)
    }

    /// Returns the time that has passed since the server's last message.
    pub(crate) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last_contact().unwrap_or(self.since))
    }

    /// Returns the time that remains until an unresponsive server loses its partitions. Returns None if that time has
    /// passed.
    pub(crate) fn wait_left(&self, lost: Duration, now: Duration) -> Option<Duration> {
        let excused = self.excused_until.and_then(|until| until.checked_sub(now));
        lost.checked_sub(self.silence(now)).max(excused).filter(|_| !self.is_declared_lost)
    }

    /// Returns whether the server has reported within `timeout` that the disk works.
    fn reports_as_working(&self, disk: DiskId, timeout: Duration, now: Duration) -> bool {
        let works = |report: &DiskReport| report.disk == disk && report.failure.is_none();
        self.seen.is_some() && self.silence(now) <= timeout && self.reports.iter().any(works)
    }

    /// Returns the disks that the server has not reported as failed, each with its capacity.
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
    /// Retires all other servers that have the same name as the server `node`, which is known to be running.
    fn retire_others(&mut self, node: ChunkNodeId) {
        let Some(name) = self.servers.get(&node).map(|server| server.record.name.clone()) else { return };
        let others = self.servers.extract_if(.., |other, server| *other != node && server.record.name == name);
        let others = Vec::from_iter(others.map(|(other, _)| other));
        self.version += others.len() as u64;
        self.retired.extend(others);
    }

    /// Returns one server for each name. Among servers with the same name, the server that sent the most recent message
    /// is chosen. In a tie, the newest server is chosen.
    fn present(&self) -> impl Iterator<Item = &Server> {
        let mut newest: BTreeMap<&str, &Server> = BTreeMap::new();
        for server in self.servers.values() {
            let known = newest.entry(&server.record.name).or_insert(server);
            if known.last_contact() <= server.last_contact() {
                *known = server;
            }
        }
        let nodes: BTreeMap<ChunkNodeId, &Server> =
            newest.into_values().map(|server| (server.record.node, server)).collect();
        nodes.into_values()
    }
}

impl ChunkServerRegistry {
    /// Updates the registry from the records in the replicated state. Returns whether disks were added, removed or
    /// changed.
    pub(crate) fn update(&self, mut records: Vec<ChunkServerRecord>, now: Duration) -> bool {
        let mut state = self.state.lock();
        records.retain(|record| !state.retired.contains(&record.node));
        let mut servers = BTreeMap::new();
        let mut changed = false;
        for record in records {
            let known = state.servers.remove(&record.node);
            changed |= known.as_ref().is_none_or(|known| {
                let (old, new) = (&known.record, &record);
                (&old.disks, &old.failure_domain, &old.weights, &old.labels)
                    != (&new.disks, &new.failure_domain, &new.weights, &new.labels)
            });
            let server = match known {
                Some(mut known) => {
                    known.last_space.retain(|disk, _| record.disks.iter().any(|(own, _, _)| own == disk));
                    Server { record, ..known }
                }
                None => Server::new(record, now),
            };
            servers.insert(server.record.node, server);
        }
        changed |= !state.servers.is_empty();
        state.servers = servers;
        state.version += 1;
        if changed {
            state.changed = now;
        }
        changed
    }

    /// Adds a server whose disks are all new. Returns false and changes nothing for any other server, because its
    /// registration may have changed the records of other servers too.
    pub(crate) fn add_new(&self, record: ChunkServerRecord, now: Duration) -> bool {
        let mut state = self.state.lock();
        let own = BTreeSet::from_iter(record.disks.iter().map(|(disk, _, _)| *disk));
        let is_known = |server: &Server| server.record.disks.iter().any(|(disk, _, _)| own.contains(disk));
        if state.servers.contains_key(&record.node) || state.servers.values().any(is_known) {
            return false;
        }
        state.servers.insert(record.node, Server::new(record, now));
        (state.changed, state.version) = (now, state.version + 1);
        true
    }

    /// Returns a number that increases whenever the result of [`Self::locations`] may have changed.
    pub(crate) fn version(&self) -> u64 {
        self.state.lock().version
    }

    /// Returns the intervals and rates for the current number of servers.
    pub(crate) fn pace(&self) -> Pace {
        Pace::of(self.state.lock().servers.len())
    }

    /// Works like [`Self::live_disks`] for a request. In a large cluster, the result can be slightly outdated.
    pub(crate) fn recent_live_disks(&self, timeout: Duration, now: Duration) -> Arc<BTreeSet<DiskId>> {
        self.recent_live_disks.get(self.pace(), now, || Arc::new(self.live_disks(timeout, now)))
    }

    /// Returns the servers that have this name or this incarnation, among those that [`Self::servers`] returns.
    pub(crate) fn similar(&self, name: &str, incarnation: Incarnation) -> Vec<Server> {
        let is_similar = |server: &&Server| server.record.name == name || server.record.incarnation == incarnation;
        self.state.lock().present().filter(is_similar).cloned().collect()
    }

    /// Retires a server. The server's disks are treated as missing until the server registers again.
    pub(crate) fn retire(&self, node: ChunkNodeId) {
        let mut state = self.state.lock();
        state.servers.remove(&node);
        state.retired.insert(node);
        state.version += 1;
    }

    /// Stops waiting for the return of a server that has been unresponsive for longer than `timeout`. Placement treats
    /// the server as lost until the server reports again. Returns false if the server is unknown or has responded
    /// within `timeout`.
    pub(crate) fn declare_lost(&self, node: ChunkNodeId, timeout: Duration, now: Duration) -> bool {
        let mut state = self.state.lock();
        let Some(server) = state.servers.get_mut(&node).filter(|server| server.silence(now) > timeout) else {
            return false;
        };
        server.is_declared_lost = true;
        true
    }

    /// Sets until when the leader waits for each server because of its maintenance. `until` gets the server's name.
    pub(crate) fn excuse(&self, until: impl Fn(&str) -> Option<Duration>) {
        self.state.lock().servers.values_mut().for_each(|server| server.excused_until = until(&server.record.name));
    }

    /// Returns the servers that have reported within `timeout`, each with the times of the first and the last of its
    /// reports without a break.
    pub(crate) fn running(&self, timeout: Duration, now: Duration) -> BTreeMap<ChunkNodeId, (Duration, Duration)> {
        let state = self.state.lock();
        let up = state.servers.values().filter(|server| server.silence(now) <= timeout);
        up.filter_map(|server| Some((server.record.node, (server.steady_since, server.seen?)))).collect()
    }

    /// Returns whether a server is unknown, or has been unresponsive for longer than `timeout`.
    pub(crate) fn is_down(&self, node: ChunkNodeId, timeout: Duration, now: Duration) -> bool {
        self.state.lock().servers.get(&node).is_none_or(|server| server.silence(now) > timeout)
    }

    /// Allows the next update to add a registering server, even if it was retired.
    pub(crate) fn readmit(&self, node: ChunkNodeId) {
        self.state.lock().retired.remove(&node);
    }

    /// Records that a server has registered. The server is running, and its disks may have changed since its last
    /// start.
    pub(crate) fn registered(&self, node: ChunkNodeId, now: Duration) {
        let mut state = self.state.lock();
        if let Some(server) = state.servers.get_mut(&node) {
            server.registered = Some(now);
            server.seen = None;
            server.is_declared_lost = false;
            server.reports.clear();
        }
        state.retire_others(node);
    }

    /// Records a server's report. Returns false if the server is unknown or is registered with another incarnation.
    pub(crate) fn report(
        &self,
        node: ChunkNodeId,
        incarnation: Incarnation,
        reports: Vec<DiskReport>,
        now: Duration,
    ) -> bool {
        let mut state = self.state.lock();
        let longest_gap = Pace::of(state.servers.len()).heartbeat_interval() * BREAK_HEARTBEATS;
        let Some(server) = state.servers.get_mut(&node).filter(|server| server.record.incarnation == incarnation)
        else {
            return false;
        };
        if server.seen.is_none() || server.silence(now) > longest_gap {
            server.steady_since = now;
        }
        let is_first = server.seen.replace(now).is_none();
        server.is_declared_lost = false;
        server.reports = reports;
        server.reports.retain(|report| server.record.disks.iter().any(|(disk, _, _)| *disk == report.disk));
        let working = server.reports.iter().filter(|report| report.failure.is_none());
        server.last_space.extend(working.map(|report| (report.disk, report.clone())));
        if is_first {
            state.retire_others(node);
        }
        true
    }

    /// Records the time of the last command of the earlier leaders.
    pub(crate) fn inherit(&self, last_command: Timestamp) {
        self.state.lock().inherited = last_command;
    }

    /// Records the time in the newest response that a server has.
    pub(crate) fn note_heard(&self, node: ChunkNodeId, heard: Timestamp) {
        if let Some(server) = self.state.lock().servers.get_mut(&node) {
            server.heard = Some(heard);
        }
    }

    /// Returns whether a server whose newest response has the time `heard` may have gone back to an earlier state. A
    /// new leader does not know what the server has heard. It trusts the server only if that was in contact with the
    /// earlier leaders until their last command, to within `timeout` and one heartbeat.
    pub(crate) fn may_have_gone_back(&self, node: ChunkNodeId, heard: Timestamp, timeout: Duration) -> bool {
        let state = self.state.lock();
        match state.servers.get(&node).and_then(|server| server.heard) {
            Some(known) => heard < known,
            None => heard.plus(timeout + Pace::of(state.servers.len()).heartbeat_interval()) < state.inherited,
        }
    }

    /// Records the sync latencies that a server has reported for its disks.
    pub(crate) fn record_sync_latencies(&self, node: ChunkNodeId, sync_micros: Vec<(DiskId, u32)>) {
        if let Some(server) = self.state.lock().servers.get_mut(&node) {
            server.sync_micros = sync_micros;
            server.sync_micros.retain(|(disk, _)| server.record.disks.iter().any(|(own, _, _)| own == disk));
        }
    }

    /// Returns the disks that are much slower than the others, among the servers that reported within `timeout`.
    pub(crate) fn slow_disks(&self, timeout: Duration, now: Duration) -> Vec<SlowDisk> {
        let state = self.state.lock();
        let last_contact = state.present().filter(|server| server.seen.is_some() && server.silence(now) <= timeout);
        slow_disks::find(last_contact.flat_map(|server| {
            let named = |(disk, micros): &(DiskId, u32)| {
                (server.record.name.clone(), *disk, Duration::from_micros(u64::from(*micros)))
            };
            server.sync_micros.iter().map(named).collect::<Vec<_>>()
        }))
    }

    /// Returns whether the server is known and has this name.
    pub(crate) fn is_named(&self, node: ChunkNodeId, name: &str) -> bool {
        self.state.lock().servers.get(&node).is_some_and(|server| server.record.name == name)
    }

    /// Returns whether the server is registered with a different address.
    pub(crate) fn has_other_address(&self, node: ChunkNodeId, address: SocketAddr) -> bool {
        self.state.lock().servers.get(&node).is_some_and(|server| server.record.address != address)
    }

    /// Returns the disks of a server, or an empty set if the server is unknown.
    pub(crate) fn disks_of(&self, node: ChunkNodeId) -> BTreeSet<DiskId> {
        let state = self.state.lock();
        state.servers.get(&node).map(|s| s.record.disks.iter().map(|(disk, _, _)| *disk).collect()).unwrap_or_default()
    }

    /// Returns the disks that were working according to a heartbeat within the last `timeout`.
    pub(crate) fn live_disks(&self, timeout: Duration, now: Duration) -> BTreeSet<DiskId> {
        let state = self.state.lock();
        let live = |server: &Server| {
            let disks = server.reports.iter().map(|report| report.disk);
            disks.filter(|disk| server.reports_as_working(*disk, timeout, now)).collect::<Vec<_>>()
        };
        state.servers.values().flat_map(live).collect()
    }

    /// Returns the disks that may still have their data, including the disks of unresponsive servers. The result
    /// excludes only the disks that have failed and the disks that no server lists any more.
    pub(crate) fn working_disks(&self) -> BTreeSet<DiskId> {
        self.state.lock().servers.values().flat_map(|server| server.working().map(|(disk, _)| disk)).collect()
    }

    /// Returns the disks with weight zero, whose data should move to other disks.
    pub(crate) fn drained_disks(&self) -> BTreeSet<DiskId> {
        let state = self.state.lock();
        let weights = state.servers.values().flat_map(|server| &server.record.weights);
        weights.filter(|(_, percent)| **percent == 0).map(|(disk, _)| *disk).collect()
    }

    /// Returns whether this leader is still waiting for the first report of a server that owns partitions. That report
    /// may show that the server is running, or that a disk has failed.
    pub(crate) fn is_learning(&self, timeout: Duration, is_in_table: impl Fn(DiskId) -> bool, now: Duration) -> bool {
        let has_rows = |server: &Server| server.record.disks.iter().any(|(disk, _, _)| is_in_table(*disk));
        let state = self.state.lock();
        state.servers.values().any(|server| server.seen.is_none() && server.silence(now) <= timeout && has_rows(server))
    }

    /// Returns the location of every disk that a server lists.
    pub(crate) fn locations(&self) -> BTreeMap<DiskId, DiskLocation> {
        let state = self.state.lock();
        let of = |server: &Server| {
            let ChunkServerRecord { node, name, address, disks, .. } = &server.record;
            let at = DiskLocation { node: *node, name: name.clone(), address: *address };
            disks.iter().map(move |(disk, _, _)| (*disk, at.clone())).collect::<Vec<_>>()
        };
        state.servers.values().flat_map(of).collect()
    }

    /// Returns the address of the server that lists a disk.
    pub(crate) fn address_of(&self, disk: DiskId) -> Option<SocketAddr> {
        let lists = |server: &&Server| server.record.disks.iter().any(|(own, _, _)| *own == disk);
        self.state.lock().servers.values().find(lists).map(|server| server.record.address)
    }

    /// Returns all servers, one for each name.
    pub(crate) fn servers(&self) -> Vec<Server> {
        self.state.lock().present().cloned().collect()
    }

    /// Returns, for each working disk, the space that is set aside for acknowledged writes. Only servers that reported
    /// within `timeout` are included. Returns None while this leader is still waiting for the first report of a server
    /// that owns partitions.
    pub(crate) fn reserves(
        &self,
        timeout: Duration,
        is_in_table: impl Fn(DiskId) -> bool,
        now: Duration,
    ) -> Option<BTreeMap<DiskId, DiskReserve>> {
        if self.is_learning(timeout, &is_in_table, now) {
            return None;
        }
        let state = self.state.lock();
        let mut live = BTreeMap::new();
        for server in state.servers.values() {
            for report in server.reports.iter().filter(|report| server.reports_as_working(report.disk, timeout, now)) {
                let (reserve, available, file_system) = (report.reserve_bytes, report.room_bytes, report.file_system);
                live.insert(report.disk, DiskReserve { reserve, available, file_system });
            }
        }
        Some(live)
    }

    /// Returns whether every server that owns partitions has reported at or after `since`. Servers that are considered
    /// down are ignored.
    pub(crate) fn have_reported(
        &self,
        since: Duration,
        timeout: Duration,
        is_in_table: impl Fn(DiskId) -> bool,
        now: Duration,
    ) -> bool {
        let has_rows = |server: &Server| server.record.disks.iter().any(|(disk, _, _)| is_in_table(*disk));
        let has_reported =
            |server: &Server| server.seen.is_some_and(|seen| seen >= since) || server.silence(now) > timeout;
        self.state.lock().servers.values().all(|server| has_reported(server) || !has_rows(server))
    }

    /// Returns the disks on which partitions may be placed. `is_in_table` returns whether the partition table lists a
    /// disk.
    ///
    /// Failed disks are excluded. Lost servers are also excluded, provided that `replicas` other servers remain. A
    /// server is lost if it has been unresponsive for longer than `lost`, or if an administrator has ended the wait for
    /// it. A disk that was not reported as working within `timeout` keeps its partitions but receives no new ones.
    pub(crate) fn placement_disks(
        &self,
        replicas: u8,
        timeout: Duration,
        lost: Duration,
        is_in_table: impl Fn(DiskId) -> bool,
        now: Duration,
    ) -> Vec<PlacementDisk> {
        let state = self.state.lock();
        let (is_in_table, mut candidates) = (&is_in_table, Vec::new());
        for server in state.servers.values() {
            let disks = server.working().map(|(disk, capacity)| PlacementDisk {
                disk,
                node: server.record.node,
                failure_domain: server.record.failure_domain.clone(),
                weight: server.record.weight(disk, capacity),
                gains: server.reports_as_working(disk, timeout, now),
                label: server.record.labels.get(&disk).copied(),
            });
            let disks: Vec<_> = disks.filter(|disk| disk.gains || is_in_table(disk.disk)).collect();
            if !disks.is_empty() {
                candidates.push((server.wait_left(lost, now).is_none(), disks));
            }
        }
        let drop_lost = candidates.iter().filter(|(is_lost, _)| !is_lost).count() >= usize::from(replicas);
        candidates.into_iter().filter(|(is_lost, _)| !(*is_lost && drop_lost)).flat_map(|(_, disks)| disks).collect()
    }

    /// Returns the time that has passed since the set of servers or their disks last changed.
    pub(crate) fn settled_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.state.lock().changed)
    }

    /// Extends all deadlines by `gap`, the time during which this metadata server was not running.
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
    use cairn_proto::ids::DiskUuid;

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
            labels: BTreeMap::new(),
        }
    }

    /// Returns the placement disks, each with whether it may receive partitions. `named` are the disks in the table.
    fn placed(registry: &ChunkServerRegistry, replicas: u8, named: &[u32], second: u32) -> Vec<(u32, bool)> {
        let is_in_table = |disk: DiskId| named.contains(&disk.0);
        let disks = registry.placement_disks(replicas, SECOND * 3, SECOND * 60, is_in_table, SECOND * second);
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
        // The server's original data directory, which was not mounted in the previous step, is mounted again. The
        // original disks therefore count again.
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
    fn a_disk_that_is_no_longer_reported_is_unavailable_but_keeps_its_partitions() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a")], SECOND);
        for reports in [vec![report(10, None)], Vec::new(), vec![report(10, None)]] {
            let count = reports.len();
            assert!(registry.report(ChunkNodeId(1), Incarnation(1), reports, SECOND));
            assert_eq!(registry.live_disks(SECOND, SECOND).len(), count);
            assert_eq!(registry.reserves(SECOND, |_| true, SECOND).unwrap().len(), count);
            assert_eq!(placed(&registry, 1, &[10], 1), [(10, count == 1)]);
        }
    }

    #[test]
    fn a_maintenance_lengthens_the_wait_but_never_shortens_it() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a"), record(2, "b")], SECOND);
        let is_kept = |until: u32, second: u32| {
            registry.excuse(|name| (name == "a").then_some(SECOND * until));
            assert!(hear(&registry, 2, second));
            placed(&registry, 1, &[10, 20], second).len() == 2
        };
        assert_eq!([is_kept(5, 61), is_kept(5, 62), is_kept(100, 100), is_kept(100, 101)], [true, false, true, false]);
        assert!(registry.declare_lost(ChunkNodeId(1), SECOND, SECOND * 101) && !is_kept(200, 102));
    }

    #[test]
    fn a_server_has_gone_back_if_it_has_forgotten_a_response_or_was_absent_before_the_election() {
        let (registry, node) = (ChunkServerRegistry::default(), ChunkNodeId(1));
        registry.update(vec![record(1, "a")], SECOND);
        let at = |second: u32| Timestamp::default().plus(SECOND * second);
        let is_back = |second: u32| registry.may_have_gone_back(node, at(second), SECOND * 3);
        registry.inherit(at(100).plus(registry.pace().heartbeat_interval()));
        assert_eq!([96, 97].map(is_back), [true, false]);
        registry.note_heard(node, at(200));
        assert_eq!([199, 200].map(is_back), [true, false]);
    }

    #[test]
    fn missed_heartbeats_are_a_break() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a")], SECOND);
        let since = [2, 4, 7].map(|second| {
            assert!(hear(&registry, 1, second));
            registry.running(SECOND, SECOND * second)[&ChunkNodeId(1)].0.as_secs()
        });
        assert_eq!((since, registry.running(SECOND, SECOND * 9).len()), ([2, 2, 7], 0));
    }

    #[test]
    fn a_server_is_given_up_only_while_it_is_silent() {
        let registry = ChunkServerRegistry::default();
        registry.update(vec![record(1, "a"), record(2, "b")], SECOND);
        assert!(hear(&registry, 1, 1) && hear(&registry, 2, 4));
        let declare_lost = |second: u32| registry.declare_lost(ChunkNodeId(1), SECOND * 3, SECOND * second);
        assert!(!declare_lost(4) && declare_lost(5));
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
        // A second server becomes unresponsive. That does not bring the first one back into the placement.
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
        assert_eq!(weight(&registry), Some(1000));
        let weighed =
            |percent| ChunkServerRecord { weights: BTreeMap::from([(DiskId(10), percent)]), ..record(1, "a") };
        assert!(registry.update(vec![weighed(30)], SECOND));
        assert_eq!(weight(&registry), Some(300));
        assert!(registry.update(vec![weighed(0)], SECOND));
        assert_eq!(weight(&registry), Some(0));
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
        let reserves = registry.reserves(SECOND, |_| true, SECOND).unwrap();
        assert_eq!(reserves.into_keys().collect::<Vec<_>>(), [DiskId(20)], "its reserve does not count");
    }
}
