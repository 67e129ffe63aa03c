//! Finds the programs under test, the test tools, and other programs that tests use.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};

/// The programs that users run.
const PRODUCT: [&str; 6] = ["cairn-meta", "cairn-chunk", "cairn-mount", "cairn-s3", "cairn-csi", "cairnctl"];

/// Returns the directory of the running test's Cargo profile, which contains the programs and the test tools.
fn tools_directory() -> PathBuf {
    let own = std::env::current_exe().expect("a process knows its program");
    own.ancestors().nth(5).expect("tests run from target/PROFILE/build/PACKAGE/HASH/out").to_owned()
}

/// Returns the directory in which the scripts keep the optimized programs.
pub fn release_directory() -> PathBuf {
    tools_directory().parent().expect("a profile lies in Cargo's directory").with_file_name("release")
}

/// Returns the path of one of Cairn's programs or test tools. `CAIRN_PROGRAMS` can name another directory for
/// the programs.
///
/// # Panics
/// If the program was not built.
pub fn program(name: &str) -> PathBuf {
    let directory = if PRODUCT.contains(&name) {
        std::env::var_os("CAIRN_PROGRAMS").map_or_else(tools_directory, PathBuf::from)
    } else {
        tools_directory()
    };
    let path = directory.join(name);
    assert!(path.exists(), "{} is not built; run the test through deploy/test", path.display());
    path
}

/// Returns a command that runs `cairnctl` with these arguments.
pub fn cairnctl(arguments: &[&str]) -> Command {
    let mut command = Command::new(program("cairnctl"));
    command.args(arguments);
    command
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().expect("the program is installed");
    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(status.success(), "{command:?} has ended with {status}:\n{stdout}{stderr}");
    stdout
}

/// Runs a command, and returns its exit code and all of its output.
pub fn said(command: &mut Command) -> (i32, String) {
    let Output { status, stdout, stderr } = command.output().expect("the program is installed");
    (status.code().expect("no signal"), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

pub(super) fn spawn(mut command: Command) -> Child {
    command.spawn().expect("the program starts")
}

/// Checks that a program is in `PATH`.
///
/// # Panics
/// If it is not. The message names the Debian package that contains it.
pub fn require_program(name: &str, package: &str) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_installed = std::env::split_paths(&path).any(|directory| directory.join(name).is_file());
    assert!(is_installed, "this test needs {name}; install it with `apt-get install {package}`");
}

/// Checks that Python and its `sqlite3` module are installed.
///
/// # Panics
/// If they are not. The message says what to install.
pub fn require_sqlite() {
    let status = Command::new("python3").args(["-c", "import sqlite3"]).status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "this test needs Python with its sqlite3 module; install it with `apt-get install python3`"
    );
}

/// Returns a command that runs a shell script in a directory, and stops at the first failure.
pub fn shell(directory: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(directory).env("LC_ALL", "C");
    command
}
