//! Starts the client in the background. The parent process waits until the mount is ready, or until the client reports
//! why mounting failed. This module implements both the parent's side and the client's side. The two processes
//! communicate over the client's standard output, which nothing else uses.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::{Command, Stdio};

use rustix::process::{Signal, set_parent_process_death_signal, setsid};

/// The message that the client sends when the mount is ready.
const SERVES: &str = "serves\n";

/// The flag that starts the client in the background.
pub const FLAG: &str = "--in-background";

/// Starts a client that logs to `log`, and waits until the mount is ready. Returns the client's process ID, or the
/// reason why mounting failed.
pub fn start(mut command: Command, log: OwnedFd, shown_log: &str) -> Result<u32, String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).current_dir("/");
    // A service manager may be waiting for this process. Remove its socket from the environment, so that the client
    // process cannot notify it.
    command.env_remove("NOTIFY_SOCKET");
    let mut child = command.spawn().map_err(|error| format!("cannot start cairn-mount: {error}"))?;
    let mut said = String::new();
    let read = child.stdout.take().map(|mut output| output.read_to_string(&mut said));
    match said.strip_suffix(SERVES) {
        Some(_) => Ok(child.id()),
        None if said.is_empty() => {
            let ended = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
            let more = read.and_then(Result::err).map(|error| format!(" ({error})")).unwrap_or_default();
            Err(format!("cairn-mount exited without an error message ({ended}){more}; see its log: {shown_log}"))
        }
        None => Err(said.trim_end().to_owned()),
    }
}

/// The client's connection to the parent process that waits for it.
#[derive(Debug, Default)]
pub struct Waiting {
    output: Option<File>,
    /// Whether the parent is the previous client of the mount, which waits only for the reason of a failure.
    is_predecessor: bool,
}

impl Waiting {
    /// Takes over standard output if a parent is waiting. Must be called on the main thread, before other threads
    /// start.
    pub fn for_this_program(is_awaited: bool, is_predecessor: bool) -> io::Result<Self> {
        if !is_awaited {
            return Ok(Self::default());
        }
        // The client asks the kernel for a SIGTERM when the parent exits. The mount therefore cannot appear after the
        // parent has stopped waiting. The client stays in the parent's process group until the file system is mounted.
        // If systemd's automounter manages the mount point, the kernel lets only that process group access the mount
        // point.
        if !is_predecessor {
            set_parent_process_death_signal(Some(Signal::TERM))?;
        }
        let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let nowhere = File::options().write(true).open("/dev/null")?;
        // SAFETY: both descriptors are open, and no other code owns the descriptor that is replaced.
        if unsafe { libc::dup2(nowhere.as_raw_fd(), libc::STDOUT_FILENO) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { output: Some(output), is_predecessor })
    }

    /// Reports that the mount is ready, and detaches from the parent. Must be called on the main thread.
    pub fn serves(&mut self) -> io::Result<()> {
        let Some(mut output) = self.output.take().filter(|_| !self.is_predecessor) else { return Ok(()) };
        set_parent_process_death_signal(None)?;
        // The client leaves the terminal's session, so that it receives no signals from the terminal.
        setsid()?;
        output.write_all(SERVES.as_bytes())
    }

    /// Reports that the mount has failed.
    pub fn failed(&mut self, reason: &str) {
        // If the parent has stopped waiting, the log still has the reason.
        let _ = self.output.take().map(|mut output| output.write_all(reason.as_bytes()));
    }
}
