//! Liveness and readiness checks, which the HTTP endpoint reports at `/healthz` and `/readyz`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::http_server::REQUEST_TIMEOUT;
use crate::service_notify::Probe;

/// A check fails if it takes longer than this.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const _: () = assert!(CHECK_TIMEOUT.as_secs() < REQUEST_TIMEOUT.as_secs(), "the response must still be sent");
/// The result of the probes is reused for this long, so that requests cannot keep the probed threads busy.
const RESULT_LIFETIME: Duration = Duration::from_secs(1);

/// The result of a check, with the reason if it has failed.
type Verdict = Result<(), String>;
type Check = Arc<dyn Fn() -> BoxFuture<'static, Verdict> + Send + Sync>;

/// The health state of this process. Clones share the same state. Initially the process is alive but not ready.
#[derive(Clone, Default)]
pub struct Health(Arc<Checks>);

#[derive(Default)]
struct Checks {
    readiness: Mutex<Option<Check>>,
    probes: Mutex<Vec<Probe>>,
    /// The time and result of the last round of probes. The lock is held while the probes run.
    probed: tokio::sync::Mutex<Option<(Instant, Verdict)>>,
}

impl Health {
    /// Sets the readiness check. The error that the check returns is shown to the administrator as the reason.
    pub fn ready_if<F>(&self, check: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        *self.0.readiness.lock() = Some(Arc::new(move || Box::pin(check())));
    }

    /// Marks the process as not ready, for the given reason.
    pub fn not_ready(&self, reason: &'static str) {
        self.ready_if(move || async move { Err(reason.to_owned()) });
    }

    /// Sets the liveness probes. The process counts as alive only while all of them respond.
    pub fn alive_if(&self, probes: &[Probe]) {
        *self.0.probes.lock() = probes.to_vec();
    }

    /// Marks the process as stopping, and releases everything that the checks refer to.
    pub fn stopping(&self) {
        self.not_ready("the program is stopping");
        self.alive_if(&[]);
    }

    pub(super) async fn readiness(&self) -> Verdict {
        let check = self.0.readiness.lock().clone().ok_or("the program is starting")?;
        let late = |_| Err(format!("the check did not finish within {CHECK_TIMEOUT:?}"));
        tokio::time::timeout(CHECK_TIMEOUT, check()).await.unwrap_or_else(late)
    }

    pub(super) async fn liveness(&self) -> Verdict {
        let mut probed = self.0.probed.lock().await;
        if let Some((_, verdict)) = probed.as_ref().filter(|(at, _)| at.elapsed() < RESULT_LIFETIME) {
            return verdict.clone();
        }
        let probes = self.0.probes.lock().clone();
        let responded = join_all(probes.iter().map(|probe| probe.answers(CHECK_TIMEOUT))).await;
        let verdict = match probes.iter().zip(responded).find(|(_, has_responded)| !has_responded) {
            Some((probe, _)) => Err(format!("the part \"{}\" did not respond within {CHECK_TIMEOUT:?}", probe.name())),
            None => Ok(()),
        };
        *probed = Some((Instant::now(), verdict.clone()));
        verdict
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::sleep;

    use super::*;
    use crate::service_notify::DiskWait;

    const MOMENT: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn a_check_fails_only_after_the_timeout() {
        for (takes, passes) in [(CHECK_TIMEOUT - MOMENT, true), (CHECK_TIMEOUT + MOMENT, false)] {
            let health = Health::default();
            health.alive_if(&[Probe::new("fast", || async {}), Probe::new("slow", move || sleep(takes))]);
            health.ready_if(move || async move {
                sleep(takes).await;
                Ok(())
            });
            assert_eq!(health.readiness().await.is_ok(), passes);
            let reason = health.liveness().await.err();
            assert_eq!(reason.map(|reason| reason.contains("\"slow\"")), (!passes).then_some(true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_program_that_waits_for_its_disk_is_alive() {
        let (health, disk) = (Health::default(), DiskWait::default());
        health.alive_if(&[Probe::new("disk", std::future::pending).unless_waiting(disk.clone())]);
        let _waiting = disk.begin();
        assert_eq!(health.liveness().await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_requests_share_a_result() {
        let (health, runs) = (Health::default(), Arc::new(AtomicUsize::new(0)));
        let counted = runs.clone();
        health.alive_if(&[Probe::new("part", move || {
            counted.fetch_add(1, Ordering::Relaxed);
            async {}
        })]);
        for (pause, expected) in [(Duration::ZERO, 1), (RESULT_LIFETIME - MOMENT, 1), (2 * MOMENT, 2)] {
            sleep(pause).await;
            assert_eq!((health.liveness().await, runs.load(Ordering::Relaxed)), (Ok(()), expected));
        }
        health.stopping();
        assert_eq!(Arc::strong_count(&runs), 1);
    }
}
