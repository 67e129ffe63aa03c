//! This server's knowledge of the cluster's garbage collection generations. It comes only from the leader, with each
//! `Collect` and with requests that need a newer replica. The values are kept only in memory, so a server that has just
//! started assigns the lowest generation. That can force a client to repeat a put, but cannot lose a block.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_proto::ids::Generation;
use tokio::sync::watch;

/// The newest generation and the floor generation that this server knows.
#[derive(Debug)]
pub struct Generations {
    run: u64,
    newest: watch::Sender<Generation>,
    floor: AtomicU64,
    is_known: AtomicBool,
}

impl Default for Generations {
    fn default() -> Self {
        // The run ID is odd and therefore never 0. The leader sends 0 to ask for the run ID.
        Self {
            run: rand::random::<u64>() | 1,
            newest: watch::Sender::new(Generation(1)),
            floor: AtomicU64::new(1),
            is_known: AtomicBool::new(false),
        }
    }
}

impl Generations {
    /// Returns the run ID, which changes each time the server starts. A leader's request that contains it must have
    /// been sent after the start.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// Records the newest generation and the floor that the leader has announced.
    pub fn learn(&self, newest: Generation, floor: Generation) {
        self.learn_newest(newest);
        self.floor.fetch_max(floor.0, Ordering::Relaxed);
        self.is_known.store(true, Ordering::Relaxed);
    }

    /// Returns whether the leader has announced the generations since the server started. Nothing is deleted before
    /// that.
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

    /// Returns the generation for newly written blocks. It is never a future generation, which would needlessly protect
    /// the blocks from deletes.
    pub fn newest(&self) -> Generation {
        *self.newest.borrow()
    }

    /// Returns the generation for replicas that repair creates. With an older generation, they would appear to have
    /// been deleted.
    pub fn floor(&self) -> Generation {
        Generation(self.floor.load(Ordering::Relaxed))
    }
}
