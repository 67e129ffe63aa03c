//! Builds the command lines of mount processes, and runs `cairn-mount` for the tasks that mount nothing.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use cairn_runtime::cache_arguments::CacheArguments;
use cairn_runtime::config::RECOVERY_DIR_VARIABLE;
use cairn_runtime::held_mount::HeldMount;
use cairn_runtime::supervision::{self, CHECK_STORED, ClientProcess, SAVE_CHANGES};
use tokio::time::sleep;

use crate::holding::{Staging, Volume, mount_table};
use crate::other_programs;

/// How long a process may take to answer a question for which it needs no server.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Launcher {
    program: PathBuf,
    config: PathBuf,
    /// The recovery directory. It lies in the state directory, which outlives the pod.
    recovery: PathBuf,
    /// The flags for the disk cache.
    cache: Vec<OsString>,
}

impl Launcher {
    pub(crate) fn new(state: &Path, config: PathBuf) -> Self {
        let recovery = state.join("recovery");
        Self {
            program: other_programs::sibling("cairn-mount"),
            config,
            recovery: std::path::absolute(&recovery).unwrap_or(recovery),
            cache: Vec::new(),
        }
    }

    /// Gives all mount processes a disk cache. It is no part of a volume's staging, so a new pod changes it for the
    /// volumes that it takes over.
    pub(crate) fn with_cache(self, cache: &CacheArguments) -> Self {
        Self { cache: cache.flags(), ..self }
    }

    /// Returns the command for a process that shares this process's log and can outlive it. Without a `flag`, the
    /// process mounts the volume.
    pub(super) fn command(&self, staging: &Staging, socket: &Path, flag: Option<&str>) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--config").arg(&self.config).arg("--handover-socket").arg(socket);
        command.arg(format!("--folder-inode={}", staging.inode));
        command.arg(format!("--source={}", mount_table::source_for(&staging.id)));
        command.args(["--nosuid", "--nodev"]).args(&staging.flags).stdin(Stdio::null()).env_remove("NOTIFY_SOCKET");
        command.env(RECOVERY_DIR_VARIABLE, &self.recovery);
        command.args(&self.cache).args(flag).arg(&staging.path);
        // In its own process group, the process does not receive the signals of a terminal.
        command.process_group(0);
        command
    }

    /// Checks that the program can run at all.
    pub(super) async fn check(&self) -> io::Result<()> {
        let mut command = Command::new(&self.program);
        command.arg("--version").stdin(Stdio::null()).stdout(Stdio::null());
        succeeds(ClientProcess::spawn(command, None)?).await
    }

    /// Returns whether the previous process of a volume is known to have left no changes behind.
    pub(crate) async fn has_stored_all(&self, volume: &Volume) -> bool {
        let command = self.command(&volume.staging, &volume.socket, Some(CHECK_STORED));
        let Ok(process) = volume.descriptors().and_then(|held| ClientProcess::spawn(command, Some(&held))) else {
            return false;
        };
        succeeds(process).await.is_ok()
    }

    /// Saves the changes of a mount that has ended without a process in the recovery directory.
    pub(crate) async fn save_changes(self, volume: Arc<Volume>, held: HeldMount) {
        let command = self.command(&volume.staging, &volume.socket, Some(SAVE_CHANGES));
        if let Err(error) = supervision::save_changes(command, held).await {
            tracing::error!(volume = volume.staging.id, %error, "cannot save the volume's buffered changes");
        }
    }
}

async fn succeeds(mut process: ClientProcess) -> io::Result<()> {
    match process.until(sleep(CHECK_TIMEOUT)).await? {
        Err(status) if status.success() => Ok(()),
        Err(status) => Err(io::Error::other(format!("cairn-mount failed ({status})"))),
        Ok(()) => process.kill().and(Err(io::ErrorKind::TimedOut.into())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    async fn outcome(script: &str) -> io::Result<()> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        succeeds(ClientProcess::spawn(command, None)?).await
    }

    #[tokio::test]
    async fn a_check_fails_unless_its_process_succeeds_in_time() {
        outcome("exit 0").await.unwrap();
        assert!(outcome("exit 3").await.unwrap_err().to_string().contains("exit status: 3"));
        tokio::time::pause();
        let begun = Instant::now();
        assert_eq!(outcome("exec sleep 60").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(begun.elapsed().as_secs(), CHECK_TIMEOUT.as_secs());
    }
}
