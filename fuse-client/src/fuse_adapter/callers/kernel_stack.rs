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
/// The functions that resolve a path, open a directory, or serve `stat` and `access`. No directory is locked meanwhile.
const LOOKS: [&str; 6] = ["link_path_walk", "may_open", "vfs_statx", "do_statx_fd", "vfs_fstat", "do_faccessat"];

/// Why a thread asks for the attributes of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It has the directory's lock, and is about to change the directory.
    Change,
    /// It does not have the lock.
    Look,
    /// Its stack shows neither.
    Unknown,
    /// Its stack cannot be read, which needs CAP_SYS_ADMIN.
    Hidden,
}

/// Returns why a thread waits. The result means nothing once the thread's request has been answered.
pub(crate) async fn purpose(thread: u32) -> Purpose {
    let mut pauses = POLL_INTERVALS;
    loop {
        // The stack of a running thread may be that of an earlier call. Once it sleeps, it stays in this one.
        let read = move || match procfs::stat_field(&procfs::read(thread, "stat").ok()?, 3)? {
            "R" => Some(String::new()),
            _ => procfs::read(thread, "stack").ok(),
        };
        let Ok(Some(stack)) = blocking::run(read).await else { return Purpose::Hidden };
        if stack.contains("fuse_") {
            return parse(&stack);
        }
        tokio::time::sleep(pauses.next_delay()).await;
    }
}

/// Parses /proc/TID/stack, which begins with the innermost function.
fn parse(stack: &str) -> Purpose {
    let mut functions = stack.lines().map(|line| line.split([' ', '+', '.']).nth(1).unwrap_or_default());
    let mut callers = functions.clone().skip_while(|function| *function != "fuse_permission").skip(1);
    if callers.find(|function| !WRAPPERS.contains(function)).is_some_and(|function| CHANGES.contains(&function)) {
        Purpose::Change
    } else if functions.any(|function| LOOKS.contains(&function)) {
        Purpose::Look
    } else {
        Purpose::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn below(callers: &[&str]) -> Purpose {
        let fuse = ["request_wait_answer", "fuse_do_getattr", "fuse_permission"];
        let fuse = fuse.iter().map(|function| format!("[<0>] {function}+0x5d/0xd0 [fuse]\n"));
        parse(&String::from_iter(fuse.chain(callers.iter().map(|function| format!("[<0>] {function}+0x1/0x2\n")))))
    }

    #[test]
    fn only_the_direct_caller_of_the_check_shows_a_change() {
        use Purpose::{Change, Look, Unknown};
        assert_eq!(below(&["inode_permission", "vfs_mkdir", "do_mkdirat"]), Change);
        assert_eq!(below(&["inode_permission", "lookup_open.isra.0", "path_openat"]), Change);
        assert_eq!(below(&["may_delete_dentry", "vfs_rename"]), Change);
        assert_eq!(below(&["inode_permission", "link_path_walk.part.0", "path_parentat", "do_mkdirat"]), Look);
        let overlay = ["inode_permission", "lookup_one", "ovl_create_upper", "vfs_mkdir"];
        assert_eq!(below(&overlay), Unknown, "an entry is used next");
        assert_eq!(below(&["inode_permission", "path_openat"]), Unknown, "a path walk could be inlined there");
        assert_eq!(below(&["inode_permission"]), Unknown);
        assert_eq!(parse("[<0>] fuse_do_getattr+0x1/0x2\n[<0>] vfs_statx+0x1/0x2\n"), Look);
        assert_eq!([parse("[<0>] fuse_do_getattr+0x1/0x2\n[<0>] vfs_mkdir+0x1/0x2\n"), parse("")], [Unknown; 2]);
    }

    #[tokio::test]
    async fn a_thread_that_cannot_be_seen_has_no_stack() {
        assert_eq!(purpose(0).await, Purpose::Hidden);
    }
}
