//! The order in which the leader applies proposals. The clock is paused, and the state machine only records the order.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::namespace::test_kit::builders::{ROOT, batch, stamp, unlink, with_fences};
use cairn_meta::raft::memory_log::{LogDisk, MemoryLog};
use cairn_meta::raft::state_store::StateStore;
use cairn_meta::raft::{GroupOptions, GroupTimings, MetadataGroup};
use cairn_meta::service::in_memory::{Disks, PausedClock, member};
use cairn_meta::storage::{StorageError, Transaction};
use cairn_net::transport::fake::FakeTransport;
use cairn_proto::ids::{ClusterId, RequestId, SessionEpoch, SessionId, SnapshotId};
use cairn_proto::limits::MAX_OPERATIONS_PER_BATCH;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::raft_support::{open, within};

const FAST_SYNC: Duration = Duration::from_millis(2);

/// A group of one server.
struct Recorder {
    group: Arc<MetadataGroup>,
    applied: Arc<Mutex<Vec<usize>>>,
    _data: TempDir,
}

impl Recorder {
    async fn start(sync: Duration) -> Self {
        let (data, applied) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let (own, recorded) = (member(1, ([127, 0, 0, 1], 1).into()), applied.clone());
        let logic = move |_: &mut Transaction<'_>, command: &Command| {
            recorded.lock().push(command.request.0 as usize);
            Ok::<_, StorageError>(Outcome::Done)
        };
        let options = GroupOptions {
            data: data.path().to_owned(),
            cluster: ClusterId::random(),
            member: own.clone(),
            initial_members: vec![own],
            servers: Vec::new(),
            transport: FakeTransport::unreachable(),
            clock: Arc::new(PausedClock::default()),
            logic: Arc::new(logic),
            timings: GroupTimings::default(),
        };
        let store = Arc::new(StateStore::open(data.path(), Disks::with_state(Arc::default()).state).unwrap());
        let durable = store.clone();
        let log =
            MemoryLog::open(LogDisk::new(Arc::new(move || sync)), Arc::new(move || durable.engine().durable_index()));
        let group = MetadataGroup::start_on(options, store, log).await.unwrap();
        within("a leader", || group.leadership().borrow().is_some().then_some(())).await;
        group.propose(RequestId(0), Action::no_op()).await.unwrap();
        sleep(2 * sync).await;
        applied.lock().clear();
        Self { group, applied, _data: data }
    }

    /// Returns the number of commands that were applied between the proposal and its own command.
    async fn propose(&self, number: usize, action: Action) -> usize {
        let before = self.applied.lock().len();
        self.group.propose(RequestId(number as u64), action).await.unwrap();
        self.applied.lock()[before..].iter().position(|applied| *applied == number).unwrap()
    }
}

fn changes(session: usize, count: usize) -> Action {
    let mutation = batch(Default::default(), vec![unlink(ROOT, "a"); count]);
    with_fences(stamp(SessionId(session as u64), 0, 1), mutation, &[], None)
}

fn wake(session: usize) -> Action {
    Action::SetIdle { session: SessionId(session as u64), epoch: SessionEpoch(1), is_idle: false }
}

#[tokio::test(start_paused = true)]
async fn small_commands_overtake_the_full_batches_of_64_sessions_even_behind_a_no_op() {
    let recorder = Recorder::start(FAST_SYNC).await;
    let busy = join_all((0..64).map(|session| recorder.propose(session, changes(session, MAX_OPERATIONS_PER_BATCH))));
    let others = async {
        sleep(FAST_SYNC / 2).await;
        let actions = [Action::no_op(), changes(100, 1), wake(101), open("new")];
        join_all((64..).zip(actions).map(|(number, action)| recorder.propose(number, action))).await
    };
    let (_, waits) = tokio::join!(busy, others);
    assert!(waits[1..].iter().all(|commands| *commands <= 5), "{waits:?}");
    assert_eq!(recorder.applied.lock().last(), Some(&64));
}

#[tokio::test(start_paused = true)]
async fn a_slow_log_takes_the_commands_of_a_lone_session_in_two_syncs() {
    let sync = Duration::from_millis(100);
    let (recorder, begun) = (Recorder::start(sync).await, Instant::now());
    join_all((0..24).map(|number| recorder.propose(number, changes(1, 300)))).await;
    assert!(begun.elapsed() < 3 * sync, "{:?}", begun.elapsed());
}

/// A proposal as its caller saw it. `began` and `ended` are positions in the sequence of all such events.
#[derive(Debug)]
struct Call {
    session: Option<usize>,
    may_overtake: bool,
    began: usize,
    ended: usize,
}

#[tokio::test(start_paused = true)]
async fn only_waiting_commands_of_other_sessions_are_overtaken() {
    let (mut overtaken, mut dropped) = (0, 0);
    for seed in 0..10 * cairn_testing::scale() {
        let (recorder, mut random) = (&Recorder::start(FAST_SYNC).await, StdRng::seed_from_u64(seed as u64));
        let events = &Cell::new(0);
        let call = |number: usize| {
            let own = random.random_range(0..6_usize);
            let session = SessionId(own as u64);
            let (action, session, may_overtake) = match random.random_range(0..16) {
                0 => (Action::no_op(), None, false),
                1 => (Action::DeleteSnapshot { snapshot: SnapshotId(1) }, None, false),
                2 => (Action::RevokeLeases { session, inodes: vec![ROOT] }, Some(own), false),
                3 => (Action::ExpireSession { session }, Some(own), false),
                4 => (Action::EndSession { session }, Some(own), false),
                5 => (Action::ResumeSession { session, epoch: SessionEpoch(1) }, Some(own), true),
                6 => (wake(own), Some(own), true),
                _ => (changes(own, 1 << (2 * own)), Some(own), true),
            };
            let [delay, limit] = [12_u64, 30].map(|most| Duration::from_millis(random.random_range(0..most)));
            async move {
                sleep(delay).await;
                let began = events.replace(events.get() + 1);
                // A forced yield between the event and the proposal would change the order of arrival.
                let _ = timeout(limit, tokio::task::coop::unconstrained(recorder.propose(number, action))).await;
                Call { session, may_overtake, began, ended: events.replace(events.get() + 1) }
            }
        };
        let calls = join_all((0..100).map(call)).await;
        sleep(Duration::from_secs(1)).await;
        let order = Vec::from_iter(recorder.applied.lock().iter().map(|number| &calls[*number]));
        dropped += calls.len() - order.len();
        for (position, first) in order.iter().enumerate() {
            for second in order[position..].iter().filter(|second| second.began < first.began) {
                let is_allowed = first.may_overtake && first.session != second.session && first.began < second.ended;
                assert!(is_allowed, "seed {seed}: {first:?} has overtaken {second:?}");
                overtaken += 1;
            }
        }
    }
    assert!(overtaken > 0 && dropped > 0, "{overtaken} commands were overtaken, and {dropped} were dropped");
}
