//! Dedicated threads for the group, so that CPU load elsewhere does not delay the leader's heartbeats.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cairn_runtime::workers;
use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;
use tokio::runtime::{Builder, Handle, Runtime};

/// The maximum number of runtime threads. These threads neither apply entries nor wait for a disk.
const THREADS: usize = 4;
/// The name of these threads.
const WORKER: &str = "raft";
/// The longest wait for a worker to start. After that, only the priorities of the threads may be wrong.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The shutdown timeout. Tasks that have not ended by then are abandoned.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The nice value of the threads, if the process is allowed to raise its priority.
const NICE: i32 = -10;

/// A dedicated tokio runtime. Its tasks end when it is stopped or dropped.
pub(super) struct GroupRuntime(Option<Runtime>);

impl GroupRuntime {
    pub(super) fn start() -> io::Result<Self> {
        Self::with_workers(workers::count().min(THREADS))
    }

    fn with_workers(workers: usize) -> io::Result<Self> {
        thread_local!(static HAS_PARKED: Cell<bool> = const { Cell::new(false) });
        let (started, (parks, parked)) = (AtomicUsize::new(0), mpsc::channel());
        let normal = getpriority_process(Some(gettid()))?;
        // The runtime starts all its workers first. Each later thread is for blocking work, and begins with the
        // priority of the worker that has started it.
        let name = move || if started.fetch_add(1, Ordering::Relaxed) < workers { WORKER } else { "raft-blocking" };
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(workers).thread_name_fn(move || name().to_owned()).enable_all();
        builder.on_thread_start(move || set_nice(if thread::current().name() == Some(WORKER) { NICE } else { normal }));
        builder.on_thread_park(move || {
            if !HAS_PARKED.replace(true) {
                let _ = parks.send(());
            }
        });
        let runtime = builder.build()?;
        // Tokio's threads take workers and blocking work from one queue. If blocking work arrived before all workers
        // were running, its thread could swap roles with one that is slow to start.
        for _ in 0..workers {
            let _ = parked.recv_timeout(START_TIMEOUT);
        }
        Ok(Self(Some(runtime)))
    }

    pub(super) fn handle(&self) -> Option<Handle> {
        self.0.as_ref().map(|runtime| runtime.handle().clone())
    }

    /// Stops all tasks and waits for them for at most [`STOP_TIMEOUT`].
    pub(super) async fn stop(mut self) {
        if let Some(stopping) = self.begin_stop() {
            let _ = cairn_runtime::blocking::run(|| stopping.join()).await;
        }
    }

    /// Shuts the runtime down on a new thread, because a thread of another Tokio runtime must not block on the
    /// shutdown.
    fn begin_stop(&mut self) -> Option<JoinHandle<()>> {
        let runtime = self.0.take()?;
        thread::Builder::new().name("raft-stop".into()).spawn(|| runtime.shutdown_timeout(STOP_TIMEOUT)).ok()
    }
}

/// Blocks until the tasks have ended, because RocksDB must be closed before the process exits.
impl Drop for GroupRuntime {
    fn drop(&mut self) {
        if let Some(stopping) = self.begin_stop() {
            let _ = stopping.join();
        }
    }
}

/// Raises the priority of the calling thread if the process is allowed to (CAP_SYS_NICE). Otherwise does nothing.
pub(super) fn raise_priority() {
    set_nice(NICE);
}

fn set_nice(nice: i32) {
    if let Err(error) = setpriority_process(Some(gettid()), nice) {
        tracing::debug!(%error, "raft threads run at normal priority");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nice() -> i32 {
        getpriority_process(Some(gettid())).unwrap()
    }

    #[test]
    fn tasks_have_the_raised_priority_and_their_blocking_work_does_not() {
        let permitted = thread::spawn(|| {
            raise_priority();
            nice()
        });
        let permitted = permitted.join().unwrap();
        for workers in [1, THREADS].repeat(50) {
            let runtime = GroupRuntime::with_workers(workers).unwrap();
            let handle = runtime.handle().unwrap();
            let task = handle.spawn(async { (nice(), cairn_runtime::blocking::run(nice).await.unwrap()) });
            assert_eq!(handle.block_on(task).unwrap(), (permitted, nice()));
        }
    }
}
