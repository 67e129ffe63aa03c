//! The machines, and the operations on them: start, kill, cut off and stop. Time passes in ticks. In each tick, the
//! messages that have arrived are delivered, and then every machine runs for one tick of its own clock. A message
//! travels for at least one tick, so the order of the machines within a tick does not matter.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_chunk::block_store::DiskStore;
use cairn_chunk::block_store::in_memory::FaultyDisk;
use cairn_cluster_tests::checker::{History, Life};
use cairn_meta::service::ServiceTimings;
use cairn_net::transport::PeerIdentity;
use cairn_proto::protocol::Role;
use cairn_proto::tunables::tunables;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::chunk_host::{self, ChunkHost};
use crate::client_host::{self, Flaws};
use crate::faults::Fault;
use crate::invariants::durable_blocks::DurableBlocks;
use crate::invariants::durable_log::DurableLog;
use crate::layout::{CLUSTER, Layout, WORKERS, small_limits};
use crate::machine::Machine;
use crate::metadata_host::MetadataHost;
use crate::network::{Network, Node, Weather};
use crate::observer::{Observed, Observer};
use crate::planted::Planted;
use crate::process;
use crate::trace::Trace;
use crate::workload::Workload;

/// Length of a tick, in nanoseconds.
pub(crate) const TICK: u64 = 2_000_000;
/// The maximum clock drift, in parts per million.
const MAX_DRIFT_PPM: i64 = 200;
/// The maximum initial error of a wall clock, in nanoseconds.
const MAX_SKEW: i64 = 400_000_000;
/// The delay before a server that has exited on its own is restarted.
const RESTART_NANOS: u64 = 1_000_000_000;

/// All machines of a run, and the network between them.
pub(crate) struct World {
    pub(crate) layout: Layout,
    pub(crate) now: u64,
    pub(crate) network: Arc<Network>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) metadata: Vec<MetadataHost>,
    pub(crate) chunks: Vec<ChunkHost>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) workload: Arc<Workload>,
    /// The distinct faults that have been injected so far.
    pub(crate) struck: Vec<Fault>,
    pub(crate) flaws: Flaws,
    /// The supervised clients that were killed, and whose life continues at their next start.
    awaiting_successor: BTreeSet<Node>,
    logics: Vec<Arc<Observed>>,
    lives: Vec<u32>,
    /// Machines that stay off.
    off: BTreeSet<Node>,
    /// When to restart the servers that have exited on their own.
    restarts: BTreeMap<Node, u64>,
    planted: Option<Planted>,
    dice: StdRng,
}

/// Returns the normal network conditions.
pub(crate) fn fair_weather() -> Weather {
    Weather { travel: (50_000, 2_500_000), slow: (0.01, 30_000_000), loss: 0.002, doubled: 0.02 }
}

/// Returns the network conditions during a storm.
pub(crate) fn storm() -> Weather {
    Weather { travel: (50_000, 20_000_000), slow: (0.1, 400_000_000), loss: 0.15, doubled: 0.15 }
}

/// Returns network conditions without errors, under which the cluster must recover.
pub(crate) fn calm() -> Weather {
    Weather { travel: (50_000, 2_000_000), slow: (0.0, 0), loss: 0.0, doubled: 0.0 }
}

impl World {
    pub(crate) fn new(
        layout: Layout,
        seed: u64,
        planted: Option<Planted>,
        tell: bool,
        folder: &Path,
        timings: &ServiceTimings,
    ) -> Self {
        let mut dice = StdRng::seed_from_u64(seed);
        let cell_bytes = [512, 2048, 24 * 1024][dice.random_range(0..3)];
        // A run with a planted bug keeps the production limits, for which its number of seeds was measured.
        if planted.is_none() {
            small_limits(seed, cell_bytes).install();
        }
        if tell {
            eprintln!("{:?}", tunables());
        }
        let mut fork = || StdRng::seed_from_u64(dice.random());
        let peer = |role, name: String| PeerIdentity { cluster: CLUSTER, role, name };
        let peers = (0..layout.machines())
            .map(|node| match node {
                node if node < layout.metadata => peer(Role::Metadata, format!("meta{}", node + 1)),
                node if node < layout.servers() => peer(Role::Chunk, chunk_host::name_of(layout.identity(node))),
                node => peer(Role::Mount, format!("client{}", node - layout.servers())),
            })
            .collect();
        let network = Network::new(peers, fair_weather(), fork(), Trace::new(tell));
        let metadata = (0..layout.metadata)
            .map(|node| MetadataHost::new(node, layout.metadata, folder, fork(), timings.clone(), planted));
        let metadata: Vec<_> = metadata.collect();
        let chunks = (layout.metadata..layout.servers()).map(|node| {
            let identity = layout.identity(node);
            ChunkHost::new(node, identity, fork(), planted)
        });
        let chunks: Vec<_> = chunks.collect();
        let workload = Workload::new(History::new(), cell_bytes, timings.lease_timeout());
        let disks =
            chunks.iter().take(layout.chunk - usize::from(layout.has_twin)).map(|host| host.disk.clone()).collect();
        let logs = metadata.iter().map(|host| host.log.clone()).collect();
        let observer = Observer::new(DurableBlocks::new(disks), DurableLog::new(logs), workload.clone(), planted);
        let machines = (0..layout.machines())
            .map(|_| {
                let drift = dice.random_range(-MAX_DRIFT_PPM..=MAX_DRIFT_PPM);
                Machine::new(drift, dice.random_range(-MAX_SKEW..=MAX_SKEW))
            })
            .collect();
        let logics = (0..layout.metadata).map(|node| observer.logic(node)).collect();
        let lives = vec![0; layout.machines()];
        Self {
            layout,
            now: 0,
            network,
            machines,
            metadata,
            chunks,
            observer,
            workload,
            struck: Vec::new(),
            flaws: Flaws::default(),
            awaiting_successor: BTreeSet::new(),
            logics,
            lives,
            off: layout.twin().into_iter().collect(),
            restarts: BTreeMap::new(),
            planted,
            dice,
        }
    }

    /// The life of a client's process.
    fn life(&self, node: Node) -> Life {
        Life { client: (node - self.layout.first_client()) as u32, number: self.lives[node] }
    }

    /// Whether the client has noticed that its session is over.
    pub(crate) fn has_session_ended(&self, node: Node) -> bool {
        self.machines[node].is_up() && self.workload.has_session_ended(self.life(node))
    }

    /// Starts a machine's process.
    pub(crate) fn boot(&mut self, node: Node) {
        if self.machines[node].is_up() || self.off.contains(&node) {
            return;
        }
        self.lives[node] += u32::from(!self.awaiting_successor.remove(&node));
        self.network.note("boot", &[node as u64], &[]);
        let handle = self.machines[node].boot(self.now);
        let (transport, life) = self.network.boot(node, handle.clone());
        let (metadata, network) = (self.layout.metadata, self.network.clone());
        if node < metadata {
            let logic = self.logics[node].clone();
            handle.spawn(self.metadata[node].start(network, transport, life, logic));
        } else if node < self.layout.servers() {
            handle.spawn(self.chunks[node - metadata].start(network, transport, life, metadata));
        } else {
            let seeds = (0..WORKERS).map(|_| self.dice.random()).collect();
            let (life, workload, planted) = (self.life(node), self.workload.clone(), self.planted);
            handle.spawn(client_host::run(transport, life, metadata, workload, seeds, planted, self.flaws));
        }
    }

    /// Ends a machine's process. With `power`, its unsynced data is lost.
    pub(crate) fn kill(&mut self, node: Node, power: bool) {
        if !self.machines[node].is_up() {
            return;
        }
        self.network.note("kill", &[node as u64, u64::from(power)], &[]);
        self.network.kill(node);
        let servers = self.layout.servers();
        if node < self.layout.metadata {
            let host = &self.metadata[node];
            host.detach();
            host.forget_process();
            self.machines[node].kill(self.now);
            self.metadata[node].crash(power, &mut self.dice);
        } else if node < servers {
            let host = &self.chunks[node - self.layout.metadata];
            host.detach();
            self.machines[node].kill(self.now);
            if power {
                host.disk.lose_power(&mut self.dice);
            }
        } else {
            self.workload.life_ended(self.life(node));
            self.machines[node].kill(self.now);
        }
    }

    /// Kills a client whose supervisor holds its journal, if there is such a client on the machine.
    fn kill_supervised(&mut self, node: Node) {
        let has_journal = self.workload.journals.lock().contains_key(&self.life(node));
        if self.machines[node].is_up() && has_journal && !self.has_session_ended(node) {
            self.network.kill(node);
            self.machines[node].abandon();
            self.awaiting_successor.insert(node);
        }
    }

    /// Switches a machine off until [`Self::switch_on`] is called.
    pub(crate) fn switch_off(&mut self, node: Node, power: bool) {
        self.kill(node, power);
        self.off.insert(node);
    }

    /// Switches a machine on and starts its process.
    pub(crate) fn switch_on(&mut self, node: Node) {
        self.off.remove(&node);
        self.boot(node);
    }

    /// Returns the disks of all chunk servers except the clone.
    pub(crate) fn disks(&self) -> Vec<FaultyDisk> {
        let count = self.layout.chunk - usize::from(self.layout.has_twin);
        self.chunks.iter().take(count).map(|host| host.disk.clone()).collect()
    }

    /// Returns the block stores of all running chunk servers except the clone.
    pub(crate) fn stores(&self) -> Vec<Arc<DiskStore>> {
        let count = self.layout.chunk - usize::from(self.layout.has_twin);
        self.chunks.iter().take(count).filter_map(ChunkHost::store).collect()
    }

    /// Makes one chunk server's machine a clone of another.
    pub(crate) fn copy_chunk_server(&mut self, from: Node, to: Node) {
        let (from, to) = (from - self.layout.metadata, to - self.layout.metadata);
        if let Ok([from, to]) = self.chunks.get_disjoint_mut([from, to]) {
            from.copy_to(to);
        }
    }

    /// A chunk server's machine.
    pub(crate) fn chunk(&mut self, node: Node) -> &mut ChunkHost {
        &mut self.chunks[node - self.layout.metadata]
    }

    /// Returns the current leader. If two servers consider themselves the leader, returns the lower-numbered one.
    pub(crate) fn leader(&self) -> Option<Node> {
        let leads =
            |node: &Node| self.metadata[*node].group().is_some_and(|group| group.leadership().borrow().is_some());
        (0..self.layout.metadata).find(leads)
    }

    /// Injects a fault.
    pub(crate) fn strike(&mut self, fault: &Fault) {
        self.network.note(fault.kind(), &[], format!("{fault:?}").as_bytes());
        if !self.struck.contains(fault) {
            self.struck.push(fault.clone());
        }
        match fault {
            Fault::Crash { node, power } => self.kill(*node, *power),
            Fault::CrashLeader { power } => {
                if let Some(node) = self.leader() {
                    self.kill(node, *power);
                }
            }
            Fault::Blackout => (0..self.layout.servers()).for_each(|node| self.kill(node, true)),
            Fault::LoseClient { node } => self.kill(*node, false),
            Fault::KillSupervised { node } => self.kill_supervised(*node),
            Fault::Stop { node } => {
                if self.machines[*node].is_up() {
                    self.machines[*node].stop();
                    self.network.set_stopped(*node, true);
                }
            }
            Fault::Cut { from, to } => self.network.cut(*from, *to, true),
            Fault::Isolate { node, outward, inward } => self.isolate(*node, *outward, *inward, true),
            Fault::Storm => self.network.set_weather(storm()),
            Fault::ThinLink { node, bytes_per_second } => self.network.set_thin(*node, Some(*bytes_per_second)),
            Fault::ClockJump { node, by } => self.machines[*node].wall_offset += by,
        }
    }

    /// Ends a fault.
    pub(crate) fn end_fault(&mut self, fault: &Fault) {
        self.network.note("fault ended", &[], format!("{fault:?}").as_bytes());
        match fault {
            Fault::Crash { node, .. } | Fault::LoseClient { node } | Fault::KillSupervised { node } => self.boot(*node),
            Fault::CrashLeader { .. } => (0..self.layout.metadata).for_each(|node| self.boot(node)),
            Fault::Blackout => (0..self.layout.servers()).for_each(|node| self.boot(node)),
            Fault::Stop { node } => self.resume(*node),
            Fault::Cut { from, to } => self.network.cut(*from, *to, false),
            Fault::Isolate { node, outward, inward } => self.isolate(*node, *outward, *inward, false),
            Fault::Storm => self.network.set_weather(fair_weather()),
            Fault::ThinLink { node, .. } => self.network.set_thin(*node, None),
            Fault::ClockJump { .. } => {}
        }
    }

    fn resume(&mut self, node: Node) {
        if self.machines[node].is_stopped() {
            self.machines[node].resume(self.now);
            self.network.set_stopped(node, false);
        }
    }

    fn isolate(&self, node: Node, outward: bool, inward: bool, cut: bool) {
        for other in (0..self.layout.machines()).filter(|other| *other != node) {
            if outward {
                self.network.cut(node, other, cut);
            }
            if inward {
                self.network.cut(other, node, cut);
            }
        }
    }

    /// Ends all faults.
    pub(crate) fn heal(&mut self) {
        self.network.note("heal", &[], &[]);
        self.network.set_weather(calm());
        for node in 0..self.layout.machines() {
            self.isolate(node, true, true, false);
            self.network.set_thin(node, None);
            self.resume(node);
            self.boot(node);
        }
    }

    /// Restarts the servers that have exited on their own, as a service manager does.
    fn restart(&mut self) {
        for node in 0..self.layout.metadata {
            if self.metadata[node].exit().is_some() {
                self.kill(node, false);
                self.restarts.insert(node, self.now + RESTART_NANOS);
            }
        }
        let due: Vec<Node> = self.restarts.iter().filter(|(_, at)| **at <= self.now).map(|(node, _)| *node).collect();
        for node in due {
            self.restarts.remove(&node);
            self.boot(node);
        }
    }

    /// Advances all machines by one tick.
    pub(crate) fn tick(&mut self) {
        self.restart();
        self.network.deliver(self.now);
        for (node, machine) in self.machines.iter_mut().enumerate() {
            process::set_machine(node);
            machine.step(self.now + TICK);
        }
        self.now += TICK;
        self.workload.waits.pass(Duration::from_nanos(TICK));
        self.workload.silences.pass(Duration::from_nanos(TICK));
    }

    /// Ends all processes.
    pub(crate) fn end(&mut self) {
        for node in 0..self.layout.machines() {
            self.kill(node, false);
        }
    }
}
