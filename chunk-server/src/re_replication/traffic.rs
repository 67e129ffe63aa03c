//! Counts the client requests in progress, so that background work can yield to them.

use std::mem::DropGuard;
use std::time::Duration;

use tokio::sync::watch;

/// The maximum time that background work waits for all client requests to finish.
const MAX_YIELD: Duration = Duration::from_millis(50);

/// The number of client requests in progress, which the service and the background tasks share.
#[derive(Default)]
pub struct Traffic {
    requests: watch::Sender<usize>,
}

impl Traffic {
    /// Counts a request until the guard is dropped.
    pub fn begin(&self) -> impl Drop + '_ {
        self.requests.send_modify(|requests| *requests += 1);
        DropGuard::new(&self.requests, |requests| requests.send_modify(|requests| *requests -= 1))
    }

    /// Waits until no client request is in progress, but at most for [`MAX_YIELD`].
    pub async fn quiet(&self) {
        let mut requests = self.requests.subscribe();
        // After the timeout, the work continues anyway, because repair must not starve.
        let _ = tokio::time::timeout(MAX_YIELD, requests.wait_for(|requests| *requests == 0)).await;
    }
}
