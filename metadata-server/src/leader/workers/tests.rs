//! Tests the runner with scripted workers and paused time. All times are in milliseconds.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_proto::clock::{Clock, Timestamp};
use cairn_proto::protocol::workers::{WorkerError, WorkerRun, WorkerState, WorkerStatus};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::status::WorkerStatuses;
use super::{Failure, Next, Runner, Worker};

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

struct Fixture {
    origin: Instant,
    statuses: WorkerStatuses,
    /// The worker and the start time of each run.
    starts: Mutex<Vec<(&'static str, u128)>>,
    event: Notify,
}

impl Clock for Fixture {
    fn wall(&self) -> Timestamp {
        Timestamp::default()
    }

    fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }
}

impl Fixture {
    fn new() -> Self {
        let statuses = WorkerStatuses::default();
        Self { origin: Instant::now(), statuses, starts: Mutex::default(), event: Notify::new() }
    }

    fn runner(&self) -> Runner<'_, Self> {
        Runner::new(self, self, &self.statuses)
    }

    fn note_start(&self, name: &'static str) {
        self.starts.lock().push((name, self.monotonic().as_millis()));
    }

    fn starts_of(&self, name: &str) -> Vec<u128> {
        self.starts.lock().iter().filter(|(worker, _)| *worker == name).map(|(_, at)| *at).collect()
    }

    /// Waits until this time, and returns the status of the first worker.
    async fn status_at(&self, time: u64) -> WorkerStatus {
        sleep_until(self.origin + ms(time)).await;
        self.statuses.list(self.monotonic()).remove(0)
    }
}

/// Runs the workers until `test` returns.
async fn during<R>(runner: Runner<'_, Fixture>, test: impl Future<Output = R>) -> R {
    tokio::select! {
        never = runner.run() => never,
        result = test => result,
    }
}

/// Has the duration and the result of each run. It pauses for a day after the last one.
struct Scripted(VecDeque<(u64, Result<Next, Failure>)>);

impl Worker<Fixture> for Scripted {
    const NAME: &'static str = "scripted";
    const TASK: &'static str = "follow a script";
    const INTERVAL: Duration = ms(100);

    async fn run(&mut self, fixture: &Fixture) -> Result<Next, Failure> {
        fixture.note_start(Self::NAME);
        let (duration, result) = self.0.pop_front().unwrap_or((0, Ok(Next::After(Duration::from_hours(24)))));
        sleep(ms(duration)).await;
        result
    }
}

/// Runs after its interval or after an event, whichever comes first.
struct Reactive;

impl Worker<Fixture> for Reactive {
    const NAME: &'static str = "reactive";
    const TASK: &'static str = "react to events";
    const INTERVAL: Duration = ms(100);
    const WAITS_FIRST: bool = true;

    async fn run(&mut self, fixture: &Fixture) -> Result<Next, Failure> {
        fixture.note_start(Self::NAME);
        Ok(Next::Idle)
    }

    async fn wait(&mut self, fixture: &Fixture, delay: Duration) {
        let _ = tokio::time::timeout(delay, fixture.event.notified()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_result_of_a_run_determines_the_delay_before_the_next() {
    let throttled = Next::Throttled { factor: 4, min: ms(10) };
    let cases = [
        (5, Ok(Next::Idle), 100),
        (5, Ok(Next::After(ms(7))), 7),
        (5, Ok(Next::After(ms(300))), 300),
        (2, Ok(throttled), 10),
        (3, Ok(throttled), 12),
        (24, Ok(throttled), 96),
        (26, Ok(throttled), 100),
        (5, Err(Failure::new("an error")), 100),
        (5, Err(Failure::expected("an error")), 100),
    ];
    for (duration, result, delay) in cases {
        let fixture = Fixture::new();
        during(fixture.runner().with(Scripted([(duration, result)].into())), sleep(ms(1000))).await;
        assert_eq!(fixture.starts_of("scripted"), [0, u128::from(duration + delay)]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_status_shows_runs_and_errors() {
    let fixture = Fixture::new();
    let script = [(10, Err(Failure::expected("first"))), (20, Err(Failure::new("second"))), (30, Ok(Next::Idle))];
    let summary = |status: WorkerStatus| (status.state, status.runs, status.errors);
    during(fixture.runner().with(Scripted(script.into())), async {
        let first = fixture.status_at(5).await;
        assert_eq!((first.state, first.runs, first.last_run, first.last_error), (WorkerState::Running, 0, None, None));
        assert_eq!(summary(fixture.status_at(50).await), (WorkerState::Retrying, 1, 1));
        assert_eq!(summary(fixture.status_at(120).await), (WorkerState::Running, 1, 1));
        // The second run ended at 130, and the third at 260.
        let recovered = WorkerStatus {
            name: "scripted".to_owned(),
            task: "follow a script".to_owned(),
            state: WorkerState::Waiting,
            runs: 3,
            last_run: Some(WorkerRun { ago_ms: 40, duration_us: 30_000 }),
            errors: 2,
            last_error: Some(WorkerError { ago_ms: 170, message: "second".to_owned() }),
        };
        assert_eq!(fixture.status_at(300).await, recovered);
        assert_eq!(summary(fixture.status_at(1000).await), (WorkerState::Waiting, 4, 2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_worker_is_reported_only_while_all_its_runs_have_failed_for_some_time() {
    let (new, expected) = (|| Err(Failure::new("an error")), || Err(Failure::expected("an error")));
    // Each case ends with a long run, during which the status is read. The runs are 100 ms apart.
    let cases = [
        (vec![(0, new())], false),
        (vec![(0, new()), (59_899, new())], false),
        (vec![(0, new()), (59_900, new())], true),
        (vec![(0, new()), (59_900, new()), (0, Ok(Next::Idle))], false),
        (vec![(0, new()), (0, Ok(Next::Idle)), (59_900, new())], false),
        (vec![(0, expected()), (599_899, expected())], false),
        (vec![(0, expected()), (599_900, expected())], true),
    ];
    for (number, (mut script, is_reported)) in cases.into_iter().enumerate() {
        script.push((2_000_000, Ok(Next::Idle)));
        let fixture = Fixture::new();
        during(fixture.runner().with(Scripted(script.into())), sleep(ms(1_000_000))).await;
        let failing = fixture.statuses.failing(fixture.monotonic());
        let found = Vec::from_iter(failing.iter().map(|worker| (&*worker.name, worker.failing_s, &*worker.error)));
        assert_eq!(found, Vec::from_iter(is_reported.then_some(("scripted", 1000, "an error"))), "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_wakes_a_worker_early() {
    let fixture = Fixture::new();
    during(fixture.runner().with(Reactive), async {
        let before = fixture.status_at(50).await;
        assert_eq!((before.state, before.runs), (WorkerState::Waiting, 0));
        sleep(ms(80)).await;
        fixture.event.notify_one();
        sleep(ms(150)).await;
    })
    .await;
    assert_eq!(fixture.starts_of("reactive"), [100, 130, 230]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_worker_does_not_affect_the_others_and_all_stop_with_the_runner() {
    let fixture = Fixture::new();
    let slow = Scripted([(250, Ok(Next::After(Duration::from_hours(24))))].into());
    during(fixture.runner().with(slow).with(Reactive), sleep(ms(450))).await;
    sleep(ms(1000)).await;
    assert_eq!(fixture.starts_of("scripted"), [0]);
    assert_eq!(fixture.starts_of("reactive"), [100, 200, 300, 400]);
}
