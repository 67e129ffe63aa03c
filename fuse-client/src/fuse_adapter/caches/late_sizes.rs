//! Keeps the notification of a recall from overtaking the size that a read is waiting for.
//!
//! Before a read through its pages, Linux requests the attributes. It discards the response if a notification arrives
//! before the thread has applied it, and the read then ends at the old size. A recall therefore lets such threads go
//! first. The change waits for the recall, so the kernel then has the current size, and needs no further response.
//!
//! The response to a WRITE that extends a file also brings a size, which only the writer's thread applies. A `stat` lets
//! that thread go first, because a read would otherwise end below the size that the application has just seen.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::late_lookups::{APPLIED_AFTER, POLL_INTERVAL, progress};
use super::name_ttls::prune;
use super::recent_replies::TAKES_EFFECT_WITHIN;

/// The longest delay of a recall or a `stat`. Together with the wait for the pages, it is shorter than a shared lease.
const LONGEST_WAIT: Duration = Duration::from_millis(100);

/// The latest request of each thread that will get the size of a file.
#[derive(Debug, Default)]
pub(crate) struct LateSizes(Mutex<HashMap<InodeId, Vec<Arc<Request>>>>);

#[derive(Debug, Default)]
struct Request {
    thread: u32,
    answered: OnceLock<Instant>,
    /// The thread's CPU time when it was first observed after the response.
    first_cpu_time: OnceLock<Duration>,
}

/// A request whose response brings a size. Drop it after the response, which wakes the thread.
#[derive(Debug)]
pub(crate) struct SizeRequest(Arc<Request>);

impl Drop for SizeRequest {
    fn drop(&mut self) {
        self.0.answered.get_or_init(Instant::now);
    }
}

impl Request {
    fn may_be_pending(&self, observe: impl Fn(u32) -> Option<(bool, Duration)>) -> bool {
        self.answered.get().is_none()
            || observe(self.thread).is_some_and(|(runs, time)| {
                runs && time.saturating_sub(*self.first_cpu_time.get_or_init(|| time)) < APPLIED_AFTER
            })
    }

    fn is_recent(&self) -> bool {
        self.answered.get().is_none_or(|at| at.elapsed() < TAKES_EFFECT_WITHIN)
    }
}

impl LateSizes {
    /// Records a request, which also shows that its thread has applied the previous response.
    pub(crate) fn begin(&self, inode: InodeId, thread: u32) -> SizeRequest {
        let (request, mut files) = (Arc::new(Request { thread, ..Request::default() }), self.0.lock());
        if !files.contains_key(&inode) {
            prune(&mut files, |_, requests| requests.iter().any(|request| request.is_recent()));
        }
        let requests = files.entry(inode).or_default();
        requests.retain(|earlier| earlier.thread != thread && earlier.is_recent());
        requests.push(request.clone());
        SizeRequest(request)
    }

    /// Returns whether a thread other than this one may not have applied the size of a file yet.
    pub(crate) fn awaits_other(&self, inode: InodeId, thread: u32) -> bool {
        let is_other = |request: &Arc<Request>| request.thread != thread && request.is_recent();
        self.0.lock().get(&inode).is_some_and(|requests| requests.iter().any(is_other))
    }

    /// Records that a thread has closed a file, and has thus applied its size.
    pub(crate) fn closed(&self, inode: InodeId, thread: u32) {
        if let Entry::Occupied(mut requests) = self.0.lock().entry(inode) {
            requests.get_mut().retain(|request| request.thread != thread);
            if requests.get().is_empty() {
                requests.remove();
            }
        }
    }

    /// Waits until the threads that read a file have applied its size, but at most for [`LONGEST_WAIT`].
    pub(crate) async fn until_applied(&self, inode: InodeId) {
        if !self.until_applied_by(inode, progress).await {
            KernelWait::Size.timed_out(Some(inode));
        }
    }

    /// Does the same for the requests that other threads have sent so far.
    pub(crate) async fn until_applied_by_others(&self, inode: InodeId, thread: u32) {
        if !self.pass(inode, Some(thread), Instant::now() + LONGEST_WAIT, &progress).await {
            KernelWait::Size.timed_out(Some(inode));
        }
    }

    /// Returns false if the time has run out. `observe` works like [`progress`].
    async fn until_applied_by(&self, inode: InodeId, observe: impl Fn(u32) -> Option<(bool, Duration)>) -> bool {
        let deadline = Instant::now() + LONGEST_WAIT;
        // A response from before the recall may have an older size, so a request that follows it is awaited too.
        self.pass(inode, None, deadline, &observe).await && self.pass(inode, None, deadline, &observe).await
    }

    /// Waits for the current requests of all threads but `except`, and forgets them.
    async fn pass(
        &self,
        inode: InodeId,
        except: Option<u32>,
        deadline: Instant,
        observe: &impl Fn(u32) -> Option<(bool, Duration)>,
    ) -> bool {
        let mut awaited = self.0.lock().get(&inode).cloned().unwrap_or_default();
        awaited.retain(|request| Some(request.thread) != except);
        loop {
            awaited.retain(|request| {
                let is_awaited = self.is_latest(inode, request) && request.may_be_pending(observe);
                if !is_awaited && let Some(requests) = self.0.lock().get_mut(&inode) {
                    requests.retain(|other| !Arc::ptr_eq(other, request));
                }
                is_awaited
            });
            if awaited.is_empty() || Instant::now() >= deadline {
                return awaited.is_empty();
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_latest(&self, inode: InodeId, request: &Arc<Request>) -> bool {
        let is_listed = |requests: &Vec<_>| requests.iter().any(|other| Arc::ptr_eq(other, request));
        request.is_recent() && self.0.lock().get(&inode).is_some_and(is_listed)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_another_thread_of_the_same_file_is_awaited_and_only_until_it_closes_the_file() {
        let (sizes, file) = (LateSizes::default(), InodeId(3));
        let _request = sizes.begin(file, 10);
        assert!(sizes.awaits_other(file, 11) && !sizes.awaits_other(file, 10) && !sizes.awaits_other(InodeId(4), 11));
        sizes.closed(file, 11);
        assert!(sizes.awaits_other(file, 11));
        sizes.closed(file, 10);
        assert!(sizes.0.lock().is_empty());
    }

    const FILE: InodeId = InodeId(5);
    const ASLEEP: Option<(bool, Duration)> = Some((false, Duration::ZERO));
    const PREEMPTED: Option<(bool, Duration)> = Some((true, Duration::ZERO));

    #[tokio::test(start_paused = true)]
    async fn a_recall_waits_for_a_response_but_not_for_ever() {
        for (delay, is_applied) in [(LONGEST_WAIT / 2, true), (LONGEST_WAIT * 2, false)] {
            let sizes = LateSizes::default();
            let request = sizes.begin(FILE, 1);
            assert_eq!(sizes.until_applied_by(InodeId(6), |_| PREEMPTED).now_or_never(), Some(true));
            let respond = tokio::time::sleep(delay).map(|()| drop(request));
            assert_eq!(tokio::join!(sizes.until_applied_by(FILE, |_| ASLEEP), respond).0, is_applied);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_thread_that_has_hardly_run_since_a_recent_response_is_awaited() {
        let sizes = LateSizes::default();
        for (seen, is_applied) in [(ASLEEP, true), (None, true), (PREEMPTED, false)] {
            drop(sizes.begin(FILE, 1));
            assert_eq!(sizes.until_applied_by(FILE, |_| seen).await, is_applied);
        }
        let begun = Instant::now();
        assert!(sizes.until_applied_by(FILE, |_| Some((true, begun.elapsed()))).await);
        drop(sizes.begin(FILE, 1));
        tokio::time::sleep(TAKES_EFFECT_WITHIN).await;
        assert_eq!(sizes.until_applied_by(FILE, |_| PREEMPTED).now_or_never(), Some(true));
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_reader_delays_a_recall_for_two_requests() {
        let (sizes, mut requests) = (LateSizes::default(), 0);
        let read = async {
            loop {
                let _request = sizes.begin(FILE, 1);
                requests += 1;
                tokio::time::sleep(LONGEST_WAIT / 10).await;
            }
        };
        tokio::select! {
            biased;
            () = read => {}
            is_applied = sizes.until_applied_by(FILE, |_| PREEMPTED) => assert!(is_applied),
        }
        assert_eq!(requests, 3);
    }
}
