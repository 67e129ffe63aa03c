//! Finds Cairn's programs, and runs them and those of the operating system.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{ControlError, FileContext};

/// Returns the path of a Cairn binary in the same directory as the running executable.
pub(crate) fn program(name: &str) -> Result<PathBuf, ControlError> {
    let own = std::env::current_exe().doing("find", "/proc/self/exe")?;
    let path = own.with_file_name(name);
    if path.is_file() { Ok(path) } else { Err(ControlError::NoProgram { path }) }
}

/// Changes the owner of `path` to the owner of `directory`, if that directory exists. This is needed because servers do
/// not run as root.
pub(crate) fn copy_owner(path: &Path, directory: &Path, is_recursive: bool) -> Result<(), ControlError> {
    if !directory.exists() {
        return Ok(());
    }
    let mut command = Command::new("chown");
    command.args(is_recursive.then_some("-R")).arg("--reference").arg(directory).arg(path);
    run("chown", &mut command)
}

/// Runs a program. If the program fails, the returned error contains the program's standard error output.
pub(crate) fn run(name: &str, command: &mut Command) -> Result<(), ControlError> {
    output_of(name, command).map(drop)
}

/// Runs a program like [`run`], and returns its standard output.
pub(crate) fn output_of(name: &str, command: &mut Command) -> Result<String, ControlError> {
    let output = command.output().doing("run", command.get_program().to_owned())?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(ControlError::failed(name, format!("{}: {stderr}", output.status)))
}
