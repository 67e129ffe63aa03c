//! The helpers that mount(8) and umount(8) run for the file system type `cairn`. The helpers are this same binary,
//! invoked as `mount.cairn`, `mount.fuse.cairn` or `umount.fuse.cairn`. A remount uses `mount.fuse.cairn`, because the
//! kernel's mount table shows the type as `fuse.cairn`. The exit statuses are those of mount(8).

mod log_target;
mod mount;
mod options;
mod original_options;
mod remount;
mod source;
pub(crate) mod unmount;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use cairn_runtime::telemetry;
use clap::{CommandFactory, Parser};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The reason why a helper failed. The variant determines the exit status.
#[derive(Debug)]
enum Failure {
    /// The helper was invoked incorrectly.
    Call(String),
    /// The mount or unmount failed.
    Mount(String),
}

/// Returns the entry point of the helper with this executable name, or `None` if the binary should run as the client.
pub fn called_as(program: &OsStr) -> Option<fn(Vec<OsString>) -> ExitCode> {
    match Path::new(program).file_name()?.to_str()? {
        "mount.cairn" | "mount.fuse.cairn" => Some(|arguments| end("mount.cairn", arguments, mount::mount)),
        "umount.cairn" | "umount.fuse.cairn" => Some(|arguments| end("umount.cairn", arguments, unmount::unmount)),
        _ => None,
    }
}

/// Returns the command-line definitions of the helpers, for their manual pages.
pub fn commands() -> [clap::Command; 2] {
    [mount::MountCall::command().name("mount.cairn"), unmount::UnmountCall::command().name("umount.fuse.cairn")]
}

fn end<C: Parser>(name: &str, arguments: Vec<OsString>, work: fn(C) -> Result<(), Failure>) -> ExitCode {
    let call = match C::try_parse_from(arguments) {
        Ok(call) => call,
        Err(error) => {
            // Help goes to standard output and is not an error. If printing fails, there is nowhere to report that.
            let _ = error.print();
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    let (status, reason) = match work(call) {
        Ok(()) => return ExitCode::SUCCESS,
        Err(Failure::Call(reason)) => (1, reason),
        Err(Failure::Mount(reason)) => (32, reason),
    };
    telemetry::print_error(format!("{name}: {reason}"));
    ExitCode::from(status)
}

/// Enters the mount namespace that was passed to mount(8) with -N, if any.
fn enter(namespace: Option<&Path>) -> Result<(), Failure> {
    let Some(path) = namespace else { return Ok(()) };
    let entered =
        File::open(path).and_then(|file| Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Mount))?));
    entered.map_err(|error| Failure::Mount(format!("cannot enter the mount namespace {}: {error}", path.display())))
}
