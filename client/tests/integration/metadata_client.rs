//! The metadata client against servers that lose answers, change leaders and fall silent: each change
//! happens exactly once, and every call ends.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::cluster::{Changed, ClientError, ClientEvent, MetadataClient, MetadataClientSettings, NoCache};
use cairn_net::transport::fake::{self, FakeTransport, Outcome};
use cairn_net::transport::{Call, TransportError};
use cairn_proto::clock::{SystemClock, Timestamp};
use cairn_proto::ids::{
    CommitSequence, InodeId, LeaseGeneration, RequestId, SessionEpoch, SessionId, SlotId, TableEpoch,
};
use cairn_proto::protocol::metadata::{
    ChangeEffects, MetadataReply, MetadataRequest, Mutation, MutationResult, OpenMode, Query, QueryResult,
    SessionEvent, Statfs,
};
use cairn_proto::protocol::{FsError, ServiceError};
use cairn_proto::table_changes::TableUpdate;
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

fn mutated(result: Result<MutationResult, FsError>) -> MetadataReply {
    MetadataReply::Mutated { result, effects: ChangeEffects::default() }
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Three servers with one replicated state, and a network that loses answers.
struct Group {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Port of the leader; None: no quorum.
    leader: Option<u16>,
    /// One answer in so many is lost after the change was made; 0: none.
    lose_every: u32,
    calls: u32,
    ended: bool,
    /// Generation of shared leases that the leader grants.
    generation: LeaseGeneration,
    slots: HashMap<SlotId, (u64, Result<MutationResult, FsError>)>,
    /// Inodes of the opens that were applied, in order.
    applied: Vec<u64>,
    /// The opens of inodes from [`LEASED`] on, and all queries, are answered with `Busy`.
    is_busy: bool,
    /// An open that is answered with `Busy` is applied by an earlier attempt just afterwards.
    has_late_attempts: bool,
    /// The events for the next poll.
    events: Vec<SessionEvent>,
}

const LEASED: u64 = 1000;

impl State {
    fn answer(&mut self, message: MetadataRequest) -> Result<MetadataReply, ServiceError> {
        if self.ended && !matches!(message, MetadataRequest::OpenSession { .. }) {
            return Err(ServiceError::SessionEnded { session: SessionId(7) });
        }
        Ok(match message {
            MetadataRequest::OpenSession { .. } => MetadataReply::Session {
                session: SessionId(7),
                epoch: SessionEpoch(1),
                slots: 4,
                timeout_ms: 30_000,
                servers: vec![address(1), address(2), address(3)],
            },
            MetadataRequest::Mutate { stamp, mutation, .. } => {
                let last = self.slots.get(&stamp.slot).map_or(0, |(sequence, _)| *sequence);
                if stamp.sequence == last {
                    return Ok(mutated(self.slots[&stamp.slot].1.clone()));
                }
                if stamp.sequence != last + 1 {
                    return Err(ServiceError::BadSequence);
                }
                let Mutation::Open { inode, .. } = mutation else {
                    assert_eq!(mutation, Mutation::Batch { operations: Vec::new() });
                    let result = Ok(MutationResult::Batch { stored: Vec::new(), refused: Vec::new() });
                    self.slots.insert(stamp.slot, (stamp.sequence, result.clone()));
                    return Ok(mutated(result));
                };
                let is_busy = self.is_busy && inode.0 >= LEASED;
                if is_busy && !self.has_late_attempts {
                    return Ok(MetadataReply::Busy);
                }
                self.applied.push(inode.0);
                let result = if inode.0 % 10 == 0 { Err(FsError::NotFound) } else { Ok(MutationResult::Done) };
                self.slots.insert(stamp.slot, (stamp.sequence, result.clone()));
                if is_busy { MetadataReply::Busy } else { mutated(result) }
            }
            MetadataRequest::Query { .. } if self.is_busy => MetadataReply::Busy,
            MetadataRequest::Query { .. } => MetadataReply::Answered {
                answer: Ok(QueryResult::Statfs(Statfs::default())),
                sequence: CommitSequence(1),
                grant: None,
            },
            MetadataRequest::KeepAlive { .. } => MetadataReply::KeptAlive {
                time: Timestamp::default(),
                table: TableEpoch(0),
                servers: Vec::new(),
                leases: self.generation,
                shared_lease_ms: 1000,
                exclusive_lease_ms: 10_000,
                reserve: None,
            },
            MetadataRequest::Table { .. } => MetadataReply::Table(TableUpdate::Unchanged),
            MetadataRequest::PollEvents { .. } => MetadataReply::Events(std::mem::take(&mut self.events)),
            _ => MetadataReply::Done,
        })
    }
}

impl Group {
    fn of(state: State) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(state) })
    }

    async fn call(self: Arc<Self>, to: SocketAddr, call: Call) -> Outcome {
        tokio::task::yield_now().await;
        let message: MetadataRequest = fake::message(&call);
        if matches!(message, MetadataRequest::PollEvents { .. }) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let refused = |error| TransportError::Refused { address: to, error };
        let mut state = self.state.lock();
        if state.leader != Some(to.port()) {
            let leader = state.leader.map(address);
            return Err(refused(ServiceError::NotLeader { leader }));
        }
        state.calls += 1;
        let calls = state.calls;
        let reply = state.answer(message).map_err(refused)?;
        if state.lose_every > 0 && calls.is_multiple_of(state.lose_every) {
            // The next leader may be another one.
            state.leader = Some(calls as u16 % 3 + 1);
            return Err(fake::no_answer(to));
        }
        fake::outcome(to, Ok(reply))
    }
}

#[boxed]
async fn client_and_events(
    group: &Arc<Group>,
    call_timeout: Duration,
) -> (MetadataClient, mpsc::UnboundedReceiver<ClientEvent>) {
    let settings = MetadataClientSettings {
        attempt_timeout: Duration::from_millis(200),
        call_timeout,
        ..MetadataClientSettings::new(vec![address(1), address(2), address(3)], "test".into())
    };
    let (events, received) = mpsc::unbounded_channel();
    let group = group.clone();
    let transport = FakeTransport::new(move |to, call| group.clone().call(to, call));
    let client = MetadataClient::open(transport, settings, Arc::new(SystemClock), events).await.expect("a session");
    (client, received)
}

async fn client(group: &Arc<Group>, call_timeout: Duration) -> MetadataClient {
    let (client, mut received) = client_and_events(group, call_timeout).await;
    cairn_runtime::task::spawn(async move { while received.recv().await.is_some() {} });
    client
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < Duration::from_secs(5), "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn open(inode: u64) -> Mutation {
    Mutation::Open { inode: InodeId(inode), mode: OpenMode::Read, exclusive_lease: false }
}

/// Opens an inode, and fails the test unless the outcome is known in time.
async fn open_within(client: &MetadataClient, inode: u64, limit: Duration) -> Result<Changed, ClientError> {
    let outcome = client.submit(RequestId::random(), open(inode), Arc::new(NoCache));
    tokio::time::timeout(limit, outcome).await.expect("an outcome in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_answers_and_new_leaders_change_nothing_twice() {
    let group = Group::of(State { leader: Some(3), ..State::default() });
    let client = client(&group, Duration::from_secs(60)).await;
    group.state.lock().lose_every = 4;
    let tasks: Vec<_> = (1..=60)
        .map(|inode| {
            let client = client.clone();
            cairn_runtime::task::spawn(
                async move { (inode, open_within(&client, inode, Duration::from_secs(60)).await) },
            )
        })
        .collect();
    for task in tasks {
        let (inode, result) = task.await.unwrap();
        match result.map(|changed| changed.result) {
            Ok(Ok(MutationResult::Done)) => assert_ne!(inode % 10, 0),
            Ok(Err(FsError::NotFound)) => assert_eq!(inode % 10, 0),
            other => panic!("{inode}: {other:?}"),
        }
    }
    let mut applied = group.state.lock().applied.clone();
    applied.sort_unstable();
    assert_eq!(applied, (1..=60).collect::<Vec<_>>(), "each exactly once");
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_calls_end_in_time_and_the_change_is_settled_later() {
    let group = Group::of(State { leader: Some(1), ..State::default() });
    let client = client(&group, Duration::from_millis(400)).await;
    group.state.lock().leader = None;
    let begun = Instant::now();
    let read = client.query(RequestId::random(), Query::Statfs, false).await;
    assert!(matches!(read, Err(ClientError::TimedOut { .. })), "{read:?}");
    let change = client.submit(RequestId::random(), open(1), Arc::new(NoCache));
    let change = tokio::time::timeout(Duration::from_millis(400), change).await;
    assert!(change.is_err(), "{change:?}");
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    group.state.lock().leader = Some(2);
    until("the change is applied", || !group.state.lock().applied.is_empty()).await;
    for inode in 2..10 {
        open_within(&client, inode, Duration::from_millis(400)).await.expect("the slots go on");
    }
    assert_eq!(group.state.lock().applied.len(), 9, "each exactly once");
}

#[tokio::test(start_paused = true)]
async fn a_change_goes_on_when_its_caller_does_not_wait() {
    let group = Group::of(State { leader: Some(1), ..State::default() });
    let client = client(&group, Duration::from_secs(5)).await;
    for inode in 1..20 {
        drop(client.submit(RequestId::random(), open(inode), Arc::new(NoCache)));
    }
    until("the dropped changes are applied", || group.state.lock().applied.len() >= 19).await;
}

#[tokio::test(start_paused = true)]
async fn an_ended_session_is_dead() {
    let group = Group::of(State { leader: Some(1), ..State::default() });
    let client = client(&group, Duration::from_secs(5)).await;
    group.state.lock().ended = true;
    let ended = |result: &Result<_, ClientError>| matches!(result, Err(ClientError::SessionEnded { .. }));
    assert!(ended(&open_within(&client, 1, Duration::from_secs(5)).await.map(|_| ())));
    group.state.lock().ended = false;
    assert!(*client.session_ended().borrow());
    assert!(ended(&client.query(RequestId::random(), Query::Statfs, false).await.map(|_| ())), "for ever");
    assert!(group.state.lock().applied.is_empty());
}

#[tokio::test(start_paused = true)]
async fn leases_of_a_leader_count_after_the_check_in_and_end_with_the_next_leader() {
    let group = Group::of(State { leader: Some(1), ..State::default() });
    group.state.lock().generation = LeaseGeneration(5);
    let (client, mut events) = client_and_events(&group, Duration::from_secs(5)).await;
    let wait_until_valid =
        async |valid| until("the validity changes", || client.leases().read().shared_valid() == valid).await;
    assert_eq!(events.recv().await, Some(ClientEvent::NewGeneration(LeaseGeneration(5))));
    assert!(!client.leases().read().shared_valid());
    client.leases().adopt(LeaseGeneration(5));
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!client.leases().read().shared_valid(), "a keep-alive went by, but open files are not reclaimed");
    client.check_in(LeaseGeneration(5));
    wait_until_valid(true).await;
    {
        let mut state = group.state.lock();
        state.leader = Some(2);
        state.generation = LeaseGeneration(9);
    }
    assert_eq!(events.recv().await, Some(ClientEvent::NewGeneration(LeaseGeneration(9))));
    assert!(!client.leases().read().shared_valid(), "the old leader's grants are over before the core knows it");
    assert!(client.leases().read().exclusive_valid(), "exclusive leases are replicated");
    client.leases().adopt(LeaseGeneration(9));
    client.check_in(LeaseGeneration(9));
    wait_until_valid(true).await;
    group.state.lock().ended = true;
    wait_until_valid(false).await;
    assert!(!client.leases().read().exclusive_valid(), "nothing is left to a session that was ended");
}

#[tokio::test(start_paused = true)]
async fn changes_that_wait_for_another_client_hold_no_slot_and_happen_once() {
    let group = Group::of(State { leader: Some(1), is_busy: true, ..State::default() });
    let client = client(&group, Duration::from_secs(5)).await;
    let inodes = LEASED + 1..LEASED + 10;
    let waiting = Vec::from_iter(inodes.clone().map(|n| client.submit(RequestId(n), open(n), Arc::new(NoCache))));
    tokio::time::sleep(Duration::from_secs(1)).await;
    open_within(&client, 1, Duration::from_secs(5)).await.expect("nine calls wait, with four slots");
    group.state.lock().is_busy = false;
    for changed in futures::future::join_all(waiting).await {
        assert_eq!(changed.unwrap().result, Ok(MutationResult::Done));
    }
    let mut applied = group.state.lock().applied.clone();
    applied.sort_unstable();
    assert_eq!(applied, Vec::from_iter([1].into_iter().chain(inodes)));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_an_earlier_attempt_applies_after_busy_is_not_sent_with_a_new_number() {
    let group = Group::of(State { leader: Some(1), is_busy: true, has_late_attempts: true, ..State::default() });
    let client = client(&group, Duration::from_secs(5)).await;
    let changed = open_within(&client, LEASED + 1, Duration::from_secs(5)).await.unwrap();
    assert_eq!((changed.result, &group.state.lock().applied[..]), (Ok(MutationResult::Done), &[LEASED + 1][..]));
}

#[tokio::test(start_paused = true)]
async fn a_query_that_waits_for_another_client_is_woken_or_times_out() {
    let group = Group::of(State { leader: Some(1), is_busy: true, ..State::default() });
    let client = client(&group, Duration::from_secs(5)).await;
    let begun = Instant::now();
    let read = client.query(RequestId(1), Query::Statfs, false).await;
    assert!(matches!(read, Err(ClientError::TimedOut { .. })) && begun.elapsed().as_secs() == 5, "{read:?}");
    let begun = Instant::now();
    let (read, ()) = tokio::join!(client.query(RequestId(2), Query::Statfs, false), async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let mut state = group.state.lock();
        state.is_busy = false;
        state.events.push(SessionEvent::Wake(RequestId(2)));
    });
    assert!(read.is_ok() && begun.elapsed() < Duration::from_millis(100), "{read:?} after {:?}", begun.elapsed());
}
