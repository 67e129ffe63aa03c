//! Determines the user and the group behind a request. If ID-mapped mounts are allowed, the kernel sends only the owner
//! of a new inode. For the few requests that depend on the caller, the client then reads the IDs from /proc.

use cairn_client::calls::context::UNKNOWN_ID;
use cairn_client::filesystem::Caller;
use cairn_proto::ids::RequestId;
use fuser::Request;

use super::caller_task::CallerTask;

/// Returns the caller as far as the request describes it.
pub(crate) fn caller(request: &Request) -> Caller {
    with_ids(request.uid().zip(request.gid()))
}

/// Returns the caller as /proc describes it. A caller that the client cannot see is unknown and has no privileges.
pub(crate) fn process_of(task: CallerTask) -> Caller {
    with_ids(task.status().and_then(|status| status.uid().zip(status.gid())))
}

fn with_ids(ids: Option<(u32, u32)>) -> Caller {
    let (uid, gid) = ids.unwrap_or((UNKNOWN_ID, UNKNOWN_ID));
    // The kernel says whether the caller has CAP_FSETID only in write requests. For other requests, the client assumes
    // that root has that capability and that other users do not.
    Caller { request: RequestId::random(), uid, gid, umask: 0, keeps_suid_sgid: uid == 0 }
}
