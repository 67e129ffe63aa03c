//! Starts and watches the `cairn-mount` processes of a holder (`docs/design/handover.md`). Each holder decides for
//! itself when it starts a successor, and when it gives a mount up.

use std::io;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use crate::held_mount::HeldMount;
use crate::mount_control::{self, Watch};

/// The flag that makes a client take an existing mount over.
pub const TAKE_OVER: &str = "--take-over";
/// The flag of the process that [`save_changes`] starts.
pub const SAVE_CHANGES: &str = "--save-changes";
/// The flag of a process that exits with status 0 if the mount that it is given has no changes that are not stored.
pub const CHECK_STORED: &str = "--check-stored";
/// How long a process that saves changes may go without reading or writing anything. Its longest silent step is a sync,
/// and a disk that writes 6 MB/s syncs the data of a full journal within this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// A client that is a child of this process. It continues to run if this value is dropped.
#[derive(Debug)]
pub struct ClientProcess {
    child: Child,
    pid: u32,
}

/// A client's socket, the descriptors of its mount, and the connection that reports its ending.
pub type Served = (PathBuf, HeldMount, Watch);

impl ClientProcess {
    /// Starts a client. `held` has the descriptors of its mount, if no running client can pass them on.
    pub fn spawn(mut command: Command, held: Option<&HeldMount>) -> io::Result<Self> {
        if let Some(held) = held {
            held.pass_to(&mut command)?;
        }
        let program = PathBuf::from(command.get_program());
        let child = tokio::process::Command::from(command).spawn();
        let child = child.map_err(|error| io::Error::other(format!("cannot run {}: {error}", program.display())))?;
        Ok(Self { pid: child.id().expect("a child has an ID until it is waited for"), child })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Kills the process without waiting for its exit, which a thread that hangs in the kernel can delay.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.start_kill()
    }

    /// Waits for an event. Returns the exit status instead if the process exits first.
    pub async fn until<T>(&mut self, event: impl Future<Output = T>) -> io::Result<Result<T, ExitStatus>> {
        tokio::select! {
            biased;
            outcome = event => Ok(Ok(outcome)),
            status = self.child.wait() => status.map(Err),
        }
    }

    /// Waits until the process serves a mount or exits. `socket` returns its socket, if that is known by now.
    pub async fn until_serving(
        &mut self,
        interval: Duration,
        socket: impl Fn() -> Option<PathBuf>,
    ) -> io::Result<Result<Served, ExitStatus>> {
        let pid = self.pid;
        let serving = async move {
            loop {
                if let Some(socket) = socket()
                    && let Ok((held, watch)) = mount_control::watch(&socket).await
                    // Until the process has mounted, the socket can belong to another mount at the same path.
                    && watch.pid() == pid
                {
                    return (socket, held, watch);
                }
                sleep(interval).await;
            }
        };
        self.until(serving).await
    }

    /// Waits for a process that saves changes. Kills it if `progress` returns the same value after [`STALL_TIMEOUT`].
    async fn until_saved(mut self, mut progress: impl FnMut(u32) -> Vec<u8>) -> io::Result<()> {
        let mut before = progress(self.pid);
        let how = loop {
            if let Ok(status) = timeout(STALL_TIMEOUT, self.child.wait()).await {
                match status? {
                    status if status.success() => return Ok(()),
                    status => break format!("has failed ({status}); see its messages in this log"),
                }
            }
            let now = progress(self.pid);
            if now == before {
                self.kill()?;
                break format!("has written nothing for {STALL_TIMEOUT:?}; check the disk of the recovery directory");
            }
            before = now;
        };
        let remedy = "have the applications write the files again that they had not synced";
        Err(io::Error::other(format!("cairn-mount {SAVE_CHANGES} {how}, and {remedy}")))
    }
}

/// Gives a mount up, and has its buffered changes saved in the recovery directory. `command` must have the flag
/// [`SAVE_CHANGES`]. The wait has no limit as long as the process makes progress.
pub async fn save_changes(command: Command, held: HeldMount) -> io::Result<()> {
    let process = ClientProcess::spawn(command, Some(&held))?;
    // The calls of applications may be waiting until every copy of the connection is closed.
    drop(held);
    process.until_saved(io_counters).await
}

/// Returns a text that changes whenever a process reads or writes. It is empty if the kernel does not count that.
fn io_counters(pid: u32) -> Vec<u8> {
    std::fs::read(format!("/proc/{pid}/io")).unwrap_or_default()
}

/// Sends a signal to a client, and returns whether the process has received it.
pub fn signal(pid: u32, signal: Signal) -> bool {
    Pid::from_raw(pid.cast_signed()).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    fn shell(script: &str) -> ClientProcess {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        ClientProcess::spawn(command, None).unwrap()
    }

    #[tokio::test]
    async fn a_save_that_fails_is_reported_with_its_status() {
        shell("exit 0").until_saved(io_counters).await.unwrap();
        let error = shell("exit 3").until_saved(io_counters).await.unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.contains("write the files again"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_save_is_ended_only_when_it_makes_no_progress() {
        for busy_periods in [0, 5] {
            let (begun, mut periods) = (Instant::now(), 0..=u8::MAX);
            let progress = |_| vec![periods.next().unwrap().min(busy_periods)];
            let error = shell("exec sleep 60").until_saved(progress).await.unwrap_err().to_string();
            assert!(error.contains("has written nothing"), "{error}");
            assert_eq!(begun.elapsed().as_secs(), STALL_TIMEOUT.as_secs() * u64::from(busy_periods + 1));
        }
    }
}
