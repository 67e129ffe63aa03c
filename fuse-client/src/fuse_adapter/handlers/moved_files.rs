//! Decides the response to a LOOKUP that may have found the source of a rename under the target's name. The kernel
//! must not get that inode, because it would report success on its own ([`crate::fuse_adapter::caches::found_names`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use fuser::{Errno, Generation, ReplyEntry};
use futures::future::join_all;

use crate::fuse_adapter::caches::cache_ttls::CacheTtls;
use crate::fuse_adapter::caches::found_names::{Lookup, Rival};
use crate::fuse_adapter::caches::kernel::Kernel;
use crate::fuse_adapter::caches::name_ttls::Place;
use crate::fuse_adapter::callers::caller_task::CallerTask;
use crate::fuse_adapter::convert::file_attr;
use crate::fuse_adapter::replies::reply_lookup;

/// How often the client reads the two names of a rename while a file moves back and forth between them.
const ATTEMPTS: u32 = 8;
/// How long a lookup without a thread ID waits for a directory's lock, which its own call may have.
const LOCK_TIMEOUT: Duration = Duration::from_millis(10);
/// The highest bit of an inode number, which the cluster's counter never reaches.
const STAND_IN: u64 = 1 << 47;

/// The response to a LOOKUP of a name that exists.
pub(super) enum Answer {
    Found(Attributes),
    /// ESTALE, which makes Linux repeat the call. The second field is the directory of the inode's other name.
    Repeat(Attributes, InodeId),
    /// The target of a rename whose source is gone. It appears to be absent, so the call fails with ENOENT whatever its
    /// flags are, unless the cluster has a new source.
    Absent,
    /// The target of a rename whose source is another file now. It appears under another number, so the kernel sends
    /// the RENAME. The entry has no TTL, so no other call can use it.
    StandIn(Attributes),
}

/// Returns the response to a lookup whose result has a rival.
pub(super) async fn settle(
    (core, kernel): (&Filesystem, &Arc<Kernel>),
    caller: Caller,
    lookup: &Lookup,
    mut found: Attributes,
    rival: Rival,
) -> Result<Answer, ClientError> {
    let (place, inode) = (&lookup.place, found.inode);
    let source = match (rival, CallerTask::of(lookup.thread).renames().await) {
        (Rival::Unseen(sources), _) => return Ok(settle_unseen((core, kernel), caller, lookup, found, sources).await),
        (_, Some(false)) | (Rival::Unknown, None) => return Ok(Answer::Found(found)),
        (Rival::Unknown, Some(true)) => return Ok(Answer::Repeat(found, place.0)),
        (Rival::At(source), _) => source,
    };
    for _ in 0..ATTEMPTS {
        match core.lookups.lookup(caller, source.0, source.1.clone()).await {
            Ok(link) if are_links(&link, &found) => return Ok(Answer::Found(found)),
            _ if !lookup.is_target => return Ok(Answer::Repeat(found, source.0)),
            Ok(other) if other.inode != inode => break,
            Ok(_) => {}
            Err(ClientError::Fs(FsError::NotFound | FsError::Stale)) => return Ok(Answer::Absent),
            Err(error) => return Err(error),
        }
        found = core.lookups.lookup(caller, place.0, place.1.clone()).await?;
        if found.inode != inode {
            return Ok(Answer::Found(found));
        }
    }
    Ok(Answer::StandIn(found))
}

/// Refuses a lookup unless each possible source is a hard link, or its directory's lock is free.
async fn settle_unseen(
    (core, kernel): (&Filesystem, &Arc<Kernel>),
    caller: Caller,
    lookup: &Lookup,
    found: Attributes,
    sources: Vec<Place>,
) -> Answer {
    let mut passes = Vec::new();
    for source in sources {
        let is_link = found.links > 1
            && core.lookups.lookup(caller, source.0, source.1.clone()).await.is_ok_and(|link| are_links(&link, &found));
        // Linux ignores the refusal of a revalidation, and its next lookup must find the same sources.
        kernel.found.unseen.keep(found.inode, source.clone(), is_link.then_some(found.ctime), lookup.arrived);
        if !is_link {
            passes.push(kernel.pass_lock(found.inode, source, lookup.place.0));
        }
    }
    let passed = tokio::time::timeout(LOCK_TIMEOUT, join_all(passes)).await;
    // The pass of an earlier lookup may have ended meanwhile.
    if passed.is_ok_and(|passed| !passed.contains(&false)) || kernel.rival(lookup, &found).is_none() {
        return Answer::Found(found);
    }
    Answer::Repeat(found, lookup.place.0)
}

/// Every change of a file's names changes its ctime, so hard links with the same ctime have existed together.
fn are_links(one: &Attributes, other: &Attributes) -> bool {
    other.links > 1 && other.kind != NodeKind::Directory && (one.inode, one.ctime) == (other.inode, other.ctime)
}

/// Replies to a LOOKUP that was not served from memory.
pub(super) fn reply_settled(reply: ReplyEntry, ttls: &CacheTtls, lookup: &Lookup, result: Result<Answer, Errno>) {
    let (kernel, (parent, name)) = (&ttls.kernel, &lookup.place);
    match result {
        Ok(Answer::Found(found)) => reply_lookup(reply, ttls, (*parent, name), lookup.thread, Ok(found)),
        Err(errno) => reply_lookup(reply, ttls, (*parent, name), lookup.thread, Err(errno)),
        Ok(Answer::Repeat(found, other)) => {
            tracing::debug!(inode = %found.inode, "another client has moved a file during a lookup; Linux repeats the call");
            kernel.found.refused(lookup, Instant::now());
            ttls.core().cache.repeated_calls().expect(lookup.thread);
            kernel.watch(*parent);
            kernel.watch(other);
            reply.error(Errno::ESTALE);
        }
        Ok(Answer::Absent) => {
            kernel.watch(*parent);
            kernel.directories.forget(*parent, name);
            reply.error(Errno::ENOENT);
        }
        Ok(Answer::StandIn(found)) => {
            kernel.watch(*parent);
            if found.kind == NodeKind::Directory {
                kernel.directories.insert(*parent, name, found.inode);
            }
            let stand_in = Attributes { inode: InodeId(found.inode.0 ^ STAND_IN), ..found };
            reply.entry(&Duration::ZERO, &file_attr(&stand_in), Generation(0));
        }
    }
}
