//! One run of the simulation. A cluster starts, and clients work while faults are injected ([`Run::work`]). Then all
//! faults end, the cluster must make progress, and the invariants are checked.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_cluster_tests::checker::{Operation, check};
use cairn_meta::namespace::{condemned, invariants};
use cairn_meta::service::ServiceTimings;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::client_host::Flaws;
use crate::faults::plan;
use crate::invariants::bounded_waiting;
use crate::invariants::copies;
use crate::invariants::dependency_closure;
use crate::invariants::equal_states::state_hash;
use crate::invariants::healthy_clients;
use crate::layout::{WORKERS, quorum};
use crate::metadata_host::service_timings;
use crate::planted::Planted;
use crate::process;
use crate::report::Report;
use crate::run::{Run, SECOND};
use crate::snapshot_admin::SnapshotAdmin;
use crate::story::{self, kind::Story};
use crate::tell::forbidden_waits;
use crate::workload::Phase;
use crate::world::{TICK, World, calm};

/// Faults start between these times.
const FAULTS: (u64, u64) = (2 * SECOND, 12 * SECOND);
/// After all faults have ended, the inspection, the convergence of the servers and all repairs must finish within this
/// time.
const HEAL_BOUND: u64 = 60 * SECOND;

/// The options of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    pub(crate) planted: Option<Planted>,
    /// The story. With `None`, the seed selects it.
    pub(crate) story: Option<Story>,
    pub(crate) tell: bool,
}

impl Options {
    fn story(&self) -> Story {
        let planted = self.planted.map(Planted::story);
        self.story.or(planted).unwrap_or_else(|| Story::of(self.seed))
    }
}

/// Runs a seed. Call this only once per process, because it seeds the process's random numbers.
pub(crate) fn run(options: Options) -> Report {
    // Raft snapshots are real files. They need no durability, so they are kept in memory if possible.
    let memory = std::path::Path::new("/dev/shm");
    let parent = if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() };
    let folder = tempfile::tempdir_in(parent).expect("a folder for snapshots can be made");
    cairn_runtime::blocking::run_inline();
    process::seed_random(options.seed);
    process::set_time(0, 0);
    let (story, mut dice) = (options.story(), StdRng::seed_from_u64(options.seed ^ 0x5eed));
    let layout = story.layout(&mut dice);
    let is_alone = story.is_alone(&mut dice);
    let faults = if is_alone { Vec::new() } else { plan(layout, FAULTS.0, FAULTS.1, &mut dice) };
    let defrag_delay = match story {
        Story::Defragmentation => Duration::from_millis(dice.random_range(0..200)),
        _ => ServiceTimings::default().defrag_delay,
    };
    let is_patient = is_alone && (!story.has_long_waits() || dice.random_bool(0.5));
    // A lost message or a late commit can delay a recall by seconds, so recalls are timed only in runs without them.
    let is_flawless = is_alone && (story.has_long_waits() || (story.spares_servers() && options.seed % 4 != 3));
    let world_seed: u64 = dice.random();
    // Shared leases last as long as in production, or longer so that more failovers happen during a lease. A commit or
    // a recall may wait this long for a silent client.
    let shared = Duration::from_secs(if world_seed.is_multiple_of(2) && !is_flawless { 3 } else { 1 });
    let mut timings = service_timings(shared, is_patient, defrag_delay);
    if matches!(story, Story::ContestedFiles | Story::FileLocks | Story::Jobs)
        && !is_patient
        && !world_seed.is_multiple_of(3)
    {
        // The leases and locks expire first, and only a long absence ends the session too.
        timings.session_timeout = Duration::from_secs(10);
    }
    let mut world = World::new(layout, world_seed, options.planted, options.tell, folder.path(), &timings);
    if is_flawless {
        world.network.set_weather(calm());
    }
    world.flaws = Flaws {
        // Only a late commit can refer to a block that was deleted after its upload.
        late_clients: if story == Story::FewContents { 2 } else { 0 },
        has_late_commits: !is_flawless,
        has_locked_pages: options.planted.is_none() && options.seed.is_multiple_of(3),
    };
    let mut run = Run::new(world, dice, faults);
    // The other runs cover clusters without snapshots. A snapshot would keep the single replicas of `FolderReplicas`,
    // which that story destroys, and would pin the blocks whose deletion `FewContents` is about. The programs of
    // `ContestedFiles` leave no history with which a snapshot could be compared.
    let suits_snapshots =
        !is_alone && !matches!(story, Story::FolderReplicas | Story::FewContents | Story::ContestedFiles);
    if suits_snapshots && options.planted.is_none() && !options.seed.is_multiple_of(2) {
        run.snapshot_admin = Some(SnapshotAdmin::new(&run.world, options.seed));
    }
    run.work((story != Story::Plain).then_some(|run: &mut Run| story::play(story, run)));
    let fast = healthy_clients::fast_clients(&run.world);
    let longest_wait = (is_alone && !story.has_long_waits()).then(|| run.world.workload.waits.longest(&fast));
    run.violations.extend(longest_wait.and_then(bounded_waiting::violation));
    run.heal();
    if is_alone {
        run.violations.extend(healthy_clients::violations(&run.world));
    }
    if is_flawless && story.spares_servers() {
        let failed = healthy_clients::failed_clients(&run.world);
        run.violations.extend(run.world.workload.recalls.violations(&failed));
    }
    Report { longest_wait_ms: longest_wait.map(|wait| wait.as_millis() as u64), ..run.finish(options) }
}

impl Run {
    /// Ends all faults, and waits until the clients have inspected everything and the servers have converged.
    fn heal(&mut self) {
        if !self.world.observer.violations().is_empty() || !self.violations.is_empty() {
            return;
        }
        if self.world.workload.history.settled() < self.operations {
            let settled = self.world.workload.history.settled();
            self.violations.push(format!("progress: only {settled} operations after {} s", self.world.now / SECOND));
        }
        self.world.heal();
        self.world.workload.set_phase(Phase::Inspect);
        let bound = self.world.now + HEAL_BOUND;
        let workers = WORKERS * self.world.layout.clients as u32;
        let mut renewed = self.world.now;
        loop {
            self.tick();
            if self.world.now > renewed + SECOND {
                renewed = self.world.now;
                for node in self.world.layout.first_client()..self.world.layout.machines() {
                    if self.world.has_session_ended(node) {
                        self.world.kill(node, false);
                        self.world.boot(node);
                    }
                }
                let is_settled = self.world.workload.inspections() >= workers && self.unequal().is_none();
                if is_settled && self.are_snapshots_released() && self.surplus() == 0 {
                    return;
                }
            }
            if self.world.now > bound {
                let inspected = self.world.workload.inspections();
                let (unequal, surplus) = (self.unequal().unwrap_or_default(), self.describe_surplus());
                if !self.are_snapshots_released() {
                    self.violations.push("progress: snapshots or their old versions are left".to_owned());
                }
                self.violations
                    .push(format!("progress: {inspected} of {workers} workers are done; {surplus}; {unequal}"));
                return;
            }
            if !self.world.observer.violations().is_empty() {
                return;
            }
        }
    }

    fn are_snapshots_released(&self) -> bool {
        self.snapshot_admin.as_ref().is_none_or(SnapshotAdmin::is_done)
    }

    /// Returns the number of unreferenced blocks that are still on disks.
    fn surplus(&self) -> usize {
        let group = self.world.leader().and_then(|leader| self.world.metadata[leader].group());
        group.map_or(0, |group| copies::surplus(&*group.view(), &self.world.stores()).len())
    }

    /// Describes the unreferenced blocks, and names the first few.
    fn describe_surplus(&self) -> String {
        let group = self.world.leader().and_then(|leader| self.world.metadata[leader].group());
        let Some(view) = group.map(|group| group.view()) else { return "nobody leads".to_owned() };
        let surplus = copies::surplus(&*view, &self.world.stores());
        let first = surplus.iter().take(3).map(|(block, copies)| {
            let is_condemned = condemned::is_condemned(&*view, block).unwrap_or(false);
            format!("; {block} has {copies}{}", if is_condemned { " and is condemned" } else { "" })
        });
        format!("{} blocks that no file refers to are left{}", surplus.len(), first.collect::<String>())
    }

    /// Describes the metadata servers' applied indexes if they differ.
    fn unequal(&self) -> Option<String> {
        let groups: Vec<_> = self.world.metadata.iter().map(|host| host.group()).collect();
        let indexes: Vec<_> =
            groups.iter().map(|group| group.as_ref().map_or(0, |group| group.status().applied_index)).collect();
        (indexes.iter().any(|index| *index != indexes[0])).then(|| format!("applied: {indexes:?}"))
    }

    fn finish(mut self, options: Options) -> Report {
        self.violations.extend(self.world.observer.violations());
        self.violations.extend(forbidden_waits());
        for torn in self.world.workload.jobs.rewritten.judge() {
            match torn {
                Some(violation) => self.violations.push(violation),
                None => self.world.workload.reached("excused part of a rewrite"),
            }
        }
        self.violations.extend(self.world.chunks.iter().filter_map(|host| host.violation.lock().take()));
        if self.violations.is_empty() {
            let views: Vec<_> = self.world.metadata.iter().filter_map(|host| Some(host.group()?.view())).collect();
            let hashes: Vec<u64> = views.iter().map(|view| state_hash(&**view)).collect();
            if hashes.iter().any(|hash| *hash != hashes[0]) {
                self.violations.push(format!("equal states: the same position, and the states are {hashes:x?}"));
            }
            if let Some(view) = views.first() {
                let lacking = copies::given_by_fewer_than(&**view, &self.world.stores(), quorum);
                if !lacking.is_empty() {
                    self.violations.push(format!("kept blocks: after healing {}", copies::describe(&lacking)));
                }
            }
            for view in &views {
                match invariants::check(&**view) {
                    Ok(found) => self.violations.extend(found.into_iter().map(|found| format!("namespace: {found}"))),
                    Err(error) => self.violations.push(format!("namespace: {error}")),
                }
            }
        }
        let (trace, events) = self.world.network.trace();
        let network = self.world.network.counts();
        let simulated = self.world.now;
        self.world.end();
        let renamed = self.world.workload.renamed();
        let (mut operations, broken) = self.world.workload.history.take();
        self.violations.extend(broken.into_iter().map(|broken| format!("a client saw: {broken}")));
        self.world.workload.unsent.amend(&mut operations, &self.world.workload.revocations);
        self.world.workload.revocations.amend(&mut operations);
        operations.extend(dependency_closure::settled(&operations, &renamed));
        let checked = check(&operations);
        self.violations.extend(checked.violations);
        if options.tell {
            operations.iter().for_each(tell);
        }
        let mut calls = self.world.workload.paths();
        operations.iter().for_each(|operation| *calls.entry(operation.call.kind().into()).or_default() += 1);
        let mut faults: BTreeMap<String, u64> = BTreeMap::new();
        self.faults.iter().for_each(|planned| *faults.entry(planned.fault.kind().into()).or_default() += 1);
        Report {
            seed: options.seed,
            story: options.story().name(),
            trace,
            events,
            simulated_ms: simulated / 1_000_000,
            ticks: simulated / TICK,
            operations: operations.len() as u64,
            calls,
            faults,
            messages: network.messages,
            lost: network.lost + network.cut,
            doubled: network.doubled,
            overtaken: network.overtaken,
            longest_wait_ms: None,
            search_steps: checked.steps,
            undecided: checked.undecided,
            violations: self.violations,
        }
    }
}

fn tell(operation: &Operation) {
    let Operation { life, call, reply, begin, end } = operation;
    let end = if *end == u64::MAX { "never".to_owned() } else { end.to_string() };
    eprintln!("{begin}..{end} client {}.{}: {call:?} -> {reply:?}", life.client, life.number);
}
