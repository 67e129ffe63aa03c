//! The writer's thread and its queue. The thread combines the waiting jobs into one group commit. While it syncs, the
//! jobs for the next group accumulate.

use std::mem::DropGuard;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::commit_order::{SMALL_PUT_BYTES, choose};
use super::committer::{Committer, Stored};
use super::fair_permits::{FairPermits, Peer};
use super::options::Threads;
use super::prepared::PreparedBlock;
use super::shared::Shared;

/// The maximum number of bytes of large puts and of small puts in the queue. Further puts wait until it has space.
const QUEUED_LARGE_BYTES: usize = 256 << 20;
const QUEUED_SMALL_BYTES: usize = 64 << 20;
/// A shorter put counts as this many bytes of the queue.
const MIN_QUEUED_BYTES: usize = 4096;

/// The blocks of one request, and the channel that receives their outcomes.
struct Job {
    peer: Peer,
    /// The space in the queue, which stays occupied even if the caller stops waiting.
    _room: Option<OwnedSemaphorePermit>,
    blocks: Vec<PreparedBlock>,
    done: oneshot::Sender<Vec<Stored>>,
}

#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    filled: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: Vec<Job>,
    closed: bool,
}

/// The writer's thread. Dropping this value writes the queued blocks and stops the thread.
pub(super) struct Writer {
    handle: WriteHandle,
    thread: Option<JoinHandle<()>>,
    large_room: FairPermits,
    small_room: FairPermits,
}

/// A handle for submitting blocks to the writer.
#[derive(Clone)]
pub(super) struct WriteHandle {
    queue: Arc<Queue>,
    /// The committer of a store without threads, which commits each put on the caller's thread.
    here: Option<Arc<Mutex<Committer>>>,
}

impl Writer {
    /// Creates the writer, and starts its thread unless the store runs without threads.
    pub(super) fn start(mut committer: Committer, shared: Arc<Shared>) -> std::io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let (large_room, small_room) = (FairPermits::new(QUEUED_LARGE_BYTES), FairPermits::new(QUEUED_SMALL_BYTES));
        if shared.options.threads == Threads::Callers {
            let handle = WriteHandle { queue, here: Some(Arc::new(Mutex::new(committer))) };
            return Ok(Self { handle, thread: None, large_room, small_room });
        }
        let queue_of_thread = queue.clone();
        let thread = std::thread::Builder::new().name("group-commit".to_owned()).spawn(move || {
            // After a panic, the disk has failed and the queue is closed, so that no caller waits forever.
            let on_panic = DropGuard::new((), |()| {
                shared.health.fail("the writer's thread panicked".to_owned());
                let mut state = queue_of_thread.state.lock();
                state.closed = true;
                state.jobs.clear();
            });
            while let Some(jobs) = queue_of_thread.take() {
                let blocks: Vec<&[PreparedBlock]> = jobs.iter().map(|job| job.blocks.as_slice()).collect();
                let call = shared.queues.commits.begin_with(blocks.iter().copied().map(data_bytes).sum());
                let outcomes = committer.commit(&blocks);
                drop(call);
                for (job, outcomes) in jobs.into_iter().zip(outcomes) {
                    // The receiver is gone if the caller has timed out. The blocks are stored regardless.
                    let _ = job.done.send(outcomes);
                }
            }
            DropGuard::dismiss(on_panic);
        })?;
        Ok(Self { handle: WriteHandle { queue, here: None }, thread: Some(thread), large_room, small_room })
    }

    /// Stores blocks once the queue has space. Returns `None` if the thread has exited.
    pub(super) async fn put(&self, peer: Peer, blocks: Vec<PreparedBlock>) -> Option<Vec<Stored>> {
        let bytes = data_bytes(&blocks);
        let room = if bytes <= SMALL_PUT_BYTES { &self.small_room } else { &self.large_room };
        let room = room.acquire(peer, bytes.max(MIN_QUEUED_BYTES)).await;
        self.handle.put(peer, blocks, Some(room)).await.ok()
    }

    /// Returns the handle for submitting blocks.
    pub(super) fn handle(&self) -> &WriteHandle {
        &self.handle
    }
}

impl WriteHandle {
    /// Queues blocks. The receiver gets one outcome per block, or an error if the thread has exited.
    fn put(
        &self,
        peer: Peer,
        blocks: Vec<PreparedBlock>,
        room: Option<OwnedSemaphorePermit>,
    ) -> oneshot::Receiver<Vec<Stored>> {
        let (done, receiver) = oneshot::channel();
        if let Some(committer) = &self.here {
            let outcomes = committer.lock().commit(&[&blocks]);
            let _ = done.send(outcomes.into_iter().next().unwrap_or_default());
            return receiver;
        }
        let mut state = self.queue.state.lock();
        if !state.closed {
            state.jobs.push(Job { peer, _room: room, blocks, done });
            self.queue.filled.notify_one();
        }
        receiver
    }

    /// Stores blocks and waits for the outcomes. Returns an empty list if the thread has exited. Do not call this from
    /// asynchronous code.
    pub(super) fn put_and_wait(&self, blocks: Vec<PreparedBlock>) -> Vec<Stored> {
        let mut receiver = self.put(Peer::Servers, blocks, None);
        // If the store has no writer thread, the result is already available. Check for the result before blocking,
        // because the caller may be inside an async runtime, where blocking is not allowed.
        receiver.try_recv().or_else(|_| receiver.blocking_recv()).unwrap_or_default()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.handle.queue.state.lock().closed = true;
        self.handle.queue.filled.notify_one();
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, its guard has already marked the disk as failed.
            let _ = thread.join();
        }
    }
}

impl Queue {
    /// Waits for the jobs of the next group commit. Returns `None` when the queue is closed and empty.
    fn take(&self) -> Option<Vec<Job>> {
        let mut state = self.state.lock();
        while state.jobs.is_empty() && !state.closed {
            self.filled.wait(&mut state);
        }
        let puts = Vec::from_iter(state.jobs.iter().map(|job| (job.peer, data_bytes(&job.blocks))));
        let mut chosen = choose(&puts).into_iter();
        let taken = Vec::from_iter(state.jobs.extract_if(.., |_| chosen.next() == Some(true)));
        (!taken.is_empty()).then_some(taken)
    }
}

/// Returns the total size of the blocks' data.
pub(super) fn data_bytes(blocks: &[PreparedBlock]) -> usize {
    blocks.iter().map(|block| block.data().len()).sum()
}
