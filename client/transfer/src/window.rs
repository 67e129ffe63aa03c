//! Runs a bounded number of tasks concurrently, and returns their results in the order in which they were started.
//!
//! The tasks are spawned, so they make progress while their owner waits for something else, and they are never
//! canceled.

use std::collections::VecDeque;

use cairn_client::cluster::ClientError;
use cairn_proto::tunables::tunables;
use tokio::task::JoinHandle;

use crate::error::Result;

/// A window holds this many tasks for each request slot of a session.
const TASKS_PER_SLOT: usize = 2;
/// A window is also full when its tasks hold as much file data as this many blocks.
const BLOCKS: u64 = 16;

/// The tasks that are in progress.
pub(crate) struct Window<T> {
    tasks: VecDeque<(JoinHandle<Result<T>>, u64)>,
    bytes: u64,
}

impl<T: Send + 'static> Window<T> {
    pub(crate) fn new() -> Self {
        Self { tasks: VecDeque::new(), bytes: 0 }
    }

    /// Starts a task that holds `bytes` bytes of file data.
    pub(crate) fn start(&mut self, bytes: u64, task: impl Future<Output = Result<T>> + Send + 'static) {
        self.bytes += bytes;
        self.tasks.push_back((cairn_runtime::task::spawn(task), bytes));
    }

    /// Waits for the oldest task if there is no room for another one.
    pub(crate) async fn make_room(&mut self) -> Result<Option<T>> {
        let is_full = self.tasks.len() >= TASKS_PER_SLOT * usize::from(tunables().session_slots)
            || self.bytes >= BLOCKS * tunables().block_bytes;
        if is_full { self.next().await } else { Ok(None) }
    }

    /// Waits for the oldest task, if there is one.
    pub(crate) async fn next(&mut self) -> Result<Option<T>> {
        let Some((task, bytes)) = self.tasks.pop_front() else { return Ok(None) };
        self.bytes -= bytes;
        task.await.map_err(|error| ClientError::Protocol { reason: error.to_string() })?.map(Some)
    }
}

/// Runs a task for each item, and returns the results in the order of the items.
pub(crate) async fn for_all<I, T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    items: Vec<I>,
    task: impl Fn(I) -> F,
) -> Result<Vec<T>> {
    let (mut window, mut results) = (Window::new(), Vec::with_capacity(items.len()));
    for item in items {
        results.extend(window.make_room().await?);
        window.start(0, task(item));
    }
    while let Some(result) = window.next().await? {
        results.push(result);
    }
    Ok(results)
}
