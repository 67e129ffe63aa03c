//! Starts tasks. Tokio's own functions generate its task code several times for each type of future. These functions
//! box the future first, so that all tasks with the same output share that code.

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Starts a task on the current runtime.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    start(None, Box::pin(task))
}

/// Starts a task on `runtime`.
pub fn spawn_on<T: Send + 'static>(runtime: &Handle, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    start(Some(runtime), Box::pin(task))
}

/// A generic function that is never inlined is also shared between crates.
#[inline(never)]
fn start<T: Send + 'static>(runtime: Option<&Handle>, task: BoxFuture<'static, T>) -> JoinHandle<T> {
    match runtime {
        Some(runtime) => runtime.spawn(task),
        None => tokio::spawn(task),
    }
}
