//! Reads the groups of a caller from /proc, so that the client can decide whether a new ACL clears the setgid bit. The
//! kernel could report that decision in the request (FUSE_SETXATTR_ACL_KILL_SGID), but the fuser library cannot parse
//! requests in that format. The calling process sleeps until the response arrives, so the client can inspect the
//! process.

use super::caller_task::CallerTask;
use super::task_status::Capability;
use cairn_client::filesystem::CallerGroups;

/// Returns the caller's groups. A caller that the client cannot inspect is assumed to have no supplementary groups and
/// no capabilities. The capabilities of a caller in another user namespace are ignored.
pub(super) async fn groups_of(task: CallerTask) -> CallerGroups {
    let Some(status) = task.status() else { return CallerGroups::default() };
    let keeps_setgid = status.has(Capability::Fsetid) && task.shares_user_namespace().await;
    CallerGroups { supplementary: status.groups(), keeps_setgid }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_cannot_be_seen_has_no_groups() {
        assert_eq!(groups_of(CallerTask::of(0)).await, CallerGroups::default());
        let own = groups_of(CallerTask::of(std::process::id())).await;
        assert_eq!(own.supplementary.len(), rustix::process::getgroups().unwrap().len() + 1);
    }
}
