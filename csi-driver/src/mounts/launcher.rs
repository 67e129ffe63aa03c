//! Starts mount processes.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cairn_runtime::config::RECOVERY_DIR_VARIABLE;
use cairn_runtime::held_mount::{HeldMount, SAVE_CHANGES};
use tokio::process::Child;

use crate::holding::{Staging, mount_table};
use crate::other_programs;

/// Where a new process gets its connection to the kernel from.
pub(super) enum Start {
    /// It mounts the volume.
    Mount,
    /// It takes over from the process that serves the mount.
    TakeOver,
    /// It continues with the descriptors of a mount that has no process.
    Resume(HeldMount),
    /// It only saves the buffered changes of a mount that has ended without a process.
    SaveChanges(HeldMount),
}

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

    /// Starts a process that shares this process's log and can outlive it. Returns the process with its ID.
    pub(super) fn start(&self, staging: &Staging, socket: &Path, start: Start) -> io::Result<(Child, u32)> {
        let mut command = Command::new(&self.program);
        command.arg("--config").arg(&self.config).arg("--handover-socket").arg(socket);
        command.arg(format!("--folder-inode={}", staging.inode));
        command.arg(format!("--source={}", mount_table::source_for(&staging.id)));
        command.args(["--nosuid", "--nodev"]).args(&staging.flags).stdin(Stdio::null()).env_remove("NOTIFY_SOCKET");
        command.env(RECOVERY_DIR_VARIABLE, &self.recovery);
        command.args(match start {
            Start::Mount => None,
            Start::TakeOver | Start::Resume(_) => Some("--take-over"),
            Start::SaveChanges(_) => Some(SAVE_CHANGES),
        });
        if let Start::Resume(held) | Start::SaveChanges(held) = start {
            held.pass_to(&mut command)?;
        }
        command.arg(&staging.path);
        // In its own process group, the process does not receive the signals of a terminal.
        let child = tokio::process::Command::from(command).process_group(0).spawn();
        let child =
            child.map_err(|error| io::Error::other(format!("cannot run {}: {error}", self.program.display())))?;
        let pid = child.id().expect("a child has an ID until it is waited for");
        Ok((child, pid))
    }
}
