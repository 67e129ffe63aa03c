//! Keeps a truncation from the kernel's other responses until the kernel has applied it.
//!
//! During a truncation, Linux takes a new size only from the response to that SETATTR. It fills the rest of a short READ
//! with zeros, and returns them up to the old size. Such a READ therefore waits. It cannot wait for the end of the
//! call, because the call waits for the READ's pages. But the truncating thread sets the size before it next sleeps, so
//! the READ continues once that thread has slept or has gone on to something else.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::kernel::kernel_timeouts::KernelWait;
use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::late_lookups::{APPLIED_AFTER, POLL_INTERVAL, Step, progress};
use super::name_ttls::prune;
use super::recent_replies::TAKES_EFFECT_WITHIN;

/// How long after the response the client waits for a thread that it sees waiting for a processor.
const RUNS_WITHIN: Duration = Duration::from_secs(10);

/// The truncations that the kernel may not have applied yet. Linux performs those of one file one after the other.
#[derive(Debug, Default)]
pub(crate) struct Truncations(Mutex<HashMap<InodeId, Arc<Shrinking>>>);

#[derive(Debug)]
struct Shrinking {
    former: u64,
    target: u64,
    thread: u32,
    /// The time of the response to the SETATTR.
    answered: watch::Receiver<Option<Instant>>,
}

/// A SETATTR that shrinks a file. Drop it after the response, which wakes the thread.
#[derive(Debug)]
pub(crate) struct Truncation {
    thread: u32,
    answered: watch::Sender<Option<Instant>>,
}

/// What a response would tell the kernel about the end of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// A READ that fills pages is short, and ends at this offset.
    OfPages(u64),
    /// The attributes have this size. An application that has seen it must not read the old bytes afterwards.
    InAttributes(u64),
}

impl Truncations {
    /// Records the arrival of a SETATTR with the size `target`. `former` is the file's size, if it is known.
    pub(crate) fn begin(&self, inode: InodeId, former: Option<u64>, target: u64, thread: u32) -> Option<Truncation> {
        let (former, mut files) = (former.unwrap_or(u64::MAX), self.0.lock());
        files.remove(&inode);
        prune(&mut files, |_, shrinking| !shrinking.is_over());
        (target < former).then(|| {
            let (sender, answered) = watch::channel(None);
            files.insert(inode, Arc::new(Shrinking { former, target, thread, answered }));
            Truncation { thread, answered: sender }
        })
    }

    /// Records a request that Linux sends under the file's lock, and thus only after a truncation has ended.
    pub(crate) fn ended(&self, inode: InodeId) {
        let mut files = self.0.lock();
        if files.get(&inode).is_some_and(|shrinking| shrinking.answered.borrow().is_some()) {
            files.remove(&inode);
        }
    }

    /// Returns whether a response must wait. Call this after reading what the response contains.
    pub(crate) fn delays(&self, inode: InodeId, end: End) -> bool {
        self.shown_by(inode, end).is_some()
    }

    fn shown_by(&self, inode: InodeId, end: End) -> Option<Arc<Shrinking>> {
        let shrinking = self.0.lock().get(&inode).cloned()?;
        let is_shown = match end {
            End::OfPages(end) => end < shrinking.former,
            End::InAttributes(size) => size <= shrinking.target,
        };
        (is_shown && !shrinking.is_over()).then_some(shrinking)
    }

    /// Waits until the kernel has applied the truncation that a response shows. Returns whether there was one.
    pub(crate) async fn until_applied(&self, inode: InodeId, end: End) -> bool {
        let Some(shrinking) = self.shown_by(inode, end) else { return false };
        let mut answered = shrinking.answered.clone();
        let answered = answered.wait_for(Option::is_some).await.ok().and_then(|at| *at).unwrap_or_else(Instant::now);
        let is_current = |files: &HashMap<_, _>| files.get(&inode).is_some_and(|it| Arc::ptr_eq(it, &shrinking));
        let mut first_cpu_time = None;
        while is_current(&self.0.lock()) && !Step::Truncated.is_past(shrinking.thread) {
            let limit = match progress(shrinking.thread) {
                Some((true, time)) if time.saturating_sub(*first_cpu_time.get_or_insert(time)) < APPLIED_AFTER => {
                    RUNS_WITHIN
                }
                Some(_) => break,
                // The client cannot see the thread. An `fstat` follows many truncations, and must not wait so long.
                None if matches!(end, End::InAttributes(_)) => return true,
                None => TAKES_EFFECT_WITHIN,
            };
            if answered.elapsed() >= limit {
                KernelWait::Truncation.timed_out(Some(inode));
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let mut files = self.0.lock();
        if is_current(&files) {
            files.remove(&inode);
        }
        true
    }
}

impl Shrinking {
    fn is_over(&self) -> bool {
        self.answered.borrow().is_some_and(|at| Step::Truncated.is_past(self.thread) || at.elapsed() >= RUNS_WITHIN)
    }
}

impl Truncation {
    /// Call this before sending the response.
    pub(crate) fn will_be_answered(&self) {
        Step::Truncated.record(self.thread);
    }
}

impl Drop for Truncation {
    fn drop(&mut self) {
        self.answered.send_replace(Some(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const FILE: InodeId = InodeId(5);

    #[test]
    fn only_a_response_that_shows_the_truncation_waits() {
        let truncations = Truncations::default();
        assert!(truncations.begin(FILE, Some(100), 100, 0).is_none() && !truncations.delays(FILE, End::OfPages(0)));
        let truncation = truncations.begin(FILE, Some(100), 20, 0);
        let ends = [End::OfPages(99), End::OfPages(100), End::InAttributes(20), End::InAttributes(100)];
        assert_eq!(ends.map(|end| truncations.delays(FILE, end)), [true, false, true, false]);
        assert!(!truncations.delays(InodeId(6), End::OfPages(0)));
        drop(truncation);
        truncations.ended(FILE);
        assert!(!truncations.delays(FILE, End::OfPages(0)));
    }

    #[tokio::test]
    async fn a_read_waits_for_the_response_and_then_for_the_thread() {
        // This thread is running whenever it looks at itself.
        let thread = rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned();
        let truncations = Truncations::default();
        let truncation = truncations.begin(FILE, None, 0, thread).unwrap();
        let mut read = Box::pin(truncations.until_applied(FILE, End::OfPages(0)));
        Step::Continued.record(thread);
        assert_eq!(read.as_mut().now_or_never(), None);
        truncation.will_be_answered();
        drop(truncation);
        assert_eq!(read.as_mut().now_or_never(), None);
        Step::Continued.record(thread);
        assert!(read.await && !truncations.delays(FILE, End::OfPages(0)));
    }

    #[tokio::test]
    async fn only_a_read_waits_for_a_thread_that_cannot_be_seen() {
        let (truncations, begun) = (Truncations::default(), Instant::now());
        truncations.begin(FILE, None, 0, 0).unwrap().will_be_answered();
        assert_eq!(truncations.until_applied(FILE, End::InAttributes(0)).now_or_never(), Some(true));
        assert!(truncations.until_applied(FILE, End::OfPages(0)).await && begun.elapsed() >= TAKES_EFFECT_WITHIN);
    }
}
