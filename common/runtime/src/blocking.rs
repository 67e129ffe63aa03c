//! Runs blocking work (file I/O, hashing of large blocks) outside the threads that poll async tasks. The simulation has
//! only one thread, so in the simulation the work runs as an ordinary task of the caller's runtime. No other module may
//! start a blocking task, because such a task would run outside the simulation's thread.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle};

static INLINE: AtomicBool = AtomicBool::new(false);

/// Makes all later blocking work of this process run on the thread of the caller's runtime. This is for processes that
/// must be deterministic. A real server would stall in this mode.
pub fn run_inline() {
    INLINE.store(true, Ordering::Relaxed);
}

/// Runs `work`, which continues even if the handle is dropped. Must be called inside a tokio runtime.
pub fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Running<T> {
    Running(start(Box::new(move || Box::new(work()))), PhantomData)
}

/// Hides the types of the work and of its result, so that tokio's task code is generated only once.
fn start(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    if INLINE.load(Ordering::Relaxed) { tokio::spawn(async move { work() }) } else { tokio::task::spawn_blocking(work) }
}

/// The handle of blocking work. Awaiting it returns the result.
pub struct Running<T>(JoinHandle<Box<dyn Any + Send>>, PhantomData<fn() -> T>);

impl<T: 'static> Future for Running<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(|result| *result.downcast().expect("the work returns this type"))
    }
}
