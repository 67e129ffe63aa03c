//! The only place where the adapter reads about threads in /proc. Every read can fail, for example because the thread
//! is in another PID namespace, or because the client may not trace it. `docs/design/kernel-limits.md` states what each
//! caller does then.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::LazyLock;

/// Whether /proc belongs to the client's own PID namespace. The thread IDs in the kernel's requests refer to that
/// namespace. If /proc belongs to another namespace, it shows different threads under the same IDs.
static IS_OURS: LazyLock<bool> = LazyLock::new(|| {
    let is_ours = fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == &*std::process::id().to_string());
    if !is_ours {
        tracing::warn!("/proc belongs to another PID namespace, so the client cannot identify its callers");
    }
    is_ours
});

/// Returns whether the client can inspect any thread by its ID.
pub(crate) fn sees_callers() -> bool {
    *IS_OURS
}

/// Returns the path of a thread's file.
pub(crate) fn path(thread: u32, name: &str) -> io::Result<PathBuf> {
    if sees_callers() { Ok(format!("/proc/{thread}/{name}").into()) } else { Err(io::ErrorKind::Unsupported.into()) }
}

/// Reads a thread's file. The name of a thread need not be UTF-8.
pub(crate) fn read(thread: u32, name: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path(thread, name)?)?).into_owned())
}

/// Opens a file of the calling thread.
pub(crate) fn open_own(name: &str) -> Option<File> {
    File::open(format!("/proc/thread-self/{name}")).ok()
}

/// Returns a field of a `stat` file, by its number in proc_pid_stat(5). Field 2 may contain any byte.
pub(crate) fn stat_field(stat: &str, number: usize) -> Option<&str> {
    stat.rsplit_once(") ")?.1.split(' ').nth(number - 3)
}

/// Returns the directories of the client's own threads.
pub(crate) fn own_threads() -> Vec<PathBuf> {
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
