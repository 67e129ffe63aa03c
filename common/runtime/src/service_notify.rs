//! Sends notifications to the service manager (systemd, `Type=notify`). They report that the process is ready, that it
//! is stopping, or how a slow start is progressing. While the process is working normally, this module also sends
//! watchdog notifications. The service manager restarts a process that sends no watchdog notification within the unit's
//! `WatchdogSec=`. Without a service manager, this module does nothing.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use sd_notify::NotifyState;
use tokio::task::JoinHandle;

use cairn_proto::printable::Printable;

/// The number of probe rounds per watchdog timeout.
const ROUNDS: u32 = 4;

/// Reports that the process is ready to serve requests.
pub fn ready() {
    notify(&[NotifyState::Ready]);
}

/// Reports that the process is shutting down on request.
pub fn stopping() {
    notify(&[NotifyState::Stopping]);
}

/// Extends the unit's start timeout during a slow start. `status` describes the progress. The process must call this
/// function again, or [`ready`], before `within` has passed.
pub fn starting(status: &str, within: Duration) {
    let micros = u32::try_from(within.as_micros()).unwrap_or(u32::MAX);
    notify(&[NotifyState::Status(&Printable(status).to_string()), NotifyState::ExtendTimeoutUsec(micros)]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify the service manager");
    }
}

/// Counts the threads that are currently waiting for their disk. A slow disk is not treated as a hang, because a
/// restarted process would have to wait for the same disk.
#[derive(Clone, Debug, Default)]
pub struct DiskWait(Arc<AtomicUsize>);

impl DiskWait {
    /// Counts the calling thread as waiting for a write, sync or read, until the result is dropped.
    pub fn begin(&self) -> DropGuard<(), impl FnOnce(())> {
        self.0.fetch_add(1, Ordering::Relaxed);
        DropGuard::new((), move |()| {
            self.0.fetch_sub(1, Ordering::Relaxed);
        })
    }

    /// Returns whether any thread is waiting.
    pub fn goes_on(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }
}

/// A liveness check of one component of the process.
#[derive(Clone)]
pub struct Probe {
    name: &'static str,
    ask: Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
    disks: Vec<DiskWait>,
}

impl Probe {
    /// Creates a probe. The future that `ask` returns must complete when the component has responded. Any response
    /// shows that the component is not hanging.
    pub fn new<F>(name: &'static str, ask: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self { name, ask: Arc::new(move || Box::pin(ask())), disks: Vec::new() }
    }

    /// Makes the probe tolerate a missing response while `disk` shows that a thread is waiting for disk I/O. May be
    /// called several times to add more disks.
    #[must_use]
    pub fn unless_waiting(mut self, disk: DiskWait) -> Self {
        self.disks.push(disk);
        self
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) async fn answers(&self, timeout: Duration) -> bool {
        let answered = tokio::time::timeout(timeout, (self.ask)()).await.is_ok();
        if !answered && !self.disks.iter().any(DiskWait::goes_on) {
            tracing::error!(
                part = self.name,
                ?timeout,
                "a part of this process does not respond: it hangs, or the \
                 machine is overloaded"
            );
            return false;
        }
        true
    }
}

/// Starts a task that sends watchdog notifications for as long as every probe responds. Call this function inside the
/// runtime that serves requests, so that the notifications stop if that runtime stalls. Returns `None` if no watchdog
/// is enabled. Otherwise returns the task, which the caller can replace when the probes change.
pub fn watch(probes: Vec<Probe>) -> Option<JoinHandle<()>> {
    let limit = sd_notify::watchdog_enabled()?;
    tracing::info!(?limit, "the service manager's watchdog is enabled");
    Some(crate::task::spawn(watch_with(limit / ROUNDS, probes, || notify(&[NotifyState::Watchdog]))))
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

    const INTERVAL: Duration = Duration::from_millis(5);

    fn hangs() -> Probe {
        Probe::new("hangs", std::future::pending)
    }

    /// Waits for a notification.
    async fn notified(probes: Vec<Probe>) {
        let said = Notify::new();
        tokio::select! {
            () = watch_with(INTERVAL, probes, || said.notify_one()) => {}
            () = said.notified() => {}
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_program_whose_work_goes_on_says_so() {
        notified(vec![Probe::new("works", || async {})]).await;
        let disk = DiskWait::default();
        let waiting = disk.begin();
        // A slow disk does not count as a hang.
        notified(vec![hangs().unless_waiting(disk.clone())]).await;
        drop(waiting);
        let probes = vec![Probe::new("works", || async {}), hangs().unless_waiting(disk)];
        let watch = watch_with(INTERVAL, probes, || panic!("a part hangs"));
        assert!(tokio::time::timeout(INTERVAL * 20, watch).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_that_answers_again_is_believed_again() {
        let (stuck, rounds) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicUsize::new(0)));
        let (asked, asks) = (stuck.clone(), rounds.clone());
        let probe = Probe::new("part", move || {
            // The component hangs for the first three probes.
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
