//! Closes the sessions of a command that is interrupted. Their leases and holds would otherwise stay until they expire.

use std::sync::Mutex;
use std::time::Duration;

use cairn_client::api::Client;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

/// How long the command tries to close its sessions.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The sessions of this process.
static SESSIONS: Mutex<Vec<Client>> = Mutex::new(Vec::new());
/// Has no permits, and is closed when a signal arrives.
static RUNNING: Semaphore = Semaphore::const_new(0);

/// Runs work in a session. After SIGINT or SIGTERM, the work is canceled and the process ends.
pub(crate) async fn guard<T>(client: &Client, work: impl Future<Output = T>) -> T {
    register(client);
    tokio::select! {
        biased;
        _ = RUNNING.acquire() => {}
        outcome = work => return outcome,
    }
    std::future::pending().await
}

fn register(client: &Client) {
    let mut sessions = SESSIONS.lock().expect("no holder of the lock panics");
    sessions.push(client.clone());
    if sessions.len() > 1 {
        return;
    }
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let Ok(mut signals) = signal(kind) else { continue };
        // The command's own thread may be blocked on a pipe.
        cairn_runtime::task::spawn(async move {
            if signals.recv().await.is_none() {
                return;
            }
            RUNNING.close();
            let sessions = SESSIONS.lock().expect("no holder of the lock panics").clone();
            let closing = futures::future::join_all(sessions.iter().map(Client::close));
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
            eprintln!(
                "cairnctl: interrupted; if the command was making changes, they may be incomplete, so run it again"
            );
            std::process::exit(128 + kind.as_raw_value());
        });
    }
}
