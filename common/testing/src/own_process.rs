//! Isolates a test that depends on the state of its whole process, such as metrics or resource limits. `cargo test` runs
//! many tests in one process.

use std::process::Command;

/// Marks the process that runs only one test.
const MARK: &str = "CAIRN_TEST_OWN_PROCESS";

/// Runs the calling test in a process of its own, and returns true; the caller must then return. In that process, it
/// returns false. Call it first, on the test's own thread.
///
/// # Panics
/// If the test fails.
#[must_use]
pub fn passed_in_own_process() -> bool {
    if std::env::var_os(MARK).is_some() {
        return false;
    }
    let thread = std::thread::current();
    let mut test = Command::new(std::env::current_exe().expect("a process knows its program"));
    test.args(["--exact", thread.name().expect("the thread is named after its test")]).env(MARK, "1");
    let output = test.output().expect("the test starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains(" 1 passed;"), "{text}");
    true
}
