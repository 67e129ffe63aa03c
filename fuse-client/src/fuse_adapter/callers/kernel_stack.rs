//! Tells from a thread's kernel stack why it asks for the attributes of a directory, or for a name.
//!
//! Linux checks the permissions of a directory before it uses an entry in it, and again under the directory's lock
//! before it changes the directory. Both checks send the same GETATTR. Only the functions that are known to make the
//! second check count here, so an unknown or unreadable stack can only cost time.
//!
//! In Debian's kernels, the compiler has inlined the second check of `open` into `path_openat`. Another compiler could
//! do the same with the first, so such a stack counts only once this kernel has shown the first in a function of its own.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use cairn_runtime::backoff::Backoff;
use cairn_runtime::blocking;
use tokio::sync::SetOnce;

use super::procfs;

/// The pauses between checks of a thread that has sent its request, but does not sleep yet.
const POLL_INTERVALS: Backoff = Backoff::new(Duration::from_micros(100), Duration::from_millis(5));
/// The longest wait for the stack of a lookup. A kernel without symbols never shows one.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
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
    /// `path_openat` itself makes the check. That is a change if [`KernelStacks::until_walk_is_separate`] returns.
    Open,
    /// Its stack shows neither.
    Unknown,
    /// Its stack cannot be read, which needs CAP_SYS_ADMIN.
    Hidden,
}

/// Reads the stacks of threads, and remembers what they have shown about this build of Linux.
#[derive(Debug, Default)]
pub(crate) struct KernelStacks {
    walk_is_separate: SetOnce<()>,
}

impl KernelStacks {
    /// Returns whether the client cannot even read its own stack. If it can, those of its callers may still be hidden.
    pub(crate) fn are_hidden() -> bool {
        static HIDDEN: LazyLock<bool> =
            LazyLock::new(|| procfs::open_own("stack").is_none_or(|stack| io::read_to_string(stack).is_err()));
        *HIDDEN
    }

    /// Returns why a thread waits. The result means nothing once the thread's request has been answered.
    pub(crate) async fn purpose(&self, thread: u32) -> Purpose {
        stack_of_request(thread).await.map_or(Purpose::Hidden, |stack| self.parse(&stack))
    }

    /// Waits until a stack has shown that `path_openat` checks the directories of its path in another function.
    pub(crate) async fn until_walk_is_separate(&self) {
        self.walk_is_separate.wait().await;
    }

    /// Parses /proc/TID/stack, which begins with the innermost function.
    fn parse(&self, stack: &str) -> Purpose {
        let mut functions = stack.lines().map(|line| line.split([' ', '+', '.']).nth(1).unwrap_or_default());
        let callers = functions.clone().skip_while(|function| *function != "fuse_permission").skip(1);
        let mut callers = callers.skip_while(|function| WRAPPERS.contains(function));
        match (callers.next(), callers.next()) {
            (Some(function), _) if CHANGES.contains(&function) => Purpose::Change,
            (Some("path_openat"), _) => Purpose::Open,
            (Some("link_path_walk"), Some("path_openat")) => {
                let _already_known = self.walk_is_separate.set(());
                Purpose::Look
            }
            _ if functions.any(|function| LOOKS.contains(&function)) => Purpose::Look,
            _ => Purpose::Unknown,
        }
    }
}

/// Returns whether a thread is known to look a name up in a layer of overlayfs.
pub(crate) async fn looks_up_in_layer(thread: u32) -> bool {
    let stack = tokio::time::timeout(LOOKUP_TIMEOUT, stack_of_request(thread)).await;
    // Other functions of overlayfs resolve the paths of the layers, which may lie in a snapshot.
    let functions = [" ovl_lookup", " ovl_dentry_revalidate", " ovl_revalidate"];
    matches!(stack, Ok(Some(stack)) if functions.iter().any(|function| stack.contains(function)))
}

/// Returns the stack of a thread that has sent a request, or None if it cannot be read.
async fn stack_of_request(thread: u32) -> Option<String> {
    let mut pauses = POLL_INTERVALS;
    loop {
        // The stack of a running thread may be that of an earlier call. Once it sleeps, it stays in this one.
        let read = move || match procfs::stat_field(&procfs::read(thread, "stat").ok()?, 3)? {
            "R" => Some(String::new()),
            _ => procfs::read(thread, "stack").ok(),
        };
        let stack = blocking::run(read).await.ok()??;
        if stack.contains("fuse_") {
            return Some(stack);
        }
        tokio::time::sleep(pauses.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn parse(stack: &str) -> Purpose {
        KernelStacks::default().parse(stack)
    }

    fn below(callers: &[&str]) -> Purpose {
        parse(&stack_below(callers))
    }

    fn stack_below(callers: &[&str]) -> String {
        let fuse = ["request_wait_answer", "fuse_do_getattr", "fuse_permission"];
        let fuse = fuse.iter().map(|function| format!("[<0>] {function}+0x5d/0xd0 [fuse]\n"));
        String::from_iter(fuse.chain(callers.iter().map(|function| format!("[<0>] {function}+0x1/0x2\n"))))
    }

    #[test]
    fn only_the_direct_caller_of_the_check_shows_a_change() {
        use Purpose::{Change, Look, Open, Unknown};
        assert_eq!(below(&["inode_permission", "vfs_mkdir", "do_mkdirat"]), Change);
        assert_eq!(below(&["inode_permission", "lookup_open.isra.0", "path_openat"]), Change);
        assert_eq!(below(&["may_delete_dentry", "vfs_rename"]), Change);
        assert_eq!(below(&["inode_permission", "link_path_walk.part.0", "path_parentat", "do_mkdirat"]), Look);
        let overlay = ["inode_permission", "lookup_one", "ovl_create_upper", "vfs_mkdir"];
        assert_eq!(below(&overlay), Unknown, "an entry is used next");
        assert_eq!(below(&["inode_permission", "path_openat"]), Open, "a path walk could be inlined there");
        assert_eq!(below(&["inode_permission"]), Unknown);
        assert_eq!(parse("[<0>] fuse_do_getattr+0x1/0x2\n[<0>] vfs_statx+0x1/0x2\n"), Look);
        assert_eq!([parse("[<0>] fuse_do_getattr+0x1/0x2\n[<0>] vfs_mkdir+0x1/0x2\n"), parse("")], [Unknown; 2]);
    }

    #[test]
    fn only_the_path_walk_of_an_open_shows_that_it_is_separate() {
        let stacks = KernelStacks::default();
        let shows = |callers: &[&str]| {
            stacks.parse(&stack_below(callers));
            stacks.until_walk_is_separate().now_or_never().is_some()
        };
        let walk = "link_path_walk.part.0.constprop.0";
        assert!(!shows(&["inode_permission", "path_openat", "do_filp_open"]));
        assert!(!shows(&["inode_permission", "may_open", "path_openat"]));
        assert!(!shows(&["inode_permission", walk, "path_lookupat", "path_openat"]), "`O_PATH` has another walk");
        assert!(shows(&["inode_permission", walk, "path_openat", "do_filp_open"]));
    }

    #[tokio::test]
    async fn a_thread_that_cannot_be_seen_has_no_stack() {
        assert_eq!(KernelStacks::default().purpose(0).await, Purpose::Hidden);
    }
}
