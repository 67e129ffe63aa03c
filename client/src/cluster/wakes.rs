//! The calls that wait because the leader has responded with `Busy`. The leader wakes each of them through the event
//! poll when the lease that it needs has been released.

use std::collections::BTreeMap;

use cairn_proto::ids::RequestId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The calls in progress, by their request ID, which several calls can share.
#[derive(Default)]
pub(super) struct Wakes(Mutex<BTreeMap<RequestId, Calls>>);

#[derive(Default)]
struct Calls {
    count: usize,
    woken: watch::Sender<()>,
}

/// The subscription of one call.
pub(super) struct Wake<'w> {
    wakes: &'w Wakes,
    request: RequestId,
    woken: watch::Receiver<()>,
}

impl Wakes {
    /// Subscribes a call. This must precede the request, because the wake can overtake the response.
    pub(super) fn subscribe(&self, request: RequestId) -> Wake<'_> {
        let mut all = self.0.lock();
        let calls = all.entry(request).or_default();
        calls.count += 1;
        Wake { wakes: self, request, woken: calls.woken.subscribe() }
    }

    /// Wakes the calls that have this request ID.
    pub(super) fn wake(&self, request: RequestId) {
        if let Some(calls) = self.0.lock().get(&request) {
            calls.woken.send_replace(());
        }
    }

    /// Wakes all calls, because the session has ended or the leader no longer knows them.
    pub(super) fn wake_all(&self) {
        self.0.lock().values().for_each(|calls| calls.woken.send_replace(()));
    }
}

impl Wake<'_> {
    /// Waits for a wake that has arrived since the previous wait, but no longer than `until`.
    pub(super) async fn wait(&mut self, until: Instant) {
        // The caller repeats its request in either case.
        let _ = tokio::time::timeout_at(until, self.woken.changed()).await;
    }
}

impl Drop for Wake<'_> {
    fn drop(&mut self) {
        let mut all = self.wakes.0.lock();
        let Some(calls) = all.get_mut(&self.request) else { return };
        calls.count -= 1;
        if calls.count == 0 {
            all.remove(&self.request);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wake_that_overtakes_the_response_ends_one_wait_of_its_own_call() {
        let (wakes, second) = (Wakes::default(), Duration::from_secs(1));
        let (mut woken, mut other) = (wakes.subscribe(RequestId(1)), wakes.subscribe(RequestId(2)));
        let start = Instant::now();
        wakes.wake(RequestId(1));
        woken.wait(start + second).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        other.wait(start + second).await;
        woken.wait(start + 2 * second).await;
        assert_eq!(start.elapsed(), 2 * second);
        drop((woken, other));
        assert!(wakes.0.lock().is_empty());
    }
}
