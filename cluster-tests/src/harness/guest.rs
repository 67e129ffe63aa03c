//! Runs tests of the current executable under another Linux kernel.

use std::process::Command;

use super::files::repository;
use super::programs::{program, said};

/// Runs a command as the user `$0`. As on Ubuntu, an ordinary user's client may not trace its callers. The guest's
/// changes of the machine's files stay in its memory.
const AS_USER: &str = r#"
for path in "$BIN/." "$PWD/." "$1"; do
    until path=$(dirname "$path"); [ "$path" = / ]; do chmod o+x "$path"; done
done
echo user:x:1001:1001::/:/bin/sh >>/etc/passwd
echo 1 >/proc/sys/kernel/yama/ptrace_scope || :
export HOME=$TMPDIR
exec setpriv --reuid "$0" --regid "$0" --clear-groups "$@"
"#;

/// Checks that these tests pass in a guest of `deploy/guest-kernel`, for root or for the user 1001. A guest is slow, so
/// they have their smallest size.
pub fn pass_in_guest(kernel: &str, user: u32, tests: &[&str]) {
    let mut guest = Command::new(repository("deploy/guest-kernel"));
    guest.env("BIN", program("cairnctl").parent().expect("a directory"));
    guest.env("KEEP", "CARGO_MANIFEST_DIR CAIRN_PROGRAMS CAIRN_SEED");
    guest.args([kernel, "bash", "-ec", AS_USER, &user.to_string()]).arg(std::env::current_exe().expect("a path"));
    let (status, text) = said(guest.args(["--test-threads=1", "--exact"]).args(tests));
    assert!(status == 0 && text.contains(&format!("ok. {} passed", tests.len())), "{text}");
}
