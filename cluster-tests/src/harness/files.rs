//! File operations that many tests need, and the logs of programs.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_runtime::config::NodeConfig;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The number of lines of each log that a failed test shows.
const LOG_LINES: usize = 60;

/// Opens a file for reading and writing, and creates it if it does not exist.
#[track_caller]
pub fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).expect("open")
}

/// Calls `fsync` on a file or a directory. For a directory, a client stores everything that it has buffered.
#[track_caller]
pub fn sync(path: impl AsRef<Path>) {
    File::open(path).and_then(|file| file.sync_all()).expect("fsync");
}

/// Writes a file, closes it, and then syncs it.
#[track_caller]
pub fn write_synced(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) {
    fs::write(&path, bytes).expect("write");
    sync(path);
}

/// Writes the configuration file of a program.
pub fn write_config(path: impl AsRef<Path>, config: &NodeConfig) {
    fs::write(path, config.to_toml().expect("TOML")).expect("write");
}

/// Returns whether any file below a directory contains the text.
pub fn any_file_contains(directory: &Path, text: &str) -> bool {
    Command::new("grep").args(["-rqsaF", text]).arg(directory).status().expect("grep starts").success()
}

/// Returns the full path of a file or a directory in the repository. The repository is located when the test runs, so
/// that several checkouts can use one build.
pub fn repository(path: &str) -> PathBuf {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("Cargo starts the test"));
    let root = package.ancestors().find(|directory| directory.join("Cargo.lock").exists());
    root.expect("the package lies in the workspace").join(path)
}

/// Writes a file of the repository. `deploy/test` runs in a copy of the sources, so the original is written too.
pub fn write_to_repository(file: &Path, text: &str) {
    let relative = file.strip_prefix(repository("")).expect("a file of the repository");
    for root in std::env::var_os("CAIRN_CHECKOUT").map(PathBuf::from).into_iter().chain([repository("")]) {
        std::fs::write(root.join(relative), text).expect("write");
    }
}

/// Returns the sorted names in a directory.
#[track_caller]
pub fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").file_name());
    let mut names = Vec::from_iter(entries.map(|name| name.into_string().expect("UTF-8")));
    names.sort();
    names
}

/// Returns the error number of a call that has failed.
pub fn errno<T>(result: io::Result<T>) -> Option<i32> {
    result.err().and_then(|error| error.raw_os_error())
}

/// Raises this process's limit of open files to the hard limit.
pub fn allow_many_open_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("setrlimit");
}

/// Returns the text of a log, which is empty if the file does not exist yet.
pub fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Prints the end of a log.
pub fn show_log(path: &Path) {
    let log = read_log(path);
    let lines = Vec::from_iter(log.lines());
    eprintln!("--- end of {}\n{}", path.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
}
