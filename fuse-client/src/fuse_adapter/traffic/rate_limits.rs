//! Decides when a request of a mount with rate limits may start. The kernel holds locks for a waiting request, so the
//! wait ends early if the client needs one of them (`docs/rate-limits.md`).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_runtime::rate_options::Rates;
use cairn_runtime::telemetry::metric_names::MOUNT_LIMIT_WAIT_SECONDS;
use tokio::sync::watch;
use tokio::time::Instant;

use super::token_bucket::TokenBucket;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::mounting::abilities::MAX_BACKGROUND;

/// A signal ends a wait only after this time, so that the limits also apply to a process with frequent signals.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);
/// This many waiting requests may leave the kernel too few background slots for writebacks and releases.
const CROWD: usize = MAX_BACKGROUND as usize - 8;

/// The limits of a mount.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Read,
    Write,
    Operations,
}

/// Something that a waiting request can block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Resource {
    /// The invalidation or the writeback of a file's pages.
    Pages(InodeId),
    /// The release of a handle, which the kernel sends only after its read-ahead.
    Handle(u64),
    /// A pause of the mount, which every request blocks.
    Mount,
}

/// A request that exceeds a limit.
pub(crate) struct Waiter {
    /// The kernel's number for the request.
    pub(crate) unique: u64,
    pub(crate) task: CallerTask,
    pub(crate) blocks: Vec<Resource>,
}

#[derive(Debug, Default)]
struct State {
    /// Whether each waiting request has been interrupted, by the kernel's number.
    waiting: HashMap<u64, bool>,
    /// The number of exemptions for each resource that has any.
    needed: HashMap<Resource, usize>,
    is_dismissed: bool,
}

impl State {
    fn ends_wait_of(&self, waiter: &Waiter) -> bool {
        self.is_dismissed
            || waiter.blocks.iter().chain(&[Resource::Mount]).any(|resource| self.needed.contains_key(resource))
            || (!self.needed.is_empty() && self.waiting.len() >= CROWD)
    }
}

/// The limits of a mount that has at least one.
#[derive(Debug)]
pub(crate) struct RateLimits {
    buckets: [Option<TokenBucket>; 3],
    state: watch::Sender<State>,
}

/// Until this value is dropped, the requests that block a resource do not wait.
pub(crate) struct Exemption(Arc<RateLimits>, Resource);

impl RateLimits {
    /// Returns `None` if there is no limit.
    pub(crate) fn new(rates: Rates) -> Option<Arc<Self>> {
        let buckets = [rates.read_bytes, rates.write_bytes, rates.operations].map(TokenBucket::new);
        (rates != Rates::default()).then(|| Arc::new(Self { buckets, state: watch::Sender::default() }))
    }

    pub(crate) fn bucket(&self, limit: Limit) -> Option<&TokenBucket> {
        self.buckets[limit as usize].as_ref()
    }

    /// Waits until a request may start. Returns false if it must fail, because the mount has ended.
    pub(crate) async fn wait(self: Arc<Self>, limit: Limit, amount: u32, waiter: Waiter) -> bool {
        let Some(bucket) = self.bucket(limit) else { return true };
        let begun = Instant::now();
        self.change_silently(|state| state.waiting.insert(waiter.unique, false));
        tokio::select! {
            biased;
            () = bucket.take(amount) => {}
            () = self.until(|state| state.ends_wait_of(&waiter)) => bucket.overdraw(amount),
            () = self.signaled(&waiter) => bucket.overdraw(amount),
        }
        self.change_silently(|state| state.waiting.remove(&waiter.unique));
        let label = ["read", "write", "op"][limit as usize];
        metrics::histogram!(MOUNT_LIMIT_WAIT_SECONDS, "limit" => label).record(begun.elapsed());
        !self.state.borrow().is_dismissed
    }

    /// Completes when the caller is asked to end. If it is not visible, any interrupt counts. The kernel sends at most
    /// one for a request, and none for a background request.
    async fn signaled(&self, waiter: &Waiter) {
        tokio::time::sleep(SHORTEST_WAIT).await;
        while let Some(status) = waiter.task.status() {
            if status.is_asked_to_end() {
                return;
            }
            tokio::time::sleep(SHORTEST_WAIT / 2).await;
        }
        self.until(|state| state.waiting.get(&waiter.unique) == Some(&true)).await;
    }

    async fn until(&self, holds: impl FnMut(&State) -> bool) {
        // The channel cannot close while `self` exists.
        let _ = self.state.subscribe().wait_for(holds).await;
    }

    /// Makes a change that ends no other request's wait.
    fn change_silently<T>(&self, change: impl FnOnce(&mut State) -> T) {
        self.state.send_if_modified(|state| {
            change(state);
            false
        });
    }

    /// Starts the requests that block a resource, including those that are still in the kernel's queue.
    pub(crate) fn exempt(self: &Arc<Self>, resource: Resource) -> Exemption {
        self.state.send_modify(|state| *state.needed.entry(resource).or_default() += 1);
        Exemption(self.clone(), resource)
    }

    /// Records that the caller of a request has received a signal. The request may then start early. It does not fail,
    /// because applications do not expect EINTR from a file.
    pub(crate) fn interrupt(&self, unique: u64) {
        self.state.send_if_modified(|state| {
            state.waiting.get_mut(&unique).is_some_and(|is_interrupted| !std::mem::replace(is_interrupted, true))
        });
    }

    /// Makes the waiting requests fail, because the client would never store their changes.
    pub(crate) fn dismiss(&self) {
        self.state.send_modify(|state| state.is_dismissed = true);
    }
}

impl Drop for Exemption {
    fn drop(&mut self) {
        self.0.change_silently(|state| match state.needed.remove(&self.1) {
            Some(count) if count > 1 => state.needed.insert(self.1, count - 1),
            _ => None,
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;

    use super::*;

    /// Returns limits under which every read waits for an hour.
    fn exhausted() -> Arc<RateLimits> {
        let limits = RateLimits::new(Rates { read_bytes: 1, ..Rates::default() }).unwrap();
        assert!(limits.bucket(Limit::Read).unwrap().try_take(1));
        limits
    }

    fn read(limits: &Arc<RateLimits>, unique: u64) -> JoinHandle<bool> {
        let waiter = Waiter { unique, task: CallerTask::of(0), blocks: vec![Resource::Pages(InodeId(unique))] };
        tokio::spawn(limits.clone().wait(Limit::Read, 3600, waiter))
    }

    async fn started(reads: &[JoinHandle<bool>]) -> Vec<usize> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        (0..reads.len()).filter(|index| reads[*index].is_finished()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_given_limits_exist() {
        assert!(RateLimits::new(Rates::default()).is_none() && exhausted().bucket(Limit::Write).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_exemption_starts_the_requests_in_its_way_for_as_long_as_it_lasts() {
        let limits = exhausted();
        let mut reads = vec![read(&limits, 1), read(&limits, 2)];
        assert!(started(&reads).await.is_empty());
        for exemption in [2, 2].map(|inode| limits.exempt(Resource::Pages(InodeId(inode)))) {
            assert_eq!(started(&[read(&limits, 2)]).await, [0]);
            drop(exemption);
        }
        reads.push(read(&limits, 2));
        assert_eq!(started(&reads).await, [1]);
        let _pause = limits.exempt(Resource::Mount);
        assert_eq!(started(&reads).await, [0, 1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn background_slots_are_freed_only_if_they_are_scarce_and_needed() {
        for (count, expected) in [(CROWD - 1, 0), (CROWD, 1)] {
            let limits = exhausted();
            let reads = Vec::from_iter((0..count).map(|unique| read(&limits, unique as u64)));
            assert!(started(&reads).await.is_empty());
            let _release = limits.exempt(Resource::Handle(1));
            assert_eq!(started(&reads).await.len(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_signal_starts_a_request_after_a_second_and_an_unmount_fails_it() {
        let limits = exhausted();
        let reads = [read(&limits, 1), read(&limits, 2)];
        started(&reads).await;
        limits.interrupt(2);
        assert!(started(&reads).await.is_empty());
        tokio::time::sleep(SHORTEST_WAIT).await;
        assert_eq!(started(&reads).await, [1]);
        limits.dismiss();
        let [first, second] = reads;
        assert!(!first.await.unwrap() && second.await.unwrap());
    }
}
