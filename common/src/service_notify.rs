//! What a program reports to the service manager (systemd, `Type=notify`): that it is ready, how a long start
//! goes, that it stops, and, for as long as its real work goes on, that it works (`WatchdogSec=` of the
//! unit: a program that does not say so for that long is ended and started again). Without a service
//! manager nothing of this does anything.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join_all};
use sd_notify::NotifyState;
use tokio::task::JoinHandle;

use crate::printable::Printable;

/// Units allow ten starts in a minute; this and `RestartSec=1` make fewer.
const SHORTEST_LIFE: Duration = Duration::from_secs(6);
/// Probes in the time after which a silent program is ended.
const ROUNDS: u32 = 4;

/// The program serves.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// The program has been asked to end, and does.
pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// The start takes longer than the unit allows, and goes on: `status` says how far it is, and the next
/// call (or [`ready`]) comes within `within`.
pub fn starting(status: &str, within: Duration) {
    let micros = u32::try_from(within.as_micros()).unwrap_or(u32::MAX);
    notify(&[NotifyState::Status(&Printable(status).to_string()), NotifyState::ExtendTimeoutUsec(micros)]);
}

/// A program that has failed, and may do better when it is tried again (a full disk, a port in use), ends no
/// earlier than this returns: a unit that limits the number of starts would leave it down for good.
pub fn before_another_try(begun: Instant) {
    if std::env::var_os("NOTIFY_SOCKET").is_some() {
        std::thread::sleep(SHORTEST_LIFE.saturating_sub(begun.elapsed()));
    }
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

/// Threads that wait for their disk at the moment: a slow disk is no hang, and a new process would wait
/// for it, too.
#[derive(Clone, Debug, Default)]
pub struct DiskWait(Arc<AtomicUsize>);

/// The wait goes on until this is dropped.
#[derive(Debug)]
pub struct Waiting<'a>(&'a DiskWait);

impl DiskWait {
    /// The calling thread is about to write, sync or read.
    pub fn begin(&self) -> Waiting<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Waiting(self)
    }

    fn goes_on(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A part of the program's real work that can be asked whether it goes on.
#[derive(Clone)]
pub struct Probe {
    name: &'static str,
    ask: Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
    disks: Vec<DiskWait>,
}

impl Probe {
    /// What `ask` returns ends when that part has answered: whatever it answers, it does not hang.
    pub fn new<F>(name: &'static str, ask: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self { name, ask: Arc::new(move || Box::pin(ask())), disks: Vec::new() }
    }

    /// Its silence does not count while one of these threads waits for its disk. May be called again for others.
    #[must_use]
    pub fn unless_waiting(mut self, disk: DiskWait) -> Self {
        self.disks.push(disk);
        self
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) async fn answers(&self, patience: Duration) -> bool {
        let answered = tokio::time::timeout(patience, (self.ask)()).await.is_ok();
        if !answered && !self.disks.iter().any(DiskWait::goes_on) {
            tracing::error!(part = self.name, ?patience, "does not answer: it hangs, or the machine is overloaded");
            return false;
        }
        true
    }
}

/// Notifies the service manager again and again, as long as every probe answers.
/// Must be called inside the runtime that serves: if that does not run, nothing is said. Returns the task, for whoever
/// begins anew with other probes; None without a service manager that wants to know.
pub fn watch(probes: Vec<Probe>) -> Option<JoinHandle<()>> {
    let limit = sd_notify::watchdog_enabled()?;
    tracing::info!(?limit, "the service manager watches over this program");
    Some(tokio::spawn(watch_with(limit / ROUNDS, probes, || notify(&[NotifyState::Watchdog]))))
}

async fn watch_with(pause: Duration, probes: Vec<Probe>, alive: impl Fn()) {
    loop {
        let answers = join_all(probes.iter().map(|probe| probe.answers(pause))).await;
        if answers.into_iter().all(|answered| answered) {
            alive();
        }
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use tokio::sync::Notify;

    use super::*;

    const PAUSE: Duration = Duration::from_millis(5);

    fn hangs() -> Probe {
        Probe::new("hangs", std::future::pending)
    }

    /// Waits for a notification.
    async fn notified(probes: Vec<Probe>) {
        let said = Notify::new();
        tokio::select! {
            () = watch_with(PAUSE, probes, || said.notify_one()) => {}
            () = said.notified() => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_program_whose_work_goes_on_says_so() {
        notified(vec![Probe::new("works", || async {})]).await;
        let disk = DiskWait::default();
        let waiting = disk.begin();
        // A slow disk is no hang.
        notified(vec![hangs().unless_waiting(disk.clone())]).await;
        drop(waiting);
        let probes = vec![Probe::new("works", || async {}), hangs().unless_waiting(disk)];
        let watch = watch_with(PAUSE, probes, || panic!("a part hangs"));
        assert!(tokio::time::timeout(PAUSE * 20, watch).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_that_answers_again_is_believed_again() {
        let (stuck, rounds) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicUsize::new(0)));
        let (asked, asks) = (stuck.clone(), rounds.clone());
        let probe = Probe::new("part", move || {
            // It is stuck for three probes.
            if asks.fetch_add(1, Ordering::Relaxed) == 3 {
                asked.store(false, Ordering::Relaxed);
            }
            let stuck = asked.load(Ordering::Relaxed);
            async move {
                if stuck {
                    std::future::pending::<()>().await;
                }
            }
        });
        notified(vec![probe]).await;
        assert!(rounds.load(Ordering::Relaxed) > 3);
    }
}
