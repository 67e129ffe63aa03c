//! Finds the programs under test, those of the same build as the running test, and others that tests use.

use std::path::PathBuf;
use std::process::Command;

/// Path of a program of this build (`cairnctl`, `cairn-meta`, …), next to the folder of the test. `CAIRN_PROGRAMS`
/// names another directory, to see a test fail on older programs.
///
/// # Panics
/// If it was not built: the message says how.
pub fn program(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a process knows its program");
    let folder = own.ancestors().nth(2).expect("tests run from target/PROFILE/deps");
    let path = std::env::var_os("CAIRN_PROGRAMS").map_or_else(|| folder.to_owned(), PathBuf::from).join(name);
    assert!(path.exists(), "{} is not built; first run: cargo build --release --bins", path.display());
    path
}

/// Runs a program that has to succeed.
///
/// # Panics
/// If it does not: the message shows what it said.
pub fn run(command: &mut Command) {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Whether this machine has Python with SQLite: tests of databases are left out where it has not.
pub fn has_sqlite() -> bool {
    Command::new("python3").args(["-c", "import sqlite3"]).status().is_ok_and(|status| status.success())
}
