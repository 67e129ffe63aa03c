//! Builds the command lines of mount processes.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_runtime::config::RECOVERY_DIR_VARIABLE;

use crate::holding::{Staging, mount_table};
use crate::other_programs;

pub(super) struct Launcher {
    program: PathBuf,
    config: PathBuf,
    /// The recovery directory. It lies in the state directory, which outlives the pod.
    recovery: PathBuf,
}

impl Launcher {
    pub(super) fn new(state: &Path, config: PathBuf) -> Self {
        let recovery = state.join("recovery");
        Self {
            program: other_programs::sibling("cairn-mount"),
            config,
            recovery: std::path::absolute(&recovery).unwrap_or(recovery),
        }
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
        command.args(flag).arg(&staging.path);
        // In its own process group, the process does not receive the signals of a terminal.
        command.process_group(0);
        command
    }
}
