//! The queues in which streaming writers wait for the exclusive lease on a file. Only the first writer of a queue
//! recalls the lease, so the lease moves to the writers in order of arrival. The queues affect no lease rule, and a new
//! leader starts without them.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// The queue of each file for which a writer is waiting.
#[derive(Default)]
pub(crate) struct TurnQueues(Mutex<BTreeMap<InodeId, Queue>>);

#[derive(Default)]
struct Queue {
    /// The writer at the front of the queue holds this mutex. The other writers acquire it in order of arrival.
    first: Arc<tokio::sync::Mutex<()>>,
    writers: usize,
}

/// A writer's place in a queue. Dropping the value leaves the queue.
pub(crate) struct QueuePlace<'q> {
    queues: &'q TurnQueues,
    inode: InodeId,
    first: Option<OwnedMutexGuard<()>>,
}

impl TurnQueues {
    /// Joins the queue of a file, and waits until all earlier writers have left it.
    pub(crate) async fn first_place(&self, inode: InodeId) -> QueuePlace<'_> {
        let queue = {
            let mut queues = self.0.lock();
            let Queue { first, writers } = queues.entry(inode).or_default();
            *writers += 1;
            first.clone()
        };
        let mut place = QueuePlace { queues: self, inode, first: None };
        place.first = Some(queue.lock_owned().await);
        place
    }
}

impl Drop for QueuePlace<'_> {
    fn drop(&mut self) {
        drop(self.first.take());
        let mut queues = self.queues.0.lock();
        let Some(Queue { writers, .. }) = queues.get_mut(&self.inode) else { return };
        *writers -= 1;
        if *writers == 0 {
            queues.remove(&self.inode);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn writers_come_first_in_order_of_arrival_and_leave_nothing_behind() {
        let queues = TurnQueues::default();
        let first = queues.first_place(InodeId(7)).now_or_never().expect("the queue is empty");
        assert!(queues.first_place(InodeId(8)).now_or_never().is_some(), "another file has its own queue");
        let [mut canceled, mut second, mut third] = [(); 3].map(|()| Box::pin(queues.first_place(InodeId(7))));
        for waiting in [&mut canceled, &mut second, &mut third] {
            assert!(waiting.now_or_never().is_none());
        }
        drop((canceled, first));
        assert!((&mut third).now_or_never().is_none());
        assert!(second.now_or_never().is_some());
        assert!(third.now_or_never().is_some());
        assert!(queues.0.lock().is_empty());
    }
}
