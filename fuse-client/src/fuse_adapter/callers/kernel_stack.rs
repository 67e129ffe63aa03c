//! Tells from a thread's kernel stack why it asks for the attributes of a directory.
//!
//! Linux checks the permissions of a directory before it uses an entry in it, and again under the directory's lock
//! before it changes the directory. Both checks send the same GETATTR. Only the functions that are known to make the
//! second check count here, so an unknown or unreadable stack can only cost time.

use std::time::Duration;

use cairn_runtime::backoff::Backoff;
use cairn_runtime::blocking;

use super::procfs;

/// The pauses between checks of a thread that has sent its request, but does not sleep yet.
const POLL_INTERVALS: Backoff = Backoff::new(Duration::from_micros(100), Duration::from_millis(5));
/// The functions between a check of permissions and `fuse_permission`.
const WRAPPERS: [&str; 2] = ["inode_permission", "do_inode_permission"];
/// The functions that check permissions after the call has resolved its paths, and their callers, which take their place
/// if the compiler has inlined them. None of them uses a cached entry afterwards without another check.
const CHANGES: [&str; 20] = [
    "may_create",
    "may_create_dentry",
    "may_delete",
    "may_delete_dentry",
    "may_o_create",
    "lookup_open",
    "vfs_create",
    "vfs_link",
    "vfs_mkdir",
    "vfs_mknod",
    "vfs_rename",
    "vfs_rmdir",
    "vfs_symlink",
    "vfs_unlink",
    "may_setattr",
    "notify_change",
    "xattr_permission",
    "__vfs_setxattr_locked",
    "__vfs_removexattr_locked",
    "vfs_tmpfile",
];

/// Returns whether a thread waits for the check that precedes a change, or `None` if its stack cannot be read, which
/// needs CAP_SYS_ADMIN. The result means nothing once the thread's request has been answered.
pub(crate) async fn checks_a_change(thread: u32) -> Option<bool> {
    let mut pauses = POLL_INTERVALS;
    loop {
        // The stack of a running thread may be that of an earlier call. Once it sleeps, it stays in this one.
        let read = move || match procfs::stat_field(&procfs::read(thread, "stat").ok()?, 3)? {
            "R" => Some(String::new()),
            _ => procfs::read(thread, "stack").ok(),
        };
        let stack = blocking::run(read).await.ok()??;
        if stack.contains("fuse_") {
            return Some(is_change(&stack));
        }
        tokio::time::sleep(pauses.next_delay()).await;
    }
}

/// Parses /proc/TID/stack, which begins with the innermost function.
fn is_change(stack: &str) -> bool {
    let functions = stack.lines().map(|line| line.split([' ', '+', '.']).nth(1).unwrap_or_default());
    let mut callers = functions.skip_while(|function| *function != "fuse_permission").skip(1);
    callers.find(|function| !WRAPPERS.contains(function)).is_some_and(|function| CHANGES.contains(&function))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below(callers: &[&str]) -> bool {
        let fuse = ["request_wait_answer", "fuse_do_getattr", "fuse_permission"];
        let fuse = fuse.iter().map(|function| format!("[<0>] {function}+0x5d/0xd0 [fuse]\n"));
        is_change(&String::from_iter(fuse.chain(callers.iter().map(|function| format!("[<0>] {function}+0x1/0x2\n")))))
    }

    #[test]
    fn only_the_direct_caller_of_the_check_shows_a_change() {
        assert!(below(&["inode_permission", "vfs_mkdir", "do_mkdirat"]));
        assert!(below(&["inode_permission", "lookup_open.isra.0", "path_openat"]));
        assert!(below(&["may_delete_dentry", "vfs_rename"]));
        assert!(!below(&["inode_permission", "link_path_walk.part.0", "path_parentat", "do_mkdirat"]));
        assert!(!below(&["inode_permission", "lookup_one", "ovl_create_upper", "vfs_mkdir"]), "an entry is used next");
        assert!(!below(&["inode_permission", "path_openat"]), "a path walk could be inlined there");
        assert!(!below(&["inode_permission"]));
        assert!(!is_change("[<0>] fuse_do_getattr+0x1/0x2\n[<0>] vfs_mkdir+0x1/0x2\n") && !is_change(""));
    }

    #[tokio::test]
    async fn a_thread_that_cannot_be_seen_has_no_stack() {
        assert_eq!(checks_a_change(0).await, None);
    }
}
