//! Starts further clients with the command line of this process.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use cairn_runtime::supervision::TAKE_OVER;

use crate::background;

/// The command line of this process.
#[derive(Clone, Debug)]
pub struct OwnCommand {
    program: PathBuf,
    name: OsString,
    arguments: Vec<OsString>,
}

impl OwnCommand {
    /// Records the command line. Must be called at the start, because an upgrade later replaces the program's file.
    pub fn new(called: &[OsString]) -> Self {
        let name = called.first().cloned().unwrap_or_default();
        // An absolute name is kept, because it may be a symbolic link that an upgrade points to a new version.
        let program = PathBuf::from(&name);
        let program = if program.is_absolute() { program } else { std::env::current_exe().unwrap_or(program) };
        Self { program, name, arguments: called.iter().skip(1).cloned().collect() }
    }

    /// Returns a command that has the flags `added`, and lacks the flags `removed`. None of them takes a value.
    pub fn command(&self, added: &[&str], removed: &[&str]) -> Command {
        let end = self.arguments.iter().position(|argument| argument == "--").unwrap_or(self.arguments.len());
        let (flags, rest) = self.arguments.split_at(end);
        let kept = flags.iter().filter(|flag| !added.iter().chain(removed).any(|changed| flag == changed));
        let mut command = Command::new(&self.program);
        command.arg0(&self.name).args(added).args(kept).args(rest).stdin(Stdio::null());
        command
    }

    /// Starts a client that takes the mount over from this process. Returns only if that client fails, with the reason.
    pub async fn run_successor(&self) -> String {
        let mut command = tokio::process::Command::from(self.command(&[TAKE_OVER, background::FLAG], &[]));
        let exited = async { command.stdout(Stdio::piped()).spawn()?.wait_with_output().await };
        match exited.await {
            Ok(output) if output.stdout.is_empty() => {
                format!("the new client has exited ({}); see its log", output.status)
            }
            Ok(output) => format!("the new client has failed: {}", String::from_utf8_lossy(&output.stdout).trim_end()),
            Err(error) => format!("cannot start {}: {error}", self.program.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_changed_only_before_the_separator() {
        let called = ["/bin/mount", "--old", "--new", "--config", "a", "--", "--old"].map(OsString::from);
        let command = OwnCommand::new(&called).command(&["--new"], &["--old"]);
        assert_eq!(command.get_program(), "/bin/mount");
        assert_eq!(Vec::from_iter(command.get_args()), ["--new", "--config", "a", "--", "--old"]);
    }
}
