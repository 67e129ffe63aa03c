//! Closes the sessions of a command that is interrupted. Their leases and holds would otherwise stay until they expire.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client::api::Client;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

use crate::output;

/// How long the command tries to close its sessions.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The sessions of this process.
static SESSIONS: Mutex<Vec<Client>> = Mutex::new(Vec::new());
/// Has no permits, and is closed when a signal arrives.
static RUNNING: Semaphore = Semaphore::const_new(0);
static IS_VIEWER: AtomicBool = AtomicBool::new(false);

/// Declares that the command changes nothing, so that an interruption needs no warning.
pub(crate) fn end_quietly() {
    IS_VIEWER.store(true, Ordering::Relaxed);
}

/// Runs work in a session. After SIGINT, SIGTERM or SIGHUP, the work is canceled and the process ends.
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
    // A handler would defeat `nohup`.
    let hangup = Some(SignalKind::hangup()).filter(|kind| is_ignored(*kind) == Some(false));
    for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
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
            if !IS_VIEWER.load(Ordering::Relaxed) {
                output::remark(
                    "cairnctl: interrupted; if the command was making changes, they may be incomplete, so run it again",
                );
            }
            cairn_net::transport::quic::close_before_exit().await;
            cairn_runtime::exit::skip_handlers();
            std::process::exit(128 + kind.as_raw_value());
        });
    }
}

fn is_ignored(kind: SignalKind) -> Option<bool> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    Some(u64::from_str_radix(mask.trim(), 16).ok()? & (1 << (kind.as_raw_value() - 1)) != 0)
}
