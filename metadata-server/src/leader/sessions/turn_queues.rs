//! The queues in which writers wait for the exclusive lease on a file. Only the first writer of a queue recalls the
//! lease, so the lease moves to the writers in order of arrival. The queues affect no lease rule, and a new leader
//! starts without them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// A request that has waited this long continues without a turn, so that no queue makes a call time out. The time is
/// shorter than a client's timeout for one attempt.
const LONGEST_WAIT: Duration = Duration::from_millis(1500);

/// The queue of each file for which a writer is waiting.
#[derive(Clone, Default)]
pub(crate) struct TurnQueues(Arc<Mutex<Places>>);

#[derive(Default)]
struct Places {
    arrivals: u64,
    /// Whether each place is the first of its file, by file and order of arrival.
    is_first: BTreeMap<(InodeId, u64), watch::Sender<bool>>,
}

impl Places {
    fn wake_first(&self, inode: InodeId) {
        if let Some((_, first)) = self.is_first.range((inode, 0)..=(inode, u64::MAX)).next() {
            first.send_replace(true);
        }
    }
}

/// A writer's place in a queue. Dropping the value leaves the queue.
pub(crate) struct QueuePlace {
    queues: TurnQueues,
    pub(super) inode: InodeId,
    number: u64,
    is_first: watch::Receiver<bool>,
    deadline: Instant,
}

impl TurnQueues {
    /// Returns whether several requests are in the queue of a file.
    pub(crate) fn has_several(&self, inode: InodeId) -> bool {
        self.0.lock().is_first.range((inode, 0)..=(inode, u64::MAX)).nth(1).is_some()
    }

    /// Joins the queue of a file.
    pub(super) fn join(&self, inode: InodeId) -> QueuePlace {
        let ((sender, is_first), mut places) = (watch::channel(false), self.0.lock());
        places.arrivals += 1;
        let number = places.arrivals;
        places.is_first.insert((inode, number), sender);
        places.wake_first(inode);
        QueuePlace { queues: self.clone(), inode, number, is_first, deadline: Instant::now() + LONGEST_WAIT }
    }
}

impl QueuePlace {
    pub(super) fn is_first(&self) -> bool {
        *self.is_first.borrow()
    }

    /// Waits until all earlier writers have left the queue. Returns false if that takes too long.
    pub(super) async fn reach_front(&self) -> bool {
        let mut is_first = self.is_first.clone();
        tokio::time::timeout_at(self.deadline, is_first.wait_for(|is_first| *is_first)).await.is_ok()
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        let mut places = self.queues.0.lock();
        places.is_first.remove(&(self.inode, self.number));
        places.wake_first(self.inode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writers_come_first_in_order_of_arrival_and_leave_nothing_behind() {
        let queues = TurnQueues::default();
        let [first, canceled, second, third] = [(); 4].map(|()| queues.join(InodeId(7)));
        assert!(first.is_first() && queues.join(InodeId(8)).is_first(), "each file has its own queue");
        drop(canceled);
        assert!(!second.is_first());
        drop(first);
        assert!(second.reach_front().await && !third.is_first());
        assert!(queues.has_several(InodeId(7)));
        drop(second);
        assert!(third.reach_front().await && !queues.has_several(InodeId(7)));
        drop(third);
        assert!(queues.0.lock().is_first.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_waits_for_a_limited_time() {
        let millisecond = Duration::from_millis(1);
        for (delay, has_turn) in [(LONGEST_WAIT - millisecond, true), (LONGEST_WAIT + millisecond, false)] {
            let queues = TurnQueues::default();
            let [first, second] = [(); 2].map(|()| queues.join(InodeId(7)));
            let leave = async move {
                tokio::time::sleep(delay).await;
                drop(first);
            };
            assert_eq!(tokio::join!(second.reach_front(), leave).0, has_turn);
        }
    }
}
