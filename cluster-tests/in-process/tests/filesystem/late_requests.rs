//! Random calls time out or lose their caller during outages, and none overtakes a later call on the same file or lock.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::filesystem::gate::{Access, Need};
use cairn_client::lifecycle::request::{Admission, KILLABLE_AFTER, Request, Wait};
use cairn_client::lifecycle::serving::Serving;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::locks::LockRequest;
use cairn_proto::protocol::metadata::{AttributeChanges, TimeChange};
use futures::FutureExt;
use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::handover_support::{REQUEST, SECOND, lock, open, stored};
use crate::memory_cluster::{MemoryCluster, caller, impatient, mount, mount_as, read_write};

const OWNER: u64 = 7;
const NEVER: Duration = Duration::from_secs(1 << 20);

/// Sends a request as the adapter does, and returns its response. The caller is killed after `lifetime`.
pub(super) async fn request<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
    serving: &Arc<Serving>,
    (inode, need, wait): (InodeId, Need, Wait),
    lifetime: Option<Duration>,
    work: impl FnOnce(Admission) -> F + Send + 'static,
) -> Result<T, ClientError> {
    let request = Request::arrive(serving, inode, Access { user: Some(0), need }, wait);
    let ((respond, response), killed) = (oneshot::channel(), sleep(lifetime.unwrap_or(NEVER)));
    let work = |admission| work(admission).boxed();
    tokio::spawn(request.run(serving.clone(), ("test", Some(0)), work, killed, |it| drop(respond.send(it)), drop));
    response.await.expect("a response")
}

/// What a program changes, one call after the other.
#[derive(Clone, Copy, Debug)]
enum Subject {
    Lock,
    Time,
    Data,
    Size,
}

struct Program {
    serving: Arc<Serving>,
    subject: Subject,
    inode: InodeId,
    handle: u64,
}

impl Program {
    /// Sets the subject to a value. An odd value locks, and an even one unlocks.
    async fn set(&self, value: u8, lifetime: Option<Duration>) -> Result<(), ClientError> {
        let Self { subject, inode, handle, .. } = *self;
        let (need, wait) = match subject {
            Subject::Lock if value % 2 == 1 => (Need::Lock { handle, owner: OWNER }, Wait::Cancelable),
            Subject::Lock => (Need::Unlock { owner: OWNER }, Wait::Release),
            Subject::Time => (Need::Change(inode), Wait::UntilDeadline),
            Subject::Data => (Need::Write, Wait::UntilDeadline),
            Subject::Size => (Need::Data(inode, Some(handle)), Wait::UntilDeadline),
        };
        let work = async move |admission: Admission| {
            let (core, lock) = (admission.core().await?, lock(inode, OWNER, 0));
            let changes = match subject {
                Subject::Lock if value % 2 == 1 => return core.lock(REQUEST, handle, lock).await,
                Subject::Lock => return core.locks.unlock(REQUEST, inode, lock.owner, lock.range).await,
                Subject::Data => {
                    let (file, data) = (core.handles.handle(handle)?, Bytes::from(vec![value]));
                    return core.writer.write(caller(), &file, 0, data).await.map(drop);
                }
                Subject::Time => {
                    let mtime = Some(TimeChange::At(Timestamp { seconds: value.into(), nanos: 0 }));
                    AttributeChanges { mtime, ..AttributeChanges::default() }
                }
                Subject::Size => AttributeChanges { size: Some(value.into()), ..AttributeChanges::default() },
            };
            core.updates.set_attributes(caller(), inode, changes).await.map(drop)
        };
        request(&self.serving, (inode, need, wait), lifetime, work).await
    }

    /// Calls until one call after `until` has succeeded. Returns its value, and the number of calls that failed.
    async fn run(&self, mut dice: StdRng, until: Instant) -> (u8, usize) {
        let (mut value, mut failed) = (0, 0);
        loop {
            sleep(Duration::from_millis(dice.random_range(0..if value == 1 { 14_000 } else { 1500 }))).await;
            value += 1;
            let lifetime = dice.random_bool(0.2).then(|| Duration::from_millis(dice.random_range(0..3000)));
            match self.set(value, lifetime).await {
                Ok(()) if Instant::now() >= until => return (value, failed),
                Ok(()) => {}
                Err(ClientError::TimedOut { .. }) => failed += 1,
                Err(error) => panic!("{:?}: {error}", self.subject),
            }
        }
    }

    async fn is(&self, value: u8, cluster: &MemoryCluster, other: &Filesystem) -> bool {
        let seen = other.reader.attributes(REQUEST, self.inode).await.expect("stat");
        match self.subject {
            Subject::Lock => {
                let theirs = other.handles.open(caller(), self.inode, read_write()).await.expect("open");
                other.lock(REQUEST, theirs, lock(self.inode, 8, 0)).await.is_err() == (value % 2 == 1)
            }
            Subject::Time => seen.mtime.seconds == i64::from(value),
            Subject::Data => cluster.contents(self.inode) == [value],
            Subject::Size => seen.size == u64::from(value),
        }
    }
}

/// Returns the number of calls that ended early.
async fn run(seed: Seed) -> usize {
    let (cluster, mut dice) = (MemoryCluster::start().await, seed.rng(0));
    let settings = MountSettings { call_timeout: dice.random_range(1..6) * SECOND, ..impatient(true) };
    let (client, other) = (mount_as(&cluster, settings).await, mount(&cluster).await.filesystem);
    let (serving, mut programs) = (Arc::new(Serving::new(client.filesystem.clone())), Vec::new());
    for (number, subject) in
        [Subject::Lock, Subject::Time, Subject::Data, Subject::Size].repeat(6).into_iter().enumerate()
    {
        let (inode, handle) = stored(&client.filesystem, &number.to_string(), b"0").await;
        if dice.random_bool(0.5) {
            // Without the exclusive lease, the calls go to the cluster.
            other.reader.attributes(REQUEST, inode).await.expect("stat");
        }
        programs.push(Program { serving: serving.clone(), subject, inode, handle });
    }
    cluster.jitter_ms.store(dice.random_range(0..30), Ordering::SeqCst);
    // No other client needs a lease or a lock during the outage, so nothing expires.
    let (begin, length) = (2 * SECOND, Duration::from_millis(dice.random_range(3000..25_000)));
    let until = Instant::now() + begin + length;
    let outage = async {
        sleep(begin).await;
        cluster.cut_off(client.session, true);
        sleep(length).await;
        cluster.cut_off(client.session, false);
    };
    let runs = programs.iter().zip(1..).map(|(program, number)| program.run(seed.rng(number), until));
    let (results, ()) = tokio::join!(join_all(runs), outage);
    sleep(60 * SECOND).await;
    for (program, (value, _)) in programs.iter().zip(&results) {
        assert!(program.is(*value, &cluster, &other).await, "seed {}: {:?} is not {value}", seed.0, program.subject);
    }
    results.iter().map(|(_, failed)| failed).sum()
}

#[test]
fn no_late_call_overtakes_a_later_one() {
    let (first, seeds) = (Seed::new("late requests").0, size(12, 100, 2000));
    let run = |number| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.expect("a runtime").block_on(run(Seed(first.wrapping_add(number))))
    };
    assert!((0..seeds as u64).map(run).sum::<usize>() > 10 * seeds, "too few calls have ended early");
}

#[tokio::test(start_paused = true)]
async fn while_the_cluster_responds_a_fatal_signal_ends_only_a_slow_request_that_changes_nothing() {
    let cluster = MemoryCluster::start().await;
    let serving = Arc::new(Serving::new(mount(&cluster).await.filesystem));
    for (need, wait, share, ends) in [
        (Need::Nothing, Wait::UntilDeadline, 0.9, false),
        (Need::Nothing, Wait::UntilDeadline, 1.1, true),
        (Need::Write, Wait::UntilDeadline, 3.0, false),
        (Need::Nothing, Wait::Release, 3.0, false),
    ] {
        let work = async move |_| {
            sleep(KILLABLE_AFTER.mul_f64(share)).await;
            Ok(())
        };
        let result = request(&serving, (InodeId::ROOT, need.clone(), wait), Some(Duration::ZERO), work).await;
        assert_eq!(result.is_err(), ends, "{need:?}, {wait:?} for {share} of the time");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_passes_on_only_after_a_late_write_to_any_file() {
    let cluster = MemoryCluster::start().await;
    // No write is buffered.
    cluster.granted.store(0, Ordering::SeqCst);
    let core = mount_as(&cluster, impatient(false)).await.filesystem;
    let ((locked, holder), (inode, handle)) = (stored(&core, "lock", b"").await, stored(&core, "data", b"0").await);
    let held = lock(locked, OWNER, 0);
    core.lock(REQUEST, holder, held).await.expect("lock");
    let commits = cluster.commits.lock().await;
    let program = Program { serving: Arc::new(Serving::new(core.clone())), subject: Subject::Data, inode, handle };
    assert!(matches!(program.set(1, None).await, Err(ClientError::TimedOut { .. })));
    let unlock = async {
        core.locks.unlock(REQUEST, locked, held.owner, held.range).await.expect("unlock");
        cluster.contents(inode)
    };
    let (contents, ()) = tokio::join!(unlock, async {
        sleep(SECOND).await;
        drop(commits);
    });
    assert_eq!(contents, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_downgrade_that_fails_and_cannot_be_undone_stops_its_user() {
    let cluster = MemoryCluster::start().await;
    let (client, other) = (mount_as(&cluster, impatient(false)).await, mount(&cluster).await.filesystem);
    let (core, (inode, handle)) = (&client.filesystem, stored(&client.filesystem, "file", b"0").await);
    let (held, theirs) = (lock(inode, OWNER, 0), open(&other, inode).await);
    let read_lock = |owner| LockRequest { write: false, ..lock(inode, owner, 0) };
    core.lock(REQUEST, handle, held).await.expect("lock");
    assert!(other.lock(REQUEST, theirs, read_lock(0)).await.is_err());

    cluster.cut_off(client.session, true);
    let downgraded = core.lock(REQUEST, handle, read_lock(OWNER)).await;
    assert!(matches!(downgraded, Err(ClientError::TimedOut { .. })), "{downgraded:?}");
    // One of these requests arrives between the late downgrade and the attempt to undo it.
    cluster.latency_ms.store(100, Ordering::SeqCst);
    cluster.cut_off(client.session, false);
    let reader = async |number: u32| {
        sleep(number * SECOND / 50).await;
        other.lock(REQUEST, theirs, read_lock(number.into())).await.is_ok()
    };
    assert!(join_all((0..500).map(reader)).await.contains(&true), "no reader got in");

    let program = Program { serving: Arc::new(Serving::new(core.clone())), subject: Subject::Size, inode, handle };
    assert!(program.set(5, None).await.is_err(), "the file was changed beside a reader");
    core.locks.unlock(REQUEST, inode, held.owner, held.range).await.expect("unlock");
    program.set(5, None).await.expect("the unlock ends the stop");
}
