//! Which checks of a grant wait for a permit, and when their wait ends, on a real leader in paused time.

use std::path::Path;
use std::time::Duration;

use cairn_net::transport::fake::FakeTransport;
use cairn_proto::ids::ClusterId;
use tokio::time::{sleep, timeout};

use super::*;
use crate::leader::background::follow_leadership;
use crate::leader::leadership::CurrentLeader;
use crate::leader::options::{ServiceOptions, ServiceTimings};
use crate::namespace::command::{Action, Outcome};
use crate::namespace::test_kit::builders::{self, ROOT, stamp, unlink, with_fences};
use crate::raft::{GroupOptions, GroupTimings};
use crate::service::in_memory::{Disks, PausedClock, member};

const WAIT: Duration = Duration::from_millis(100);

async fn start_leader(data: &Path) -> (Arc<Context>, Arc<CurrentLeader>) {
    let (cluster, own, clock) =
        (ClusterId::random(), member(1, ([127, 0, 0, 1], 1).into()), Arc::new(PausedClock::default()));
    let group = GroupOptions {
        data: data.to_owned(),
        cluster,
        member: own.clone(),
        initial_members: vec![own],
        servers: Vec::new(),
        transport: FakeTransport::unreachable(),
        clock: clock.clone(),
        logic: Arc::new(crate::namespace::apply),
        timings: GroupTimings::default(),
    };
    let options = ServiceOptions {
        cluster,
        partitions: 64,
        replicas: 1,
        trash_keep_s: Some(0),
        timings: ServiceTimings::default(),
    };
    let server = Disks::with_state(Arc::default()).start(group, options.clone()).await.unwrap();
    // The service does not show its leader, so the test runs its own.
    server.service.shutdown().await;
    let current = Arc::new(CurrentLeader::new(server.group.clone()));
    let context = Arc::new(Context::new(server.group, FakeTransport::unreachable(), clock, options));
    cairn_runtime::task::spawn(follow_leadership(context.clone(), current.clone()));
    while current.get().is_err() {
        sleep(WAIT).await;
    }
    (context, current)
}

#[tokio::test(start_paused = true)]
async fn only_a_new_large_batch_under_a_limited_grant_waits_for_a_permit() {
    let data = tempfile::tempdir().unwrap();
    let (context, current) = timeout(600 * WAIT, start_leader(data.path())).await.expect("a leader");
    let leader = current.get().unwrap();
    let opened = context.propose(Action::OpenSession { client: "client".into(), slots: 1 }).await;
    let Ok(Outcome::Session { session, .. }) = opened else { panic!("{opened:?}") };
    let removals = |count: usize| builders::batch(Default::default(), vec![unlink(ROOT, "a"); count]);
    let applied = context.propose(with_fences(stamp(session, 0, 1), removals(65), &[], None)).await;
    assert!(matches!(applied, Ok(Outcome::Mutated { .. })), "{applied:?}");

    // Returns `None` if the check keeps waiting.
    let checked = async |grant: Grant, count: usize, sequence: u64| {
        let (stamp, mutation) = (stamp(session, 0, sequence), removals(count));
        let mut message =
            MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for: Vec::new() };
        let mut admission = Admission { grant, session, denied: Vec::new() };
        timeout(2 * WAIT, decide_apart(&context, &leader, &mut admission, &mut message, false)).await.ok()
    };
    let (read_only, permits) = (Grant { read_only: true, ..Grant::ALL }, &leader.large_batches.checks);
    let limited = Grant { users: (0, 1000), ..Grant::ALL };
    let only = permits.try_acquire().unwrap();
    assert_eq!(checked(limited, 65, 2).await, None);
    for (grant, count, sequence) in [(limited, 64, 2), (limited, 65, 1), (Grant::ALL, 65, 2)] {
        assert_eq!(
            checked(grant, count, sequence).await,
            Some(Ok(Vec::new())),
            "{count} operations, number {sequence}"
        );
    }
    let (refused, ()) = tokio::join!(checked(read_only, 65, 2), async {
        sleep(WAIT).await;
        drop(only);
    });
    assert!(matches!(refused, Some(Err(ServiceError::Forbidden { .. }))), "{refused:?}");
    assert_eq!(checked(limited, 65, 2).await, Some(Ok(Vec::new())));

    let _only = permits.try_acquire().expect("each check returns its permit");
    let (redirected, ()) = tokio::join!(checked(limited, 65, 2), async {
        sleep(WAIT).await;
        current.set(None);
    });
    assert_eq!(redirected, Some(Err(ServiceError::NotLeader { leader: None })));
}

/// The thread that would clear that state may be waiting for a hanging disk.
#[tokio::test(start_paused = true)]
async fn the_state_of_an_earlier_term_serves_no_request_and_ends_its_waits() {
    let data = tempfile::tempdir().unwrap();
    let (context, current) = timeout(600 * WAIT, start_leader(data.path())).await.expect("a leader");
    let (leader, term) = (current.get().unwrap(), context.group.status().term);
    let blocked = CurrentLeader::new(context.group.clone());
    blocked.set(Some((term - 1, leader.clone())));
    assert!(!leader.has_ended());
    assert_eq!(blocked.get().err(), Some(ServiceError::NotLeader { leader: None }));
    assert!(leader.has_ended());
}
