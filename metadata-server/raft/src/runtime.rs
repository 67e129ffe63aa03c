//! Dedicated threads for the group, so that CPU load elsewhere does not delay the leader's heartbeats.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_runtime::workers;
use tokio::runtime::{Builder, Handle, Runtime};

/// The maximum number of runtime threads. These threads neither apply entries nor wait for a disk.
const THREADS: usize = 4;
/// The shutdown timeout. Tasks that have not ended by then are abandoned.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The nice value of the threads, if the process is allowed to raise its priority.
const NICE: i32 = -10;

/// A dedicated tokio runtime. Its tasks end when it is stopped or dropped.
pub(super) struct GroupRuntime(Option<Runtime>);

impl GroupRuntime {
    pub(super) fn start() -> io::Result<Self> {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(workers::count().min(THREADS))
            .thread_name("raft")
            .enable_all()
            .on_thread_start(raise_priority);
        builder.build().map(|runtime| Self(Some(runtime)))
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
        std::thread::Builder::new().name("raft-stop".into()).spawn(|| runtime.shutdown_timeout(STOP_TIMEOUT)).ok()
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
    let thread = rustix::thread::gettid();
    if let Err(error) = rustix::process::setpriority_process(Some(thread), NICE) {
        tracing::debug!(%error, "raft threads run at normal priority");
    }
}
