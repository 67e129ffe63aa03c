//! Tracks the cluster's garbage collection generations, as far as this server knows them. The server learns them only
//! from the leader. The leader includes them in each `Collect` request, and whenever it asks the server to raise a
//! replica's generation. The values are kept only in memory, so a server that has just started assigns the lowest
//! generation to new replicas. A generation that is too low can force a client to repeat a put, but cannot cause the
//! loss of a block.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_proto::ids::Generation;
use tokio::sync::watch;

/// The two generations that this server knows. One is the cluster's newest generation. The other, called the floor, is
/// given to the replicas that repair creates.
#[derive(Debug)]
pub struct Generations {
    run: u64,
    newest: watch::Sender<Generation>,
    floor: AtomicU64,
    is_known: AtomicBool,
}

impl Default for Generations {
    fn default() -> Self {
        // Setting the lowest bit ensures that the run ID is never 0. That value is reserved: the leader sends 0 when it
        // does not know this server's run ID yet.
        Self {
            run: rand::random::<u64>() | 1,
            newest: watch::Sender::new(Generation(1)),
            floor: AtomicU64::new(1),
            is_known: AtomicBool::new(false),
        }
    }
}

impl Generations {
    /// Returns the run ID, which changes each time the server starts. If a request from the leader contains this ID,
    /// the request must have been sent after the server started.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// Records two values that the leader has announced: the newest generation, and `floor`, the generation for
    /// replicas that repair creates.
    pub fn learn(&self, newest: Generation, floor: Generation) {
        self.learn_newest(newest);
        self.floor.fetch_max(floor.0, Ordering::Relaxed);
        self.is_known.store(true, Ordering::Relaxed);
    }

    /// Returns whether the leader has announced the generations since the server started. The server deletes nothing
    /// before that announcement.
    pub fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Relaxed)
    }

    /// Records a generation that appeared in a request from the leader.
    pub fn learn_newest(&self, generation: Generation) {
        self.newest.send_if_modified(|newest| std::mem::replace(newest, generation.max(*newest)) < generation);
    }

    /// Waits until the leader has announced this generation or a newer one.
    pub async fn reached(&self, generation: Generation) {
        // The sender is a part of `self`, so the channel stays open.
        let _ = self.newest.subscribe().wait_for(|newest| *newest >= generation).await;
    }

    /// Returns the generation for newly written blocks. The result is never ahead of the cluster's generation, because
    /// a future generation would needlessly protect the blocks from deletion.
    pub fn newest(&self) -> Generation {
        *self.newest.borrow()
    }

    /// Returns the generation for replicas that repair creates. Repair must not use an older generation, because the
    /// metadata servers would then assume that the replica may have been deleted.
    pub fn floor(&self) -> Generation {
        Generation(self.floor.load(Ordering::Relaxed))
    }
}
