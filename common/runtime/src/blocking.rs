//! Runs blocking work (file I/O, hashing of large blocks) outside the threads that poll async tasks. The simulation has
//! only one thread, so in the simulation the work runs as an ordinary task of the caller's runtime. No other module may
//! start a blocking task, because such a task would run outside the simulation's thread.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinHandle;

static INLINE: AtomicBool = AtomicBool::new(false);

/// Makes all later blocking work of this process run on the thread of the caller's runtime. This is for processes that
/// must be deterministic. A real server would stall in this mode.
pub fn run_inline() {
    INLINE.store(true, Ordering::Relaxed);
}

/// Runs `work`, which continues even if the handle is dropped. Must be called inside a tokio runtime.
pub fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if INLINE.load(Ordering::Relaxed) { tokio::spawn(async move { work() }) } else { tokio::task::spawn_blocking(work) }
}

/// Runs `work` for all items concurrently and waits for the results. A result is `None` if the work for that item
/// panicked. Call this only where blocking is allowed.
pub fn for_each_at_once<T: Send, R: Send>(things: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<Option<R>> {
    if INLINE.load(Ordering::Relaxed) || things.len() < 2 {
        return things.into_iter().map(|thing| Some(work(thing))).collect();
    }
    std::thread::scope(|scope| {
        let work = &work;
        let running: Vec<_> = things.into_iter().map(|thing| scope.spawn(move || work(thing))).collect();
        running.into_iter().map(|thread| thread.join().ok()).collect()
    })
}
