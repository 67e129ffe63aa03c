//! What this server knows of the cluster's generations. Only the leader tells it: with each `Collect`, and with its
//! requests that need a newer replica. Kept in memory: a server that has just started stamps as if it knew
//! nothing, which can cost a put that is sent again, and no block.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use cairn_common::ids::Generation;
use tokio::sync::watch;

/// Newest generation and floor, as far as is known.
#[derive(Debug)]
pub struct Generations {
    run: u64,
    newest: watch::Sender<Generation>,
    floor: AtomicU64,
    is_known: AtomicBool,
}

impl Default for Generations {
    fn default() -> Self {
        // Odd, so never 0, by which a leader asks for it.
        Self {
            run: rand::random::<u64>() | 1,
            newest: watch::Sender::new(Generation(1)),
            floor: AtomicU64::new(1),
            is_known: AtomicBool::new(false),
        }
    }
}

impl Generations {
    /// Another number with each start of the server. A leader that names it knows that its orders are newer than
    /// the start.
    pub fn run(&self) -> u64 {
        self.run
    }

    /// The leader says how far collection has come.
    pub fn learn(&self, newest: Generation, floor: Generation) {
        self.learn_newest(newest);
        self.floor.fetch_max(floor.0, Ordering::Relaxed);
        self.is_known.store(true, Ordering::Relaxed);
    }

    /// Whether the leader has said so since the start. Before that nothing is deleted.
    pub fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Relaxed)
    }

    /// The leader has named this generation.
    pub fn learn_newest(&self, generation: Generation) {
        self.newest.send_if_modified(|newest| std::mem::replace(newest, generation.max(*newest)) < generation);
    }

    /// Completes when the leader has named this generation or a newer one.
    pub async fn reached(&self, generation: Generation) {
        // The sender is a part of `self`, so the channel stays open.
        let _ = self.newest.subscribe().wait_for(|newest| *newest >= generation).await;
    }

    /// The generation of new bytes: never one to come, or a delete would spare them for no reason.
    pub fn newest(&self) -> Generation {
        *self.newest.borrow()
    }

    /// The generation of copies that repair makes: older than this, they would look deleted.
    pub fn floor(&self) -> Generation {
        Generation(self.floor.load(Ordering::Relaxed))
    }
}
