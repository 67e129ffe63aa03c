//! An unmount must not wait for servers that are gone: `umount` looks at the mount point first, and
//! goes on when that look fails. So a program that unmounts gets its ETIMEDOUT early; everybody else
//! waits as long as every call does. Nobody gets an old answer (P1). Nor does the kernel wait at an unmount until
//! everything is stored; so that is done before `umount` gets to it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cairn_common::client::ClientError;
use cairn_common::ids::RequestId;

use crate::filesystem::Filesystem;
use crate::outlive::{Bound, keep, outlive};

/// How long a program that unmounts waits for an answer about the mount point.
const PATIENCE: Duration = Duration::from_millis(1500);
/// What such programs are called: the kernel keeps 15 bytes.
const PROGRAMS: [&str; 6] = ["umount", "fusermount3", "fusermount", "umount.fuse", "umount.fuse.cai", "umount.cairn"];

/// The core, if it has something to store and the process `pid` is there to unmount: all that asks for the space first.
pub(super) fn unstored_at_unmount(core: Arc<Filesystem>, pid: u32) -> Option<Arc<Filesystem>> {
    (core.files.any_dirty() && unmounts(pid)).then_some(core)
}

/// Stores everything that is pending. While data moves, that takes as long as it takes; where nothing moves, whoever
/// unmounts is not kept for long.
pub(super) async fn store_for_unmount(core: Arc<Filesystem>, bound: Bound) -> Result<(), ClientError> {
    let flush = async move { core.flush_all(RequestId::random()).await };
    outlive(bound.of(PATIENCE), "the flush before an unmount", flush, keep).await
}

/// Waits for `work`, but not for long if the process `pid` is there to unmount.
pub(super) async fn bounded_for_unmount<T>(
    pid: u32,
    what: &'static str,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    tokio::pin!(work);
    match tokio::time::timeout(PATIENCE, &mut work).await {
        Ok(result) => result,
        Err(_) if unmounts(pid) => {
            let tried = "an unmount does not wait longer".to_owned();
            Err(ClientError::TimedOut { what, waited: PATIENCE, tried })
        }
        Err(_) => work.await,
    }
}

fn unmounts(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| PROGRAMS.contains(&name.trim_end()))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_program_that_unmounts_is_answered_early() {
        let late = || async {
            tokio::time::sleep(PATIENCE + Duration::from_millis(300)).await;
            Ok(7)
        };
        assert_eq!(bounded_for_unmount(std::process::id(), "x", late()).await, Ok(7));
        // The kernel names a process after its file.
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("umount");
        std::fs::copy("/bin/sleep", &program).unwrap();
        let mut umount = Command::new(&program).arg("60").spawn().unwrap();
        let answer = bounded_for_unmount(umount.id(), "x", late()).await;
        umount.kill().unwrap();
        umount.wait().unwrap();
        assert!(matches!(answer, Err(ClientError::TimedOut { .. })), "{answer:?}");
    }
}
