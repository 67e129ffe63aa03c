//! A dedicated thread for the background workers, so that a long scan delays no request.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

/// The interval at which the workers check that requests are being served.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the runtime on which the workers run. Drop it before `requests`, the runtime that serves requests.
///
/// The workers pause while `requests` runs no tasks. Otherwise they would hold this server's silence against the
/// clients and the chunk servers. They treat the pause like a suspension of the process, and extend the deadlines.
pub fn start_worker_thread(requests: Handle) -> io::Result<Runtime> {
    let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("workers").enable_all().build()?;
    runtime.spawn(async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            requests.spawn(async move { sender.send(()) });
            // This blocks the only thread of the runtime on purpose.
            if receiver.recv().is_err() {
                return;
            }
        }
    });
    Ok(runtime)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{RecvTimeoutError, channel};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    #[test]
    fn workers_wait_for_blocked_requests_but_requests_never_wait_for_workers() {
        let requests = Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let workers = start_worker_thread(requests.handle().clone()).unwrap();
        let block = |runtime: &Runtime| {
            let ((began, has_begun), (release, released)) = (channel(), channel::<()>());
            runtime.spawn(async move { began.send(()).map(|()| released.recv()) });
            has_begun.recv_timeout(LIMIT).unwrap();
            release
        };
        let probe = |runtime: &Runtime| {
            let (sender, receiver) = channel();
            runtime.spawn(async move { sender.send(()) });
            receiver
        };

        let scan = block(&workers);
        probe(&requests).recv_timeout(LIMIT).unwrap();
        drop(scan);

        let slow_request = block(&requests);
        let begun = std::time::Instant::now();
        let paused = loop {
            let probe = probe(&workers);
            if probe.recv_timeout(4 * CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                break probe;
            }
            assert!(begun.elapsed() < LIMIT, "the workers do not pause");
            std::thread::sleep(CHECK_INTERVAL / 5);
        };
        drop(slow_request);
        paused.recv_timeout(LIMIT).unwrap();
    }
}
