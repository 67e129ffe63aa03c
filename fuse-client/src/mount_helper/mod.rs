//! What mount(8) and umount(8) call for the file system type `cairn`: this program under the names `mount.cairn`,
//! `mount.fuse.cairn` and `umount.fuse.cairn`. The second is how the kernel's table calls a mount, so a remount comes
//! with it. Exit statuses are those of mount(8).

mod log_target;
mod mount;
mod options;
mod remount;
mod source;
mod unmount;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use cairn_common::telemetry;
use clap::{CommandFactory, Parser};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Why something was not done, and the exit status.
#[derive(Debug)]
enum Failure {
    /// It was called in a wrong way.
    Call(String),
    /// It could not be done.
    Mount(String),
}

/// What the program does under this name, if that is another thing than to serve a mount.
pub fn called_as(program: &OsStr) -> Option<fn(Vec<OsString>) -> ExitCode> {
    match Path::new(program).file_name()?.to_str()? {
        "mount.cairn" | "mount.fuse.cairn" => Some(|arguments| end("mount.cairn", arguments, mount::mount)),
        "umount.cairn" | "umount.fuse.cairn" => Some(|arguments| end("umount.cairn", arguments, unmount::unmount)),
        _ => None,
    }
}

/// The command lines under these names, for their manual pages.
pub fn commands() -> [clap::Command; 2] {
    [mount::MountCall::command().name("mount.cairn"), unmount::UnmountCall::command().name("umount.fuse.cairn")]
}

fn end<C: Parser>(name: &str, arguments: Vec<OsString>, work: fn(C) -> Result<(), Failure>) -> ExitCode {
    let call = match C::try_parse_from(arguments) {
        Ok(call) => call,
        Err(error) => {
            // Help goes to standard output, and is no error. There is nowhere else to say that it cannot be written.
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

/// Goes into another mount namespace, as mount(8) has been told with -N.
fn enter(namespace: Option<&Path>) -> Result<(), Failure> {
    let Some(path) = namespace else { return Ok(()) };
    let entered =
        File::open(path).and_then(|file| Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Mount))?));
    entered.map_err(|error| Failure::Mount(format!("cannot enter the mount namespace {}: {error}", path.display())))
}
