//! The phase of a run in which the clients work. Faults start and end on schedule, clients whose sessions have ended
//! are restarted, and the story advances tick by tick.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_meta::service::in_memory::incoming;
use cairn_net::transport::PeerIdentity;
use cairn_proto::block::BlockId;
use cairn_proto::codec;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest, ChunkStatus, ClusterStatus};
use cairn_proto::protocol::{Role, Service};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot::error::TryRecvError;

use crate::faults::{Fault, Planned};
use crate::invariants::copies;
use crate::layout::{CLUSTER, replicas};
use crate::network::{Node, address_of};
use crate::snapshot_admin::SnapshotAdmin;
use crate::world::World;

/// A second, in nanoseconds.
pub(crate) const SECOND: u64 = 1_000_000_000;
/// The number of operations that the clients perform before the inspection.
const OPERATIONS: u64 = 520;
/// The deadline for those operations, in nanoseconds since the start of the run.
const WORK_BOUND: u64 = 120 * SECOND;
/// How long an administrator waits for a response.
const ANSWER_BOUND: Duration = Duration::from_secs(30);

pub(crate) struct Run {
    pub(crate) world: World,
    pub(crate) dice: StdRng,
    pub(crate) faults: Vec<Planned>,
    pub(crate) violations: Vec<String>,
    /// The administrator who creates and deletes snapshots, if the run has one.
    pub(crate) snapshot_admin: Option<SnapshotAdmin>,
    /// The number of operations that the history must reach.
    pub(crate) operations: u64,
    agenda: BTreeMap<(u64, usize), Next>,
    renewing: BTreeSet<Node>,
    bound: u64,
}

/// A scheduled action.
enum Next {
    Strike(usize),
    EndFault(usize),
    /// A client whose session has ended is restarted.
    Renew(Node),
}

/// The run has found a violation or has reached its deadline.
pub(crate) struct Over;

impl Run {
    pub(crate) fn new(world: World, dice: StdRng, faults: Vec<Planned>) -> Self {
        let mut agenda = BTreeMap::new();
        for (index, planned) in faults.iter().enumerate() {
            agenda.insert((planned.at, agenda.len()), Next::Strike(index));
            agenda.insert((planned.until, agenda.len()), Next::EndFault(index));
        }
        let (violations, renewing, operations) = (Vec::new(), BTreeSet::new(), OPERATIONS);
        Self { world, dice, faults, violations, snapshot_admin: None, operations, agenda, renewing, bound: WORK_BOUND }
    }

    /// Runs the workload with the planned faults and the story.
    pub(crate) fn work(&mut self, story: Option<impl FnOnce(&mut Self) -> Result<(), Over>>) {
        (0..self.world.layout.machines()).for_each(|node| self.world.boot(node));
        if story.is_some() {
            self.bound *= 3;
        }
        let played = story.map_or(Ok(()), |play| play(self));
        let has_work = |run: &Self| !run.agenda.is_empty() || run.world.workload.history.settled() < run.operations;
        while played.is_ok() && has_work(self) && self.step().is_ok() {}
    }

    /// Performs the scheduled actions that are due, and advances the run by one tick.
    pub(crate) fn step(&mut self) -> Result<(), Over> {
        if self.world.now > self.bound || !self.world.observer.violations().is_empty() || !self.violations.is_empty() {
            return Err(Over);
        }
        while let Some(entry) = self.agenda.first_entry().filter(|entry| entry.key().0 <= self.world.now) {
            match entry.remove() {
                Next::Strike(index) => self.world.strike(&self.faults[index].fault),
                Next::EndFault(index) => self.world.end_fault(&self.faults[index].fault),
                Next::Renew(node) => {
                    self.renewing.remove(&node);
                    if self.world.has_session_ended(node) {
                        self.world.kill(node, false);
                        self.world.boot(node);
                    }
                }
            }
        }
        for node in self.world.layout.first_client()..self.world.layout.machines() {
            if self.world.has_session_ended(node) && self.renewing.insert(node) {
                let at = self.world.now + self.dice.random_range(0..SECOND);
                self.agenda.insert((at, usize::MAX - node), Next::Renew(node));
            }
        }
        self.tick();
        Ok(())
    }

    /// Lets the administrator of snapshots act, and advances the world by one tick.
    pub(crate) fn tick(&mut self) {
        if let Some(admin) = &mut self.snapshot_admin {
            admin.act(&self.world);
        }
        self.world.tick();
    }

    /// Advances the run by this many nanoseconds.
    pub(crate) fn pass(&mut self, nanos: u64) -> Result<(), Over> {
        let end = self.world.now + nanos;
        while self.world.now < end {
            self.step()?;
        }
        Ok(())
    }

    /// Injects faults, and ends them after this many nanoseconds.
    pub(crate) fn suffer(&mut self, faults: &[Fault], nanos: u64) -> Result<(), Over> {
        faults.iter().for_each(|fault| self.world.strike(fault));
        let passed = self.pass(nanos);
        faults.iter().for_each(|fault| self.world.end_fault(fault));
        passed
    }

    /// Kills and restarts the leader several times, each time after a pause of this many nanoseconds.
    pub(crate) fn kill_leaders(&mut self, kills: usize, nanos: u64) -> Result<(), Over> {
        for _ in 0..kills {
            self.pass(nanos)?;
            if let Some(leader) = self.world.leader() {
                self.world.kill(leader, false);
                self.world.boot(leader);
            }
        }
        Ok(())
    }

    /// Waits for a condition. It is a violation if the condition does not hold within this many nanoseconds.
    pub(crate) fn wait(
        &mut self,
        what: &str,
        nanos: u64,
        mut is_true: impl FnMut(&mut Self) -> Result<bool, Over>,
    ) -> Result<(), Over> {
        let end = self.world.now + nanos;
        while !is_true(self)? {
            if self.world.now > end {
                return self.fail(format!("progress: {what} took more than {} s", nanos / SECOND));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Records a violation and ends the run.
    pub(crate) fn fail(&mut self, violation: String) -> Result<(), Over> {
        self.violations.push(violation);
        Err(Over)
    }

    /// Sends an administrator's request to the leader. Returns `None` if there is no leader or the request fails.
    pub(crate) fn ask(&mut self, message: &AdminRequest) -> Result<Option<AdminReply>, Over> {
        let Some(leader) = self.world.leader() else {
            self.step()?;
            return Ok(None);
        };
        let peer = PeerIdentity { cluster: CLUSTER, role: Role::Admin, name: "admin".into() };
        let mut asked = self.world.network.ask_at(leader, peer, incoming(Service::Admin, ANSWER_BOUND, message));
        let end = self.world.now + ANSWER_BOUND.as_nanos() as u64;
        loop {
            self.step()?;
            match asked.try_recv() {
                Ok(Ok(answer)) => return Ok(codec::decode(&answer.header).ok()),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "an administrator is refused");
                    return Ok(None);
                }
                Err(TryRecvError::Empty) if self.world.now < end => {}
                Err(_) => return Ok(None),
            }
        }
    }

    /// Returns the cluster status as soon as a leader provides it.
    pub(crate) fn status(&mut self) -> Result<ClusterStatus, Over> {
        loop {
            if let Some(AdminReply::Status(status)) = self.ask(&AdminRequest::Status)? {
                return Ok(*status);
            }
            self.pass(SECOND / 10)?;
        }
    }

    /// Returns the referenced blocks that have too few replicas on the disks.
    fn lacking(&self) -> BTreeMap<BlockId, usize> {
        let group = self.world.leader().and_then(|leader| self.world.metadata[leader].group());
        let view = group.map(|group| group.view());
        view.map(|view| copies::fewer_than(&*view, &self.world.disks(), replicas)).unwrap_or_default()
    }

    /// Waits until the status shows a heartbeat from a chunk server that was just started.
    pub(crate) fn until_heard(&mut self, node: Node) -> Result<(), Over> {
        let (started, address) = (self.world.now, address_of(node));
        self.wait("a report of a chunk server that was started", 30 * SECOND, |run| {
            let status = run.status()?;
            let since = (run.world.now - started) / 1_000_000;
            let heard = |server: &ChunkStatus| server.silent_ms.is_some_and(|silent| silent < since);
            Ok(status.chunk.iter().any(|server| server.address == address && heard(server)))
        })
    }

    /// Polls the status until it reports no under-replicated blocks, and then verifies that against the disks.
    pub(crate) fn until_nothing_lacks(&mut self, nanos: u64) -> Result<(), Over> {
        self.wait("\"0 under-replicated\"", nanos, |run| {
            let mut lacking = run.lacking();
            let is_well = run.status()?.under_replicated_blocks == 0;
            if !is_well {
                run.pass(SECOND / 4)?;
                return Ok(false);
            }
            let now = run.lacking();
            lacking.retain(|block, _| now.contains_key(block));
            if !lacking.is_empty() {
                let lacking = copies::describe(&lacking);
                run.fail(format!("true status: it says \"0 under-replicated\", and {lacking}"))?;
            }
            Ok(true)
        })
    }
}
